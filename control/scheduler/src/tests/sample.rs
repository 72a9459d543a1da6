//! Tests of clusters that are larger than a sample.

use serde_json::{Value, from_value, json};

use super::*;
use crate::class::Class;
use crate::sample::{NODES, order};

/// `n0` and so on. Each of four zones is a contiguous range.
fn nodes(count: usize, pods: &str) -> Vec<Node> {
    let make = |number: usize| {
        let mut node = node(&format!("n{number}"), "8", "32Gi", pods);
        let zone = ("topology.kubernetes.io/zone".to_owned(), (number * 4 / count).to_string());
        node.metadata.labels.get_or_insert_default().extend([zone]);
        node
    };
    (0..count).map(make).collect()
}

fn web(count: usize) -> Vec<Pod> {
    let make =
        |number| labelled(owned(pod(&format!("p{number}"), &[("cpu", "100m")]), "rs"), &[("app", "web")]);
    (0..count).map(make).collect()
}

fn with_affinity(pod: Pod, affinity: &Value) -> Pod {
    with(pod, |spec| spec.affinity = from_value(affinity.clone()).unwrap())
}

fn tally<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<usize> {
    let mut counts = BTreeMap::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    counts.into_values().collect()
}

#[test]
fn the_order_has_every_slot_once() {
    for slots in (0..300).chain([1024, 5000]) {
        for pod in [0, 7, usize::MAX] {
            let mut found: Vec<usize> = order(slots, pod).collect();
            found.sort_unstable();
            assert!(found.into_iter().eq(0..slots), "{slots} {pod}");
        }
    }
}

#[test]
fn the_number_of_scored_nodes_does_not_grow_with_the_cluster() {
    let requirements = candidate(pod("a", &[])).requirements;
    for (count, expected) in [(NODES, None), (500, Some(NODES)), (5000, Some(NODES))] {
        let class = Class::sample(&mut cache(&nodes(count, "110"), &[]), &requirements, 0, 0);
        assert_eq!(class.map(|class| class.slots().len()), expected);
    }
}

#[test]
fn replicas_are_spread_over_zones_and_nodes() {
    let set = json!({"metadata": {"uid": "rs", "name": "web"}, "spec": {"selector": {"matchLabels": {"app": "web"}}}});
    let set: ReplicaSet = from_value(set).unwrap();
    for replicas in [4, 600] {
        let mut cache = cache(&nodes(1000, "110"), &[]);
        cache.observe_other(&Change::ReplicaSet(created(&set.metadata, &set)));
        let chosen = decide(&mut cache, web(replicas));
        assert_eq!(tally(chosen.iter()).len(), replicas, "no node has two");
        let zones = tally(chosen.iter().map(|name| name[1..].parse::<usize>().unwrap() / 250));
        assert_eq!(zones, [replicas / 4; 4]);
    }
}

#[test]
fn every_node_is_used_before_a_pod_is_refused() {
    let term =
        json!({"labelSelector": {"matchLabels": {"app": "web"}}, "topologyKey": "kubernetes.io/hostname"});
    let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    for (pods_per_node, affinity, reason) in [
        ("1", json!({}), "300 Too many pods"),
        ("110", apart, "300 node(s) didn't match pod anti-affinity rules"),
    ] {
        let pods = web(302).into_iter().map(|pod| with_affinity(pod, &affinity)).collect();
        let chosen = decide(&mut cache(&nodes(300, pods_per_node), &[]), pods);
        assert_eq!(tally(chosen[..300].iter().filter(|name| name.starts_with('n'))), [1; 300]);
        for refusal in &chosen[300..] {
            assert!(refusal.starts_with(&format!("0/300 nodes are available: {reason}.")), "{refusal}");
        }
    }
}

#[test]
fn the_only_preferred_node_is_found() {
    let preferred =
        |kind: &str, term: Value| json!({kind: {"preferredDuringSchedulingIgnoredDuringExecution": [term]}});
    let near = |app: &str| {
        let term =
            json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"});
        preferred("podAffinity", json!({"weight": 1, "podAffinityTerm": term}))
    };
    for target in ["n1", "n333", "n998"] {
        let by_name =
            json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [target]}]});
        let by_name = preferred("nodeAffinity", json!({"weight": 1, "preference": by_name}));
        let database = bound(labelled(pod("db", &[]), &[("app", "db")]), target);
        for (own, of_database) in [(by_name, json!({})), (near("db"), json!({})), (json!({}), near("web"))] {
            let mut cache = cache(&nodes(1000, "110"), &[with_affinity(database.clone(), &of_database)]);
            assert_eq!(one(&mut cache, with_affinity(web(1).remove(0), &own)), target, "{own} {of_database}");
        }
        let discourage = |node: Node| match node.metadata.name.as_deref() == Some(target) {
            true => node,
            false => tainted(node, "old", "PreferNoSchedule"),
        };
        let nodes: Vec<Node> = nodes(1000, "1").into_iter().map(discourage).collect();
        let chosen = decide(&mut cache(&nodes, &[]), web(2));
        assert!(chosen[0] == target && chosen[1].starts_with('n'), "{chosen:?}");
    }
}
