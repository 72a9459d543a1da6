//! Pod and Service ranges outside 127.0.0.0/8: local to a node's host, closed to its LAN, and gone when the node exits.

use isopod_tests::command::Running;
use isopod_tests::hosts::address;
use isopod_tests::lan::{CLIENT, Lan};
use isopod_tests::{eventually, run};
use serde_json::json;

use super::docker_hosts::{
    PEER, PRIVATE, docker_node, docker_pod, exec, from_host, from_pod, peer, pod_ip, service, wasm_pod,
};

fn routing(lan: &Lan) -> String {
    lan.hosts.sh(1, "ip -4 rule; ip -4 route show table all")
}

#[test]
#[ignore = "needs root"]
fn private_ranges_are_closed_to_the_lan_and_removed_at_exit() {
    let mut lan = Lan::new(1);
    lan.member(1, &PRIVATE);
    let before = routing(&lan);
    lan.node(1, &[]);
    wasm_pod(&lan, 1);
    service(&lan, "wasm", 30001);
    let targets = [pod_ip(&lan, "wasm"), lan.k("get service wasm -o jsonpath={.spec.clusterIP}")];
    lan.hosts.sh(CLIENT, &format!("ip route add 10.0.0.0/8 via {}", address(1)));
    // A datagram must not be delivered either, even one that gets no reply.
    let counter = "add table ip seen; add chain ip seen in { type filter hook input priority 0; };
                   add rule ip seen in iifname eth0 ip daddr 10.0.0.0/8 counter";
    run(lan.hosts.command(1, "nft").arg(counter), "").ok();
    for protocol in ["tcp", "udp"] {
        assert_eq!(from_host(&lan, CLIENT, &format!("{protocol} {} 30001", address(1))), "hi, hi");
        for target in &targets {
            let call = format!("{protocol} {target} 7946");
            assert_eq!(from_host(&lan, 1, &call), "hi, hi");
            run(&mut peer(&lan, CLIENT, &call), "").err();
        }
    }
    assert!(lan.hosts.sh(1, "nft list table ip seen").contains("packets 0 "));
    lan.hosts.sh(CLIENT, "ip route replace 10.0.0.0/8 dev eth0");
    let call = format!("tcp {} 7946", targets[0]);
    run(&mut peer(&lan, CLIENT, &call), "").err();
    assert!(!lan.hosts.sh(CLIENT, "ip neighbour show to 10.0.0.0/8").contains("lladdr"), "ARP was answered");

    // A node that was killed adopts its routes.
    let installed = routing(&lan);
    lan.start("n1");
    assert_eq!(from_host(&lan, 1, &call), "hi, hi");
    assert_eq!(routing(&lan), installed);
    lan.stop("n1");
    assert_eq!(routing(&lan), before);
}

#[test]
#[ignore = "needs root"]
fn egress_to_anywhere_has_keepalive_and_excludes_cluster_addresses() {
    let mut daemons = Vec::new();
    let mut lan = Lan::new(1);
    lan.member(1, &PRIVATE);
    daemons.push(docker_node(&mut lan, 1));
    let _servers =
        [1, CLIENT].map(|host| Running(peer(&lan, host, "serve 9000").spawn().expect("Python starts")));
    let outside = format!("{} 9000", address(CLIENT));
    from_host(&lan, 1, &format!("tcp {outside}"));
    let mut pod = docker_pod("a", 1, &format!("{PEER} hold {outside}"));
    pod["metadata"]["annotations"] = json!({"isopod.dev/egress": "*"});
    lan.apply(&pod.to_string());
    // The host's own program responds at an unused cluster address, but not to pods.
    from_host(&lan, 1, "tcp 10.43.9.9 9000");
    for protocol in ["tcp", "udp"] {
        assert!(from_pod(&lan, "a", &format!("{protocol} {outside}")).ends_with(&address(1)));
        for unused in ["10.43.9.9", "10.64.9.9"] {
            exec(&lan, "a", &format!("{PEER} {protocol} {unused} 9000")).expect_err("nothing answers");
        }
    }
    eventually("the outer socket has keepalive", || {
        let sockets = lan.hosts.sh(1, "ss -tno dport = :9000");
        if sockets.contains("keepalive") { Ok(()) } else { Err(sockets) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_node_that_cannot_use_a_private_range_says_why() {
    let mut lan = Lan::new(2);
    lan.member(1, &PRIVATE);
    lan.hosts.sh(2, "ip address add 10.64.0.1/8 dev eth0");
    lan.program.splice(0..0, ["setpriv", "--bounding-set=-net_admin"].map(Into::into));
    for (host, cause) in
        [(1, "as root or with CAP_NET_ADMIN"), (2, "overlaps 10.64.0.1/8 on this host's interface eth0")]
    {
        let (name, token) = (format!("n{host}"), lan.token("node"));
        let line = format!("node --docker none --name {name} --server {}:6443 --token {token}", address(1));
        lan.spawn(&name, host, &line.split(' ').collect::<Vec<_>>());
        eventually("the node names the cause", || {
            let log = lan.log(&name);
            if log.contains(cause) { Ok(()) } else { Err(log) }
        });
    }
}
