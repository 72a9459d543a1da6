//! Every member reaches every node, also behind NAT.

use std::process::Stdio;

use isopod_tests::command::Running;
use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::run;

use super::outages::{WEB, await_text};

/// Members on the first hosts, and node `n5` behind NAT.
fn behind_nat(members: u8, node_args: &[&str]) -> Lan {
    let mut lan = Lan::new(4);
    lan.hosts.add_behind_nat(5, 4);
    lan.member(1, &[]);
    lan.node(5, node_args);
    // The node has to discover these.
    (2..=members).for_each(|host| lan.member(host, &[]));
    lan
}

#[track_caller]
fn await_output(lan: &Lan, line: &str, part: &str) {
    await_text(part, || succeeded(lan.kubectl(&line.split(' ').collect::<Vec<_>>())));
}

#[test]
#[ignore = "needs root"]
fn every_member_reaches_a_node_behind_nat() {
    let mut lan = behind_nat(3, &[]);
    lan.push("unruly");
    lan.push("tool");
    lan.apply(&WEB.replace("name: c,", "name: c, resources: {requests: {cpu: 100m}},"));
    lan.k("rollout status deployment/web --timeout=60s");
    lan.k("autoscale deployment web --max=1");
    let pod = lan.k("get pods -o jsonpath={.items[0].metadata.name}");
    for member in 1..=3 {
        lan.api = member;
        await_output(&lan, "get --raw /api/v1/nodes/n5/proxy/healthz", "ok");
        await_output(&lan, "get --raw /api/v1/namespaces/default/services/web/proxy/", "calm");
        lan.k(&format!("get --raw /api/v1/namespaces/default/pods/{pod}/proxy/log"));
        await_output(&lan, "logs deployment/web", "to stdout");
        await_output(&lan, "top pod", &pod);
        await_output(&lan, "top node n5", "Mi");

        let attach =
            format!("run reader-{member} -i --restart=Never --image=registry.local/tool:v1 -- stdin");
        let attached = run(lan.kubectl_at(member).args(attach.split(' ')), "typed").ok();
        assert!(attached.contains(r#"Ok("typed")"#), "{attached}");

        let mut forward = lan.kubectl_at(member);
        forward.args(["port-forward", &pod, "8000:80"]).stdout(Stdio::null());
        let _forward = Running(forward.spawn().unwrap());
        await_text("calm", || lan.curl(CLIENT, &["http://127.0.0.1:8000/"]));
    }
    lan.await_condition("hpa/web", "ScalingActive", "True");

    lan.start("m3");
    await_output(&lan, "logs deployment/web", "to stdout");
    lan.kill("n5");
    await_text("no tunnel to this member", || {
        Ok(lan.kubectl(&["get", "--raw", "/api/v1/nodes/n5/proxy/healthz"]).stderr)
    });
}

#[test]
#[ignore = "needs root"]
fn exec_streams_both_ways_to_a_docker_pod_behind_nat() {
    let docker = Dockerd::start();
    let lan = behind_nat(1, &["--docker", &docker.socket().display().to_string()]);
    lan.k(&format!("run shell --image={BUSYBOX} -- sleep 3600"));
    lan.await_condition("pod/shell", "Ready", "True");
    // Several times the tunnel's flow-control window.
    let sent = "0123456789abcde\n".repeat(200_000);
    for websockets in ["true", "false"] {
        let mut exec = lan.kubectl_at(1);
        exec.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets).args(["exec", "-i", "shell", "--", "cat"]);
        assert!(run(&mut exec, &sent).ok() == sent, "the output differs from the input");
    }
}

#[test]
#[ignore = "needs root"]
fn a_restart_publishes_a_new_address_and_renews_a_certificate_without_the_name() {
    let mut lan = Lan::new(2);
    lan.member(1, &[]);
    lan.node(2, &[]);
    lan.kill("n2");
    lan.k(r#"patch node n2 --subresource=status -p {"status":{"conditions":[{"type":"Foreign","status":"True"}]}}"#);
    // The client certificate is valid, and has no DNS name.
    let path = lan.path("n2/node.json");
    let mut saved: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    saved["serverCertificatePem"] = saved["clientCertificatePem"].clone();
    saved["serverKeyPem"] = saved["clientKeyPem"].clone();
    std::fs::write(path, saved.to_string()).unwrap();
    lan.hosts.sh(2, "ip address add 192.0.2.22/24 dev eth0");
    lan.spawn("n2", 2, &["node", "--docker", "none", "--address", "192.0.2.22", "--link-port", "15009"]);
    await_output(&lan, "get node n2 -o jsonpath=[{.status.addresses[*].address}]", "[192.0.2.22 n2]");
    await_output(&lan, "get node n2 -o jsonpath={.metadata.annotations}", r#"link-port":"15009""#);
    await_output(&lan, "get --raw /api/v1/nodes/n2/proxy/healthz", "ok");
    lan.await_condition("node/n2", "Foreign", "True");
}
