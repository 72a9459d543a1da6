//! Cluster DNS, as `dig` sees it from a Docker pod that uses port 53 itself.

use isopod_tests::command::Running;
use isopod_tests::eventually;
use isopod_tests::lan::Lan;
use serde_json::json;

use super::docker_hosts::{PEER, docker_node, docker_pod, exec, from_pod};

const SOA: &str = "SOA ns.dns.cluster.local.";

/// The arguments of `dig`, the status, and a part of the output.
const CASES: &[(&str, &str, &str)] = &[
    ("SRV db.default.svc.cluster.local", "NOERROR", "0 100 5432 a.db.default.svc.cluster.local."),
    ("+tcp SRV db.default.svc.cluster.local", "NOERROR", "ANSWER: 2,"),
    ("SRV _SQL._TCP.db.default.svc.cluster.local", "NOERROR", "ANSWER: 1,"),
    ("SRV portless.default.svc.cluster.local", "NOERROR", "SRV 0 100 0 "),
    ("SRV kubernetes.default.svc.cluster.local", "NOERROR", "0 100 443 kubernetes."),
    ("A _tcp.db.default.svc.cluster.local", "NOERROR", SOA),
    ("A default.svc.cluster.local", "NOERROR", SOA),
    ("A svc.cluster.local", "NOERROR", SOA),
    ("A nowhere.svc.cluster.local", "NXDOMAIN", SOA),
    ("AAAA db.default.svc.cluster.local", "NOERROR", SOA),
    ("A empty.default.svc.cluster.local", "NXDOMAIN", SOA),
    ("SOA cluster.local", "NOERROR", "ANSWER: 1,"),
    ("TXT dns-version.cluster.local", "NOERROR", "\"1.1.0\""),
    ("+edns=1 +noednsnegotiation SOA cluster.local", "BADVERS", "version: 0"),
    ("A good.example.com", "NOERROR", "A 192.0.2.100"),
    ("A empty.example.com", "NOERROR", "ANSWER: 0,"),
    ("A missing.example.com", "NXDOMAIN", "ANSWER: 0,"),
    ("A broken.example.com", "SERVFAIL", "ANSWER: 0,"),
    ("TXT broken.example.com", "SERVFAIL", "ANSWER: 0,"),
    ("A silent.example.com", "SERVFAIL", "ANSWER: 0,"),
    ("A alias.default.svc.cluster.local", "SERVFAIL", "ANSWER: 0,"),
    ("A good.example.org", "NXDOMAIN", "ANSWER: 0,"),
];

/// Makes `python/upstream_dns.py` the name server of the processes that are started from now on.
fn use_mock_upstream(lan: &mut Lan) -> Running {
    let config = lan.path("resolv.conf");
    std::fs::write(&config, "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
        .expect("it can be written");
    let script = format!("mount --bind {} /etc/resolv.conf && exec \"$@\"", config.display());
    lan.program.splice(0..0, ["unshare", "--mount", "sh", "-c", &script, "sh"].map(Into::into));
    let mock = concat!(env!("CARGO_MANIFEST_DIR"), "/python/upstream_dns.py");
    Running(lan.hosts.command(1, "/usr/bin/python3").arg(mock).spawn().expect("Python starts"))
}

#[test]
#[ignore = "needs root"]
fn dig_gets_the_responses_of_the_specifications() {
    let mut daemons = Vec::new();
    let mut lan = Lan::new(1);
    lan.member(1, &[]);
    let _upstream = use_mock_upstream(&mut lan);
    daemons.push(docker_node(&mut lan, 1));
    let ports = json!([{"name": "sql", "port": 5432}, {"name": "gossip", "port": 7946, "protocol": "UDP"}]);
    for (name, spec) in [
        ("db", json!({"clusterIP": "None", "selector": {"app": "a"}, "ports": ports})),
        ("portless", json!({"clusterIP": "None", "selector": {"app": "a"}})),
        ("empty", json!({"clusterIP": "None", "selector": {"app": "none"}, "ports": ports})),
        ("alias", json!({"type": "ExternalName", "externalName": "broken.example.com"})),
    ] {
        let service =
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
        lan.apply(&service.to_string());
    }
    let mut pod = docker_pod("a", 1, &format!("{PEER} serve 53"));
    pod["metadata"]["annotations"] = json!({"isopod.dev/egress": "*.example.com"});
    pod["spec"]["hostname"] = json!("a");
    pod["spec"]["subdomain"] = json!("db");
    pod["spec"]["automountServiceAccountToken"] = json!(false);
    lan.apply(&pod.to_string());
    for protocol in ["tcp", "udp"] {
        assert_eq!(from_pod(&lan, "a", &format!("{protocol} 127.0.0.1 53")), "a 127.0.0.1");
    }
    for (question, status, part) in CASES {
        eventually(question, || {
            let output = exec(&lan, "a", &format!("/usr/bin/dig +timeout=15 {question}"))?.replace('\t', " ");
            if output.contains(&format!("status: {status},")) && output.contains(part) {
                Ok(())
            } else {
                Err(output)
            }
        });
    }
}
