//! Compares [`PolicySet`] with a model that reads the policies' JSON directly, and tests corner cases by example.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use super::*;

const NAMESPACES: [(&str, &str); 3] = [("a", "x"), ("b", "x"), ("c", "y")];

/// An end in the model: the last byte of its address in 10.0.0.0/24, and for a pod its namespace, `app` label and the
/// number of its TCP port `http`.
type Host = (u8, Option<(&'static str, Option<&'static str>, u16)>);

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Every selector in these tests uses the key `app`.
fn model_selects(selector: &Value, label: Option<&str>) -> bool {
    let expression = &selector["matchExpressions"][0];
    let is_listed = label.is_some_and(|label| items(&expression["values"]).contains(&json!(label)));
    selector["matchLabels"]["app"].as_str().is_none_or(|wanted| label == Some(wanted))
        && match expression["operator"].as_str() {
            Some("In") => is_listed,
            Some("NotIn") => !is_listed,
            Some("Exists") => label.is_some(),
            Some(_) => label.is_none(),
            None => true,
        }
}

fn model_contains(range: &Value, host: u8) -> bool {
    match range.as_str().unwrap() {
        "0.0.0.0/0" | "10.0.0.0/24" => true,
        "10.0.0.0/30" => host < 4,
        "10.0.0.5/32" => host == 5,
        _ => false,
    }
}

fn model_peer(peer: &Value, policy: &Value, (host, pod): Host) -> bool {
    let block = &peer["ipBlock"];
    if !block.is_null() {
        let is_excepted = items(&block["except"]).iter().any(|range| model_contains(range, host));
        return model_contains(&block["cidr"], host)
            && !is_excepted
            && (pod.is_none() || block["cidr"] != "0.0.0.0/0");
    }
    let Some((namespace, app, _)) = pod else { return false };
    let label = NAMESPACES.iter().find(|(name, _)| *name == namespace).map(|(_, label)| *label);
    let is_namespace = match &peer["namespaceSelector"] {
        Value::Null => policy["metadata"]["namespace"] == namespace,
        selector => model_selects(selector, label),
    };
    is_namespace && model_selects(&peer["podSelector"], app)
}

fn model_port(rule: &Value, to: Host, port: u16, protocol: &str) -> bool {
    rule["protocol"] == protocol
        && match &rule["port"] {
            Value::Null => true,
            Value::String(name) => {
                name == "http" && protocol == "TCP" && to.1.is_some_and(|pod| pod.2 == port)
            }
            first => {
                (first.as_u64()..=rule["endPort"].as_u64().or(first.as_u64())).contains(&Some(port.into()))
            }
        }
}

fn model(policies: &[Value], from: Host, to: Host, port: u16, protocol: &str) -> Result<(), Direction> {
    let allows = |kind: &str, rules: &str, peers: &str, own: Host, other: Host| {
        let Some((namespace, app, _)) = own.1 else { return true };
        let selecting = policies.iter().filter(|policy| {
            policy["metadata"]["namespace"] == namespace
                && items(&policy["spec"]["policyTypes"]).contains(&json!(kind))
                && model_selects(&policy["spec"]["podSelector"], app)
        });
        let mut is_isolated = false;
        for policy in selecting {
            is_isolated = true;
            for rule in items(&policy["spec"][rules]) {
                let (peers, ports) = (items(&rule[peers]), items(&rule["ports"]));
                if (peers.is_empty() || peers.iter().any(|peer| model_peer(peer, policy, other)))
                    && (ports.is_empty() || ports.iter().any(|rule| model_port(rule, to, port, protocol)))
                {
                    return true;
                }
            }
        }
        !is_isolated
    };
    if from.1.is_some() && from.0 == to.0 {
        Ok(())
    } else if !allows("Egress", "egress", "to", from, to) {
        Err(Direction::Egress)
    } else if !allows("Ingress", "ingress", "from", to, from) {
        Err(Direction::Ingress)
    } else {
        Ok(())
    }
}

fn set_of(policies: &[Value]) -> PolicySet {
    let parse = |policy: &Value| Arc::new(Policy::new(&serde_json::from_value(policy.clone()).unwrap()));
    let namespace = |(name, app)| {
        Arc::new(serde_json::from_value(json!({"name": name, "labels": {"app": app}})).unwrap())
    };
    PolicySet::new(policies.iter().map(parse), NAMESPACES.map(namespace))
}

fn real(set: &PolicySet, from: Host, to: Host, port: u16, protocol: &str) -> Result<(), Direction> {
    let texts = [from, to].map(|(_, pod)| {
        let (namespace, app, _) = pod?;
        let mut labels = json!({"ap": "x", "app.kubernetes.io/name": "y", "zone": ""});
        labels.as_object_mut().unwrap().extend(app.map(|app| ("app".to_owned(), json!(app))));
        let metadata = json!({"namespace": namespace, "name": "pod", "labels": labels});
        Some(Identity::encode(&serde_json::from_value(metadata).unwrap()))
    });
    let end = |host: u8, index: usize| End {
        addr: [10, 0, 0, host].into(),
        pod: texts[index].as_deref().map(Identity::decode),
    };
    let named = to.1.map(|(_, _, port)| NamedPort { name: "http".into(), protocol: Protocol::Tcp, port });
    let protocol = Protocol::of(Some(protocol)).unwrap();
    set.check(&Flow { from: end(from.0, 0), to: end(to.0, 1), port, protocol, named_ports: named.as_slice() })
}

fn selector() -> impl Strategy<Value = Value> + use<> {
    let expression = |operator, values: &[&str]| json!({"matchExpressions": [{"key": "app", "operator": operator, "values": values}]});
    select(vec![
        json!({}),
        json!({}),
        json!({"matchLabels": {"app": "x"}}),
        json!({"matchLabels": {"app": "y"}}),
        expression("In", &["x", "y"]),
        expression("NotIn", &["x"]),
        expression("Exists", &[]),
        expression("DoesNotExist", &[]),
    ])
}

fn rules(field: &'static str) -> impl Strategy<Value = Vec<Value>> {
    let range = || select(vec!["0.0.0.0/0", "10.0.0.0/24", "10.0.0.0/30", "10.0.0.5/32", "::/0"]);
    let peer = prop_oneof![
        selector().prop_map(|pods| json!({"podSelector": pods})),
        (selector(), option::of(selector()))
            .prop_map(|(all, pods)| json!({"namespaceSelector": all, "podSelector": pods})),
        (range(), vec(range(), 0..2))
            .prop_map(|(cidr, except)| json!({"ipBlock": {"cidr": cidr, "except": except}})),
    ];
    let numbers = select(vec![
        json!({}),
        json!({"port": 80}),
        json!({"port": 81, "endPort": 82}),
        json!({"port": "http"}),
        json!({"port": "other"}),
    ]);
    let port = (numbers, select(vec!["TCP", "TCP", "UDP", "SCTP"])).prop_map(|(mut port, protocol)| {
        port["protocol"] = json!(protocol);
        port
    });
    vec(
        (vec(peer, 0..3), vec(port, 0..3))
            .prop_map(move |(peers, ports)| json!({field: peers, "ports": ports})),
        0..3,
    )
}

fn policy() -> impl Strategy<Value = Value> {
    let types = select(vec![json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])]);
    (select(vec!["a", "b"]), selector(), types, rules("from"), rules("to")).prop_map(
        |(namespace, pods, types, ingress, egress)| {
            json!({"metadata": {"namespace": namespace, "name": "policy"},
                "spec": {"podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress}})
        },
    )
}

fn host() -> impl Strategy<Value = Host> {
    let pod = (select(vec!["a", "b", "c"]), option::of(select(vec!["x", "y"])), 80_u16..83);
    (1_u8..8, option::weighted(0.8, pod))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn verdicts_are_those_of_the_model(
        policies in vec(policy(), 0..5),
        flows in vec((host(), host(), 80_u16..84, select(vec!["TCP", "UDP"])), 30),
    ) {
        let set = set_of(&policies);
        for (from, to, port, protocol) in flows {
            prop_assert_eq!(real(&set, from, to, port, protocol), model(&policies, from, to, port, protocol));
        }
    }
}

#[test]
fn defaults_unreadable_parts_and_the_name_label_behave_as_documented() {
    let (from, to) = ((1, Some(("b", None, 80))), (2, Some(("a", None, 80))));
    let from_peer = |peer: Value| json!({"ingress": [{"from": [peer]}]});
    let named = |name| {
        from_peer(json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}))
    };
    for (spec, is_allowed) in [
        (json!({}), false),
        (json!({"ingress": [{}]}), true),
        (json!({"policyTypes": ["Egress"]}), true),
        (named("b"), true),
        (named("c"), false),
        (from_peer(json!({"ipBlock": {"cidr": "nonsense"}})), false),
        (from_peer(json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["nonsense"]}})), false),
    ] {
        let set = set_of(&[json!({"metadata": {"namespace": "a", "name": "policy"}, "spec": spec})]);
        assert_eq!(real(&set, from, to, 80, "TCP").is_ok(), is_allowed, "{spec}");
    }
}

#[test]
fn an_identity_is_bounded_and_keeps_its_namespace() {
    let labels = (0..10_000).map(|number| (format!("key-{number}"), "value".to_owned()));
    let pod =
        ObjectMeta { namespace: Some("a".into()), labels: Some(labels.collect()), ..ObjectMeta::default() };
    let text = Identity::encode(&pod);
    assert!(text.len() <= 16 * 1024 && !text.contains(' '));
    assert_eq!(
        (Identity::decode(&text).namespace, Identity::decode(&text).label("key-0")),
        ("a", Some("value"))
    );
}
