//! Three members and three nodes on separate hosts, under the load of outside clients that never retry.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use isopod_tests::eventually;
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::load::Load;
use serde_json::json;

const MEMBERS: [u8; 3] = [1, 2, 3];
const NODES: [u8; 3] = [4, 5, 6];
/// Service `front` on each node.
const FRONTS: [&str; 3] = ["192.0.2.4:30080", "192.0.2.5:30080", "192.0.2.6:30080"];
/// Six unoptimised processes share the processors with other tests.
const TIMERS: [&str; 4] = ["--heartbeat-interval", "100ms", "--election-timeout", "1s"];

fn six_hosts(member_args: &[&str]) -> Lan {
    let mut lan = Lan::new(6);
    for host in MEMBERS {
        lan.member(host, &[&TIMERS, member_args].concat());
    }
    for host in NODES {
        lan.node(host, &[]);
    }
    lan.push("greeter");
    lan.k("create service nodeport front --tcp 80:80 --node-port 30080");
    lan
}

/// A Deployment with one replica for each of `nodes`, spread over them. It calls `backend`, for which it gets a Service.
fn deploy(lan: &Lan, name: &str, image: &str, nodes: &[&str], backend: Option<&str>) {
    let mut env = vec![json!({"name": "POD_NAME", "value": image})];
    if let Some(backend) = backend {
        env.push(json!({"name": "BACKEND", "value": backend}));
        lan.k(&format!("create service clusterip {backend} --tcp 80:80"));
    }
    let (key, selector) = ("kubernetes.io/hostname", json!({"matchLabels": {"app": name}}));
    let terms = json!([{"matchExpressions": [{"key": key, "operator": "In", "values": nodes}]}]);
    let pod = json!({
        "containers": [{"name": "main", "image": format!("registry.local/{image}:v1"), "env": env}],
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}},
        "topologySpreadConstraints": [{
            "maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector,
            "nodeTaintsPolicy": "Honor", "matchLabelKeys": ["pod-template-hash"],
        }],
    });
    let spec = json!({"replicas": nodes.len(), "selector": selector, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}});
    lan.apply(
        &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
            .to_string(),
    );
}

/// `front` calls `back`. For each, one node has no pod.
fn front_and_back(lan: &Lan) {
    deploy(lan, "front", "greeter", &["n4", "n5"], Some("back"));
    deploy(lan, "back", "greeter", &["n5", "n6"], None);
    await_rollouts(lan);
}

fn await_rollouts(lan: &Lan) {
    eventually("the rollouts end", || {
        succeeded(lan.kubectl(&["rollout", "status", "deployment", "--timeout=400s"]))
    });
}

fn load(lan: &Lan, targets: &[&str]) -> Load {
    for target in targets {
        eventually("the Service responds steadily", || {
            (0..10).try_for_each(|_| lan.curl(CLIENT, &[target]).map(drop))
        });
    }
    Load::start(&lan.hosts, CLIENT, targets)
}

/// Waits until the remaining nodes have detected the loss of another, after which no request may fail.
#[track_caller]
fn assert_traffic_leaves(lan: &Lan, load: &mut Load, lost: &str, left: &[&str], fault: impl FnOnce()) {
    let before: Vec<usize> = left.iter().map(|node| lan.log(node).len()).collect();
    fault();
    for (node, before) in left.iter().zip(before) {
        eventually("the link is noticed to be down", || {
            let log = lan.log(node).split_off(before);
            log.lines()
                .any(|line| line.contains("link is down") && line.contains(lost))
                .then_some(())
                .ok_or(log)
        });
    }
    // Each client has one request in flight.
    let failures = load.failures();
    assert!(failures.len() <= left.len(), "{failures:#?}");
    for _ in 0..5 {
        load.assert_no_failures("the absence of a node");
    }
}

#[test]
#[ignore = "needs root"]
fn programs_in_four_languages_call_each_other_through_a_rollout_and_the_loss_of_a_host() {
    let mut lan = six_hosts(&[]);
    let built = ["gopher", "json", "script"];
    crate::samples::provide(&lan.path(""), &built);
    for name in built {
        let file = lan.path(&format!("{name}.wasm"));
        lan.isopod(&["push", file.to_str().unwrap(), &format!("registry.local/{name}:v1")]).ok();
    }
    // Each node compiles for itself, so the large programs have one replica.
    deploy(&lan, "front", "greeter", &["n4", "n5", "n6"], Some("go"));
    deploy(&lan, "go", "gopher", &["n5", "n6"], Some("js"));
    await_rollouts(&lan);
    deploy(&lan, "js", "json", &["n4"], Some("python"));
    deploy(&lan, "python", "script", &["n5"], Some("back"));
    deploy(&lan, "back", "greeter", &["n4", "n6"], None);
    await_rollouts(&lan);
    let mut load = load(&lan, &FRONTS[..2]);
    let expected = "greeter says: gopher says: json says: script says: good day from greeter for /\n";
    assert_eq!(lan.curl(CLIENT, &[FRONTS[2]]).unwrap(), expected);
    lan.k("rollout restart deployment");
    await_rollouts(&lan);
    load.assert_no_failures("the rollout");
    assert_traffic_leaves(&lan, &mut load, "n6", &["n4", "n5"], || lan.hosts.isolate(6));
    lan.kill("n6");
    assert_eq!(lan.curl(CLIENT, &[FRONTS[0]]).unwrap(), expected);
}

#[test]
#[ignore = "needs root"]
fn no_request_fails_during_planned_operations() {
    let mut lan = six_hosts(&["--node-certificate-ttl", "45s"]);
    front_and_back(&lan);
    let mut load = load(&lan, &FRONTS);
    let certificate = |lan: &Lan, host: u8| {
        let file = std::fs::read(lan.path(&format!("n{host}/node.json"))).unwrap();
        serde_json::from_slice::<serde_json::Value>(&file).unwrap()["serverCertificatePem"].take()
    };
    let first = NODES.map(|host| certificate(&lan, host));
    for operation in [
        "set env deployment --all ROUND=1",
        "set env deployment --all ROUND=2",
        "rollout undo deployment/front deployment/back",
        "drain n5",
        "uncordon n5",
    ] {
        lan.k(operation);
        await_rollouts(&lan);
        load.assert_no_failures(operation);
    }
    for host in MEMBERS {
        lan.api = host % 3 + 1;
        lan.stop(&format!("m{host}"));
        let round = format!("STOPPED={host}");
        eventually("a rollout begins", || succeeded(lan.kubectl(&["set", "env", "deployment/back", &round])));
        await_rollouts(&lan);
        lan.start(&format!("m{host}"));
        lan.await_member(host);
        load.assert_no_failures("the restart of a member");
    }
    for (host, first) in NODES.into_iter().zip(first) {
        eventually("the certificate is renewed", || {
            (certificate(&lan, host) != first).then_some(()).ok_or_else(|| format!("n{host}"))
        });
    }
    load.assert_no_failures("the renewal of certificates");
    // New links are made with the new certificates.
    lan.k("rollout restart deployment");
    await_rollouts(&lan);
    let mut load = self::load(&lan, &FRONTS[..2]);
    lan.stop("n6");
    lan.start("n6");
    eventually("the node is back", || lan.curl(CLIENT, &[FRONTS[2]]));
    load.assert_no_failures("the restart of a node");
}

#[test]
#[ignore = "needs root"]
fn three_machines_survive_one_that_freezes_and_one_that_dies() {
    let mut lan = Lan::new(3);
    for host in MEMBERS {
        let name = format!("n{host}");
        lan.member(host, &[&TIMERS[..], &["--with-node", "--node-name", &name, "--docker", "none"]].concat());
        lan.await_condition(&format!("node/{name}"), "Ready", "True");
    }
    lan.push("greeter");
    lan.k("create service nodeport front --tcp 80:80 --node-port 30080");
    deploy(&lan, "front", "greeter", &["n1", "n2", "n3"], None);
    await_rollouts(&lan);
    let mut clients = load(&lan, &["192.0.2.1:30080", "192.0.2.2:30080"]);
    assert_traffic_leaves(&lan, &mut clients, "n3", &["m1", "m2"], || lan.signal("m3", "STOP"));
    lan.signal("m3", "CONT");
    lan.await_member(3);
    clients = load(&lan, &["192.0.2.2:30080", "192.0.2.3:30080"]);
    assert_traffic_leaves(&lan, &mut clients, "n1", &["m2", "m3"], || lan.signal("m1", "KILL"));
    lan.api = 2;
    eventually("a rollout begins", || succeeded(lan.kubectl(&["set", "env", "deployment/front", "ROUND=1"])));
    await_rollouts(&lan);
    clients.assert_no_failures("a rollout on two machines");
}

/// Applies two random faults for each of these durations in seconds, and expects the cluster to recover by itself.
fn mixed_faults(seed: u64, durations: &[u64]) {
    let seed =
        std::env::var("ISOPOD_SEED").map_or(seed, |seed| seed.parse().expect("ISOPOD_SEED is a number"));
    let mut hasher = DefaultHasher::new();
    let mut random = |bound: u8| {
        seed.hash(&mut hasher);
        (hasher.finish() % u64::from(bound)) as u8
    };
    let mut lan = six_hosts(&["--node-monitor-grace-period", "20s"]);
    front_and_back(&lan);
    let _background = load(&lan, &FRONTS);
    let process = |host: u8| format!("{}{host}", if MEMBERS.contains(&host) { 'm' } else { 'n' });
    for seconds in durations {
        let mut killed = Vec::new();
        for _ in 0..2 {
            let (fault, host) = (random(7), 1 + random(6));
            eprintln!("seed {seed}: fault {fault} on host {host} for {seconds} s");
            match fault {
                0 => killed.push(host),
                1 => killed.extend(MEMBERS),
                2 => lan.signal(&process(host), "STOP"),
                3 => lan.hosts.isolate(host),
                4 => lan.hosts.partition(host, &MEMBERS),
                5 => lan.hosts.drop_incoming(host, ""),
                _ => lan.hosts.lose(host, 20),
            }
        }
        killed.iter().for_each(|host| lan.kill(&process(*host)));
        let end = Instant::now() + Duration::from_secs(*seconds);
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            std::thread::park_timeout(left);
        }
        lan.hosts.heal();
        killed.iter().for_each(|host| lan.start(&process(*host)));
        (1..=6).for_each(|host| lan.signal(&process(host), "CONT"));
    }
    MEMBERS.into_iter().for_each(|host| lan.await_member(host));
    for host in NODES {
        lan.await_condition(&format!("node/n{host}"), "Ready", "True");
        lan.await_condition(&format!("node/n{host}"), "PeersReachable", "True");
    }
    // Only nodes whose watches have resumed can start the new pods and route to them.
    eventually("a rollout begins", || {
        succeeded(lan.kubectl(&["set", "env", "deployment", "--all", "POD_NAME=new"]))
    });
    await_rollouts(&lan);
    load(&lan, &FRONTS).assert_no_failures("the time after the faults");
    for front in FRONTS {
        assert_eq!(lan.curl(CLIENT, &[front]).as_deref(), Ok("new says: good day from new for /\n"));
    }
}

#[test]
#[ignore = "needs root"]
fn the_cluster_recovers_from_mixed_faults() {
    mixed_faults(1, &[2, 5, 35, 1, 8, 3]);
}

#[test]
#[ignore = "long"]
fn long_schedule_of_mixed_faults() {
    mixed_faults(2, &[3, 70, 1, 15, 30, 5, 120, 2, 45, 8, 20, 60]);
}
