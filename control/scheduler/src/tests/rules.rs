//! Table tests of inter-pod rules and of scores across nodes.

use isopod_reconcile::cache::Change;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetSpec, StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{
    Affinity, ContainerImage, Namespace, Node, NodeAffinity, NodeSelectorRequirement, NodeSelectorTerm, Pod,
    PodAffinity, PodAffinityTerm, PodAntiAffinity, PreferredSchedulingTerm, ReplicationController,
    ReplicationControllerSpec, Service, ServiceSpec, TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use super::{
    bound, cache, created, decide, labelled, node, one, owned, pod, selector, string_map, tainted, with,
};
use crate::requirements::PodRequirements;
use crate::score;
use crate::terms::Enforcement;

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";

fn zoned(name: &str, zone: &str) -> Node {
    let mut node = node(name, "8", "8Gi", "110");
    if !zone.is_empty() {
        node.metadata.labels.get_or_insert_default().insert(ZONE.into(), zone.into());
    }
    node
}

/// Two nodes in zone `a`, one in `b`, one in none.
fn nodes() -> Vec<Node> {
    [("a1", "a"), ("a2", "a"), ("b1", "b"), ("none", "")].map(|(name, zone)| zoned(name, zone)).into()
}

fn app(name: &str, app: &str) -> Pod {
    labelled(pod(name, &[]), &[("app", app)])
}

fn term(app: &str, topology: &str) -> PodAffinityTerm {
    PodAffinityTerm {
        label_selector: Some(selector(&[("app", app)])),
        topology_key: topology.into(),
        ..PodAffinityTerm::default()
    }
}

fn near(pod: Pod, terms: Vec<PodAffinityTerm>) -> Pod {
    with(pod, |spec| {
        let affinity = PodAffinity {
            required_during_scheduling_ignored_during_execution: Some(terms),
            ..PodAffinity::default()
        };
        spec.affinity.get_or_insert_default().pod_affinity = Some(affinity);
    })
}

fn apart(pod: Pod, terms: Vec<PodAffinityTerm>) -> Pod {
    with(pod, |spec| {
        let affinity = PodAntiAffinity {
            required_during_scheduling_ignored_during_execution: Some(terms),
            ..PodAntiAffinity::default()
        };
        spec.affinity.get_or_insert_default().pod_anti_affinity = Some(affinity);
    })
}

fn weighed(weight: i32, term: PodAffinityTerm) -> Option<Vec<WeightedPodAffinityTerm>> {
    Some(vec![WeightedPodAffinityTerm { weight, pod_affinity_term: term }])
}

fn spread(topology: &str, max_skew: i32, action: &str) -> TopologySpreadConstraint {
    TopologySpreadConstraint {
        max_skew,
        topology_key: topology.into(),
        when_unsatisfiable: action.into(),
        label_selector: Some(selector(&[("app", "web")])),
        ..TopologySpreadConstraint::default()
    }
}

fn spreading(pod: Pod, constraints: Vec<TopologySpreadConstraint>) -> Pod {
    with(pod, |spec| spec.topology_spread_constraints = Some(constraints))
}

/// The feasible nodes for a pod, found by trying each node.
fn feasible_nodes(nodes: &[Node], there: &[Pod], pod: &Pod) -> Vec<String> {
    let all = nodes.iter().filter_map(|node| node.metadata.name.clone());
    let taking = all.filter(|name| {
        let mut cache = cache(nodes, there);
        let pod = with(pod.clone(), |spec| {
            spec.node_selector = Some(string_map(&[(HOST, name)]));
            for constraint in spec.topology_spread_constraints.iter_mut().flatten() {
                constraint.node_affinity_policy = Some("Ignore".into());
            }
        });
        one(&mut cache, pod) == *name
    });
    taking.collect()
}

#[test]
fn required_affinity_brings_pods_together() {
    let db = bound(app("db", "db"), "a1");
    let elsewhere = {
        let mut pod = bound(app("db", "db"), "a1");
        pod.metadata.namespace = Some("other".into());
        pod
    };
    let both = vec![term("db", ZONE), term("cache", HOST)];
    let in_other = PodAffinityTerm { namespaces: Some(vec!["other".into()]), ..term("db", HOST) };
    for (what, there, pod, expected) in [
        ("by zone", vec![db.clone()], near(app("w", "web"), vec![term("db", ZONE)]), vec!["a1", "a2"]),
        ("by host", vec![db.clone()], near(app("w", "web"), vec![term("db", HOST)]), vec!["a1"]),
        ("nobody there", vec![], near(app("w", "web"), vec![term("db", ZONE)]), vec![]),
        ("the first", vec![], near(app("w", "web"), vec![term("web", ZONE)]), vec!["a1", "a2", "b1"]),
        ("another namespace", vec![elsewhere.clone()], near(app("w", "web"), vec![term("db", ZONE)]), vec![]),
        ("a named namespace", vec![elsewhere], near(app("w", "web"), vec![in_other]), vec!["a1"]),
        (
            "only pods that all terms mean count",
            vec![db, bound(app("c", "cache"), "a1")],
            near(app("w", "web"), both),
            vec![],
        ),
    ] {
        assert_eq!(feasible_nodes(&nodes(), &there, &pod), expected, "{what}");
    }
}

#[test]
fn required_anti_affinity_keeps_pods_apart_in_both_directions() {
    let web = bound(app("old", "web"), "a1");
    let loner = bound(apart(app("old", "loner"), vec![term("web", ZONE)]), "b1");
    let mismatching = PodAffinityTerm {
        label_selector: Some(selector(&[])),
        mismatch_label_keys: Some(vec!["app".into()]),
        ..term("", HOST)
    };
    for (what, there, pod, expected) in [
        ("by zone", web.clone(), apart(app("w", "web"), vec![term("web", ZONE)]), vec!["b1", "none"]),
        ("by host", web.clone(), apart(app("w", "web"), vec![term("web", HOST)]), vec!["a2", "b1", "none"]),
        ("who is there minds", loner.clone(), app("w", "web"), vec!["a1", "a2", "none"]),
        ("who is there minds others", loner, app("w", "db"), vec!["a1", "a2", "b1", "none"]),
        (
            "other tenants",
            web.clone(),
            apart(app("w", "db"), vec![mismatching.clone()]),
            vec!["a2", "b1", "none"],
        ),
        ("the same tenant", web, apart(app("w", "web"), vec![mismatching]), vec!["a1", "a2", "b1", "none"]),
    ] {
        assert_eq!(feasible_nodes(&nodes(), &[there], &pod), expected, "{what}");
    }
}

#[test]
fn pods_of_one_pass_heed_each_other() {
    let mut cache = cache(&nodes(), &[]);
    let loner = |name: &str| apart(app(name, "web"), vec![term("web", HOST)]);
    let pods = ["1", "2", "3", "4", "5"].map(loner).into();
    let mut chosen = decide(&mut cache, pods);
    assert_eq!(
        chosen.pop().unwrap(),
        "0/4 nodes are available: 4 node(s) didn't match pod anti-affinity rules. preemption: 0/4 nodes are available: 4 No preemption victims found for incoming pod."
    );
    chosen.sort();
    assert_eq!(chosen, ["a1", "a2", "b1", "none"]);
    assert_eq!(
        one(&mut cache, app("6", "web")),
        "0/4 nodes are available: 4 node(s) didn't satisfy existing pods anti-affinity rules. preemption: 0/4 nodes are available: 4 No preemption victims found for incoming pod."
    );
    assert_eq!(
        one(&mut cache, near(app("7", "db"), vec![term("db", ZONE), term("web", ZONE)])),
        "0/4 nodes are available: 4 node(s) didn't match pod affinity rules. preemption: 0/4 nodes are available: 4 Preemption is not helpful for scheduling."
    );
}

#[test]
fn labels_of_namespaces_choose_pods() {
    let mut there = bound(app("db", "db"), "a1");
    there.metadata.namespace = Some("shop".into());
    let chosen = PodAffinityTerm { namespace_selector: Some(selector(&[("team", "x")])), ..term("db", HOST) };
    let mut cache = cache(&nodes(), &[there]);
    let mut namespace = Namespace {
        metadata: ObjectMeta { name: Some("shop".into()), ..ObjectMeta::default() },
        ..Namespace::default()
    };
    cache.observe_other(&Change::Namespace(created(&namespace.metadata, &namespace)));
    assert!(one(&mut cache, near(app("1", "web"), vec![chosen.clone()])).starts_with("0/4"));
    namespace.metadata.labels = Some(string_map(&[("team", "x")]));
    assert!(cache.observe_other(&Change::Namespace(created(&namespace.metadata, &namespace))));
    assert!(!cache.observe_other(&Change::Namespace(created(&namespace.metadata, &namespace))));
    assert_eq!(one(&mut cache, near(app("2", "web"), vec![chosen])), "a1");
}

#[test]
fn spreading_that_must_be_keeps_domains_even() {
    let web = |name: &str, node: &str| bound(app(name, "web"), node);
    let in_a = vec![web("1", "a1")];
    let leaving = {
        let mut pod = web("1", "a1");
        pod.metadata.deletion_timestamp = pod
            .metadata
            .creation_timestamp
            .clone()
            .or(Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH)));
        vec![pod]
    };
    let must = |skew| spread(ZONE, skew, "DoNotSchedule");
    let few = TopologySpreadConstraint { min_domains: Some(3), ..must(1) };
    let own = TopologySpreadConstraint { match_label_keys: Some(vec!["hash".into()]), ..must(1) };
    for (what, there, labels, constraint, expected) in [
        ("an empty cluster", vec![], "web", must(1), vec!["a1", "a2", "b1"]),
        ("one in a", in_a.clone(), "web", must(1), vec!["b1"]),
        ("a larger skew", in_a.clone(), "web", must(2), vec!["a1", "a2", "b1"]),
        ("one in each", vec![web("1", "a1"), web("2", "b1")], "web", must(1), vec!["a1", "a2", "b1"]),
        ("one that does not count itself", in_a.clone(), "db", must(1), vec!["a1", "a2", "b1"]),
        ("too few domains", in_a.clone(), "web", few.clone(), vec!["b1"]),
        ("too few domains, all taken", vec![web("1", "a1"), web("2", "b1")], "web", few, vec![]),
        ("one that leaves", leaving, "web", must(1), vec!["a1", "a2", "b1"]),
        ("one of another template", in_a, "web", own, vec!["a1", "a2", "b1"]),
    ] {
        let pod = labelled(spreading(app("new", labels), vec![constraint]), &[("hash", "2")]);
        assert_eq!(feasible_nodes(&nodes(), &there, &pod), expected, "{what}");
    }
    let mut full = cache(&nodes()[2..], &[web("1", "b1")]);
    let pod =
        spreading(app("new", "web"), vec![TopologySpreadConstraint { min_domains: Some(2), ..must(1) }]);
    assert_eq!(
        one(&mut full, pod),
        "0/2 nodes are available: 1 node(s) didn't match pod topology spread constraints, 1 node(s) didn't match pod topology spread constraints (missing required label). preemption: 0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 Preemption is not helpful for scheduling."
    );
}

#[test]
fn nodes_that_are_out_of_the_question_are_compared_only_if_that_is_said() {
    let there = [bound(app("1", "web"), "a1")];
    let mut nodes = nodes();
    nodes[2] = tainted(nodes[2].clone(), "gpu", "NoSchedule");
    let must = spread(ZONE, 1, "DoNotSchedule");
    let with_taints = TopologySpreadConstraint { node_taints_policy: Some("Honor".into()), ..must.clone() };
    // Zone b is empty, but its only node is tainted.
    assert!(
        one(&mut cache(&nodes, &there), spreading(app("2", "web"), vec![must.clone()])).starts_with("0/4")
    );
    assert!(one(&mut cache(&nodes, &there), spreading(app("2", "web"), vec![with_taints])).starts_with('a'));
    let only_a = |constraint: TopologySpreadConstraint| {
        with(spreading(app("2", "web"), vec![constraint]), |spec| {
            spec.node_selector = Some(string_map(&[(ZONE, "a")]));
        })
    };
    assert!(one(&mut cache(&nodes, &there), only_a(must.clone())).starts_with('a'));
    let all = TopologySpreadConstraint { node_affinity_policy: Some("Ignore".into()), ..must };
    assert!(one(&mut cache(&nodes, &there), only_a(all)).starts_with("0/4"));
}

#[test]
fn wishes_decide_among_nodes_that_can_take_the_pod() {
    let db = [bound(app("db", "db"), "a2")];
    let wish = |affinity: Affinity| with(app("w", "web"), |spec| spec.affinity = Some(affinity));
    let towards = |weight, term| Affinity {
        pod_affinity: Some(PodAffinity {
            preferred_during_scheduling_ignored_during_execution: weighed(weight, term),
            ..PodAffinity::default()
        }),
        ..Affinity::default()
    };
    let away = |weight, term| Affinity {
        pod_anti_affinity: Some(PodAntiAffinity {
            preferred_during_scheduling_ignored_during_execution: weighed(weight, term),
            ..PodAntiAffinity::default()
        }),
        ..Affinity::default()
    };
    let nodes = &nodes()[..3];
    assert_eq!(one(&mut cache(nodes, &db), wish(towards(10, term("db", HOST)))), "a2");
    assert_eq!(one(&mut cache(nodes, &db), wish(away(10, term("db", ZONE)))), "b1");
    // Existing pods' preferences count too, and their required affinity attracts other pods.
    let fond = with(bound(app("old", "db"), "a2"), |spec| {
        spec.affinity = Some(towards(10, term("web", HOST)));
    });
    assert_eq!(one(&mut cache(nodes, &[fond]), app("w", "web")), "a2");
    let shy = with(bound(app("old", "db"), "b1"), |spec| spec.affinity = Some(away(10, term("web", HOST))));
    assert_ne!(one(&mut cache(nodes, &[shy]), app("w", "web")), "b1");
    let dependent = near(bound(app("old", "db"), "b1"), vec![term("web", HOST)]);
    assert_eq!(one(&mut cache(nodes, &[dependent]), app("w", "web")), "b1");
    let even = spreading(app("w", "web"), vec![spread(ZONE, 1, "ScheduleAnyway")]);
    assert_eq!(one(&mut cache(nodes, &[bound(app("old", "web"), "a1")]), even), "b1");
}

#[test]
fn a_preferred_node_is_taken_even_if_others_have_more_room() {
    let nodes = &nodes()[..3];
    for name in ["a1", "a2", "b1"] {
        let there = bound(pod("old", &[("cpu", "4"), ("memory", "4Gi")]), name);
        let requirement = NodeSelectorRequirement {
            key: HOST.into(),
            operator: "In".into(),
            values: Some(vec![name.into()]),
        };
        let preference =
            NodeSelectorTerm { match_expressions: Some(vec![requirement]), ..NodeSelectorTerm::default() };
        let affinity = NodeAffinity {
            preferred_during_scheduling_ignored_during_execution: Some(vec![PreferredSchedulingTerm {
                preference,
                weight: 1,
            }]),
            ..NodeAffinity::default()
        };
        let pod = with(pod("w", &[]), |spec| {
            spec.affinity = Some(Affinity { node_affinity: Some(affinity), ..Affinity::default() });
        });
        assert_eq!(one(&mut cache(nodes, &[there]), pod), name);
    }
}

#[test]
fn required_affinity_to_nodes_leaves_only_those_that_match() {
    let terms = json!([{"matchExpressions": [{"key": ZONE, "operator": "NotIn", "values": ["a"]}]}]);
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});
    let affinity = serde_json::from_value(json!({"nodeAffinity": required})).unwrap();
    let pod = with(pod("w", &[]), |spec| spec.affinity = Some(affinity));
    assert_eq!(feasible_nodes(&nodes(), &[], &pod), ["b1", "none"]);
}

#[test]
fn room_and_balance_weigh_one_each_and_the_emptier_node_is_taken() {
    let nodes = ["n1", "n2"].map(|name| node(name, "8", "8Gi", "110"));
    let next = pod("next", &[("cpu", "1"), ("memory", "1Gi")]);
    for (cpu, memory, expected) in [("3", "3Gi", 50.0 + 100.0), ("5", "1Gi", 50.0 + 75.0)] {
        let there = bound(pod("a", &[("cpu", cpu), ("memory", memory)]), "n1");
        let found = score::load(&cache(&nodes[..1], &[there]).nodes()[0], &PodRequirements::of(&next));
        assert!((found - expected).abs() < 1e-9, "{cpu} {memory}: {found}");
    }
    for (fuller, emptier) in [("n1", "n2"), ("n2", "n1")] {
        let there = bound(pod("a", &[("cpu", "3"), ("memory", "3Gi")]), fuller);
        assert_eq!(one(&mut cache(&nodes, &[there]), next.clone()), emptier);
    }
}

#[test]
fn of_nodes_with_as_much_room_the_one_that_stays_balanced_is_taken() {
    let nodes = ["n1", "n2"].map(|name| node(name, "8", "8Gi", "110"));
    for (lopsided, balanced) in [("n1", "n2"), ("n2", "n1")] {
        let there = [
            bound(pod("a", &[("cpu", "3"), ("memory", "1Gi")]), lopsided),
            bound(pod("b", &[("cpu", "1"), ("memory", "3Gi")]), balanced),
        ];
        let next = pod("next", &[("cpu", "2"), ("memory", "1Gi")]);
        assert_eq!(one(&mut cache(&nodes, &there), next), balanced);
    }
}

#[test]
fn pods_behind_a_service_are_spread_by_node_and_zone() {
    let mut cache = cache(&nodes()[..3], &[bound(app("1", "web"), "a1")]);
    let service = Service {
        metadata: pod("web", &[]).metadata,
        spec: Some(ServiceSpec { selector: Some(string_map(&[("app", "web")])), ..ServiceSpec::default() }),
        status: None,
    };
    cache.observe_other(&Change::Service(created(&service.metadata, &service)));
    let usual = cache.cluster_state().default_spread(&PodRequirements::of(&app("2", "web")));
    let usual: Vec<_> = usual
        .iter()
        .map(|own| (&*own.term.topology, own.max_skew, own.force == Enforcement::Should))
        .collect();
    assert_eq!(usual, [(HOST, 3, true), (ZONE, 5, true)]);
    let chosen = decide(&mut cache, vec![app("2", "web"), app("3", "web"), app("4", "web")]);
    assert_eq!(chosen[..2], ["b1", "a2"]);
    assert_eq!(chosen[2], "b1", "the smaller zone is filled up to the size of the larger one");
}

#[test]
fn pods_of_one_controller_are_spread_even_if_another_node_has_more_room() {
    let metadata = ObjectMeta { uid: Some("set".into()), ..pod("web", &[]).metadata };
    let selector = selector(&[("app", "web")]);
    let spec = ReplicaSetSpec { selector: selector.clone(), ..ReplicaSetSpec::default() };
    let replica_set = ReplicaSet { metadata: metadata.clone(), spec: Some(spec), status: None };
    let spec = StatefulSetSpec { selector: selector.clone(), ..StatefulSetSpec::default() };
    let stateful_set = StatefulSet { metadata: metadata.clone(), spec: Some(spec), status: None };
    let spec =
        ReplicationControllerSpec { selector: selector.match_labels, ..ReplicationControllerSpec::default() };
    let controller = ReplicationController { metadata: metadata.clone(), spec: Some(spec), status: None };
    let nodes = ["n1", "n2"].map(|name| node(name, "8", "8Gi", "110"));
    let web = |name: &str| owned(app(name, "web"), "set");
    let large = pod("large", &[("cpu", "2"), ("memory", "2Gi")]);
    for (set, expected) in [
        (None, "n1"),
        (Some(Change::ReplicaSet(created(&metadata, &replica_set))), "n2"),
        (Some(Change::StatefulSet(created(&metadata, &stateful_set))), "n2"),
        (Some(Change::ReplicationController(created(&metadata, &controller))), "n2"),
    ] {
        let mut cache = cache(&nodes, &[bound(web("1"), "n1"), bound(large.clone(), "n2")]);
        if let Some(set) = &set {
            cache.observe_other(set);
        }
        assert_eq!(one(&mut cache, web("2")), expected, "{set:?}");
    }
}

#[test]
fn a_node_that_has_the_image_is_better() {
    let mut nodes = nodes();
    nodes[1].status.get_or_insert_default().images = Some(vec![ContainerImage {
        names: Some(vec!["registry.local/web:latest".into()]),
        size_bytes: Some(800 << 20),
    }]);
    let pod = with(pod("w", &[]), |spec| spec.containers[0].image = Some("registry.local/web".into()));
    assert_eq!(one(&mut cache(&nodes, &[]), pod), "a2");
}
