//! Tests that cached verdicts follow changes of labels and policies, and that denials are counted.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::FutureExt as _;
use isopod_network_policy::Policy;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

use crate::rules::Rules;
use crate::{Attempt, Denied, Direction, Enforcer, Origin, Protocol};

fn addr(last: u8) -> IpAddr {
    [127, 42, 0, last].into()
}

fn set_pod(enforcer: &Enforcer, last: u8, role: &str) {
    let ports = json!([{"name": "http", "containerPort": 80, "hostPort": 8080}]);
    let pod = json!({"metadata": {"namespace": "a", "name": "pod", "uid": last.to_string(), "labels": {"role": role}},
        "spec": {"containers": [{"name": "c", "ports": ports}]}});
    enforcer.set_pod(addr(last), &serde_json::from_value(pod).unwrap());
}

fn set_rules(enforcer: &Enforcer, specs: &[Value], namespaces: Value) {
    let policy = |spec| json!({"metadata": {"namespace": "a", "name": "policy"}, "spec": spec});
    let policies =
        specs.iter().map(|spec| Arc::new(Policy::new(&serde_json::from_value(policy(spec)).unwrap())));
    enforcer.set_rules(Rules::new(policies.collect(), serde_json::from_value(namespaces).unwrap()));
}

fn to_server(from: Origin<'_>) -> Attempt<'_> {
    Attempt { from, to: SocketAddr::new(addr(2), 80), protocol: Protocol::Tcp }
}

#[test]
fn verdicts_follow_labels_and_policies_and_denials_are_counted() {
    let mut registry = Registry::default();
    let enforcer = Enforcer::registered(&mut registry);
    let metrics = || {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text
    };
    let (local, denied) = (to_server(Origin::Pod(addr(1))), Err(Denied::Policy(Direction::Ingress)));
    set_pod(&enforcer, 1, "front");
    set_pod(&enforcer, 2, "server");
    assert!(enforcer.allows_all());
    let from = json!([{"podSelector": {"matchLabels": {"role": "front"}}}]);
    set_rules(
        &enforcer,
        &[json!({"ingress": [{"from": from, "ports": [{"port": "http"}]}]})],
        json!([{"name": "a"}]),
    );
    assert_eq!(enforcer.check(local), Ok(()));
    assert_eq!(enforcer.check(to_server(Origin::RemotePod(addr(9), "a:far:role=front"))), Ok(()));
    assert_eq!(enforcer.check(to_server(Origin::RemotePod(addr(9), "b:far:role=front"))), denied);
    assert_eq!(enforcer.check(to_server(Origin::Client(addr(1)))), denied);
    assert_eq!(enforcer.behind_host_port("2", 8080), Some(local.to));

    let mut revoked = Box::pin(enforcer.revoked(local));
    assert_eq!(revoked.as_mut().now_or_never(), None);
    set_pod(&enforcer, 1, "other");
    assert_eq!(revoked.now_or_never(), Some(()));
    assert_eq!(enforcer.check(local), denied);
    assert!(metrics().contains(r#"denials_total{namespace="a",reason="ingress"} 3"#), "{}", metrics());

    set_rules(&enforcer, &[], json!([]));
    assert_eq!(enforcer.check(local), Ok(()));
    assert!(!metrics().contains("namespace=\"a\""));
    enforcer.remove_pod(addr(2));
    assert_eq!(enforcer.behind_host_port("2", 8080), None);
}

#[test]
fn the_cluster_default_confines_unlabelled_and_unknown_namespaces() {
    let enforcer = Enforcer::default();
    let namespaces = json!([
        {"name": "kube-system", "annotations": {"isopod.dev/pod-security-defaults": "baseline"}},
        {"name": "open", "labels": {"pod-security.kubernetes.io/enforce": "privileged"}},
        {"name": "a", "annotations": {"isopod.dev/egress-ceiling": "example.com:443"}},
    ]);
    set_rules(&enforcer, &[], namespaces);
    assert_eq!(
        ["kube-system", "open", "a", "new"].map(|name| enforcer.is_confined(name)),
        [false, false, true, true]
    );
    let below = [Some(443), None, Some(80)].map(|port| enforcer.is_below_ceiling("a", "example.com", port));
    assert_eq!(below, [true, true, false]);
    assert!(enforcer.is_below_ceiling("open", "example.org", Some(80)));
}
