//! Node addresses, identities and ranges.

use std::path::Path;
use std::process::Command;

use isopod_tests::command::isopod;
use isopod_tests::control_plane::{ControlPlane, Server};
use isopod_tests::lan::{CLIENT, Lan};
use isopod_tests::node::token;
use isopod_tests::{Cluster, Options, eventually, run};
use serde_json::{Value, json};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Joins by version 1 of the protocol, as a node of any release does.
fn join(server: &Server, token: &str, name: &str, address: &str) -> Result<Value, String> {
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs();
    let (credential, _) = token.rsplit_once('.').expect("a token ends with a hash");
    let body = json!({"version": 1, "token": credential, "name": name, "address": address, "time": now});
    let response = server.kubectl_with(&words("create --raw /isopod/v1/nodes -f -"), &body.to_string());
    serde_json::from_str(&response.stdout).map_err(|_| response.stderr)
}

/// Runs a command that must refuse to start, and returns its error. `timeout` runs timeout(1) on the target host.
#[track_caller]
fn refusal(mut timeout: Command, data_dir: &Path, line: &str) -> String {
    run(timeout.arg("40").arg(isopod()).args(words(line)).arg("--data-dir").arg(data_dir), "").err()
}

/// Waits until kubectl prints `expected`.
#[track_caller]
pub(crate) fn await_output(lan: &Lan, line: &str, expected: &str) {
    eventually(&format!("`{line}` prints {expected:?}"), || {
        let outcome = lan.kubectl(&words(line));
        if outcome.success && outcome.stdout == expected {
            Ok(())
        } else {
            Err(outcome.stdout + &outcome.stderr)
        }
    });
}

#[test]
fn a_cluster_grows_past_16_nodes_and_remembers_its_pod_range() {
    let mut plane = ControlPlane::start(1);
    let server = &mut plane.servers[0];
    let token = token(server, "node");
    let range = |server: &Server, name: &str| {
        join(server, &token, name, "127.0.0.1").map(|node| node["podCidr"].clone())
    };
    for number in 0..18 {
        let expected = format!("127.{}.{}.0/18", 64 + number / 4, number % 4 * 64);
        assert_eq!(range(server, &format!("n{number}")), Ok(expected.into()));
    }
    server.kill();
    server.restart(&words("--pod-cidr 10.42.0.0/16 --node-cidr-mask-size 17"));
    assert_eq!(range(server, "a"), Ok("10.42.0.0/17".into()));
    server.kill();
    server.restart(&[]);
    for (address, expected) in [
        ("10.42.200.1", "reserved for pods"),
        ("127.43.0.1", "reserved for Services"),
        ("127.64.0.9", "node n0"),
    ] {
        let error = join(server, &token, "b", address).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(range(server, "b"), Ok("10.42.128.0/17".into()));
    assert_eq!(range(server, "n1"), Ok("127.64.64.0/18".into()));
    assert!(range(server, "c").unwrap_err().contains("no free /17"));
}

#[test]
fn a_node_lists_all_nodes_but_claims_only_its_own_range() {
    let plane = ControlPlane::start(1);
    let server = &plane.servers[0];
    let own = join(server, &token(server, "node"), "n1", "127.0.0.1").unwrap()["podCidr"].clone();
    let as_node = |name: &str, line: &str, input: Value| {
        let line = format!("--as=system:node:{name} --as-group=system:nodes {line}");
        server.kubectl_with(&words(&line), &input.to_string())
    };
    let create = |name: &str, spec: &Value| {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "spec": spec});
        as_node(name, "create --validate=false -f -", node)
    };
    let patch =
        |spec: &Value| as_node("n1", &format!("patch node n1 -p {}", json!({"spec": spec})), Value::Null);
    let foreign = [json!({"podCIDR": "10.9.0.0/24"}), json!({"podCIDRs": [own, "10.9.0.0/24"]})];
    for spec in &foreign {
        assert!(create("n1", spec).err().contains("is assigned the pod range"));
    }
    assert!(create("unknown", &foreign[0]).err().contains("has no pod range"));
    create("n1", &json!({})).ok();
    for spec in &foreign {
        assert!(patch(spec).err().contains("is assigned the pod range"));
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": spec});
        assert!(
            as_node("n1", "apply --validate=false --server-side -f -", node).err().contains("is assigned")
        );
    }
    patch(&json!({"podCIDR": own})).ok();
    let status = json!({"status": {"addresses": [{"type": "InternalIP", "address": "127.43.0.1"}]}});
    let error = as_node("n1", &format!("patch node n1 --subresource=status -p {status}"), Value::Null).err();
    assert!(error.contains("reserved for Services"), "{error}");
    assert_eq!(as_node("n2", "get nodes -o name", Value::Null).ok(), "node/n1\n");
}

#[test]
fn a_node_at_the_address_of_a_member_is_certified_for_its_name_only() {
    let plane = ControlPlane::start(1);
    let server = &plane.servers[0];
    let joined = join(server, &token(server, "node"), "kubernetes", "127.0.0.1").unwrap();
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "kubernetes"}});
    server.kubectl_with(&words("create --validate=false -f -"), &node.to_string()).ok();
    let renew = words("create --raw /isopod/v1/nodes/kubernetes/certificates -f -");
    let renewed = server.kubectl_with(&renew, r#"{"address": "127.0.0.1"}"#).ok();
    for response in [joined, serde_json::from_str(&renewed).unwrap()] {
        let certificate = response["serverCertificatePem"].as_str().unwrap();
        let names =
            run(Command::new("openssl").args(words("x509 -noout -ext subjectAltName")), certificate).ok();
        assert_eq!(names.lines().nth(1).map(str::trim), Some("DNS:kubernetes.node.isopod.internal"));
    }
}

#[test]
fn bad_flags_are_refused_before_a_cluster_is_founded() {
    let directory = tempfile::tempdir().unwrap();
    for (flags, expected) in [
        ("--pod-cidr 127.32.0.0/11", "Services have 127.43.0.0/16"),
        ("--pod-cidr 203.0.113.0/24", "private"),
        ("--service-cidr 203.0.113.0/24", "private"),
        ("--service-cidr 127.0.0.0/16", "localhost has the address"),
        ("--pod-cidr 127.9.0.0/16 --advertise-address 127.9.0.5", "this member has the address 127.9.0.5"),
        ("--pod-cidr 10.0.0.0/16 --node-cidr-mask-size 12", "from 16 to 28"),
        ("--heartbeat-interval 100ms", "five times"),
        ("--election-timeout 100ms", "from 200ms"),
        ("--election-timeout 1000", "such as 500ms"),
        ("--node-monitor-grace-period 5s", "from 15s"),
        ("--node-eviction-rate NaN", "from 0 to"),
        ("--link-port 1", "add --with-node"),
        ("--with-node --address 0.0.0.0", "set --address to an address of this machine"),
    ] {
        let line = format!("server --init --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 {flags}");
        let error = refusal(Command::new("timeout"), directory.path(), &line);
        assert!(error.contains(expected), "{flags}: {error}");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "{flags}");
    }
}

#[test]
fn each_node_of_dev_has_its_own_address() {
    let cluster = Cluster::with(Options { args: vec!["--nodes=2".to_owned()], ..Options::default() });
    assert_eq!(cluster.field("nodes", "{.items[*].status.addresses[0].address}"), "127.0.0.1 127.0.0.2");
}

/// Runs hello on every node, behind a load balancer on port 80.
fn deploy(lan: &Lan) {
    lan.push("hello");
    lan.apply(
        "apiVersion: apps/v1
kind: DaemonSet
metadata: {name: hello}
spec:
  selector: {matchLabels: {app: hello}}
  template:
    metadata: {labels: {app: hello}}
    spec: {containers: [{name: c, image: 'registry.local/hello:v1', ports: [{containerPort: 80}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: hello}
spec: {type: LoadBalancer, selector: {app: hello}, ports: [{port: 80}]}",
    );
}

#[track_caller]
fn await_load_balancer(lan: &Lan, addresses: &str) {
    await_output(lan, "get service hello -o jsonpath={.status.loadBalancer.ingress[*].ip}", addresses);
    for address in words(addresses) {
        eventually("the load balancer responds", || lan.curl(CLIENT, &[address]));
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_takes_the_address_that_routes_to_its_member_until_it_is_given_another() {
    let mut lan = Lan::new(2);
    lan.member(1, &[]);
    lan.hosts.sh(2, "ip address add 192.0.2.22/24 dev eth0; ip address add 10.7.0.1/32 dev eth0");
    let join = format!("node --docker none --name n2 --server 192.0.2.1:6443 --token {}", lan.token("node"));
    for (flags, expected) in [
        ("--address 192.0.2.1", "is not an address of this machine"),
        ("--address 10.7.0.1 --pod-cidr 10.7.0.0/24", "this node has the address 10.7.0.1"),
    ] {
        let error = refusal(lan.hosts.command(2, "timeout"), &lan.path("n2"), &format!("{join} {flags}"));
        assert!(error.contains(expected), "{flags}: {error}");
    }
    lan.node(2, &[]);
    deploy(&lan);
    await_load_balancer(&lan, "192.0.2.2");
    let link_port = r"get node n2 -o jsonpath={.metadata.annotations.isopod\.dev/link-port}";
    await_output(&lan, link_port, "15008");
    for (flags, port) in
        [("--address 192.0.2.22 --link-port 15009", "15009"), ("--name x --pod-cidr 127.9.0.0/24", "15008")]
    {
        lan.spawn("n2", 2, &words(&format!("node --docker none {flags}")));
        await_output(&lan, link_port, port);
        await_load_balancer(&lan, "192.0.2.22");
    }
    let log = lan.log("n2");
    assert!(log.contains("name x has no effect") && log.contains("127.9.0.0/24 has no effect"), "{log}");
}

#[test]
#[ignore = "needs root"]
fn a_node_with_a_loopback_address_joins_a_member_on_another_machine_with_a_warning() {
    let mut lan = Lan::new(2);
    lan.member(1, &[]);
    lan.node(2, &["--address", "127.0.0.11"]);
    await_output(&lan, "get node n2 -o jsonpath={.status.addresses[0].address}", "127.0.0.11");
    let log = lan.log("n2");
    assert!(log.contains("warning: other machines cannot reach this node"), "{log}");
}

#[test]
#[ignore = "needs root"]
fn three_commands_make_a_cluster_whose_machines_restart_without_a_quorum() {
    let mut lan = Lan::new(3);
    for host in 1..=3 {
        let flags = format!(
            "--with-node --docker none --name n{host} --heartbeat-interval 100ms --election-timeout 1s"
        );
        lan.member(host, &words(&flags));
    }
    deploy(&lan);
    await_load_balancer(&lan, "192.0.2.1 192.0.2.2 192.0.2.3");
    await_output(&lan, "get daemonset hello -o jsonpath={.status.numberReady}", "3");
    let pods = lan.k("get pods -o name");
    // The cache is written once a second, in order, so once it has a later object it has all earlier ones.
    let ready = "get endpointslices -l kubernetes.io/service-name=hello -o jsonpath={..ready}";
    await_output(&lan, ready, "true true true");
    lan.k("create service clusterip marker --tcp=80");
    eventually("the node's cache is written", || {
        let cache = std::fs::read_to_string(lan.path("m2/node/cache/objects.log")).unwrap_or_default();
        cache.contains("services/default/marker").then_some(()).ok_or_else(String::new)
    });
    ["m1", "m2", "m3"].iter().for_each(|name| lan.kill(name));
    lan.start("m2");
    eventually("the node serves without a quorum", || lan.curl(CLIENT, &["192.0.2.2"]));
    ["m1", "m3"].iter().for_each(|name| lan.start(name));
    await_load_balancer(&lan, "192.0.2.1 192.0.2.2 192.0.2.3");
    await_output(&lan, "get pods -o name", &pods);
}

#[test]
#[ignore = "needs root"]
fn a_member_stops_after_its_node_has_ended_its_pods() {
    let mut lan = Lan::new(1);
    lan.member(1, &words("--with-node --docker none --node-name n1"));
    lan.push("hello");
    lan.k("run web --image=registry.local/hello:v1 --port=80");
    lan.await_condition("pod/web", "Ready", "True");
    lan.stop("m1");
    lan.member(1, &[]);
    assert_eq!(lan.k("get pods --field-selector=status.phase=Running -o name"), "");
    let log = lan.log("m1");
    assert!(log.contains("does not run without --with-node") && !log.contains("error: "), "{log}");
}
