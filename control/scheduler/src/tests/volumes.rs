//! Tests of volume constraints and their messages.

use isopod_reconcile::volumes::{BIND_COMPLETED, DIRECTORY, PROVISIONER, SELECTED_NODE};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::preemption::ranked;
use super::*;

fn on(host: &str) -> Value {
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions":
        [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}]}]}})
}

pub(super) fn claim(name: &str, spec: Value, annotations: Value) -> Change {
    let mut wanted = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "fast",
                            "resources": {"requests": {"storage": "1Gi"}}});
    wanted.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    let metadata = json!({"name": name, "namespace": "ns", "uid": name, "annotations": annotations});
    let claim: PersistentVolumeClaim =
        serde_json::from_value(json!({"metadata": metadata, "spec": wanted})).unwrap();
    Change::PersistentVolumeClaim(created(&claim.metadata, &claim))
}

fn volume(name: &str, host: &str) -> Change {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "fast", "nodeAffinity": on(host),
                      "capacity": {"storage": "1Gi"}});
    let volume: PersistentVolume =
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    Change::PersistentVolume(created(&volume.metadata, &volume))
}

pub(super) fn class(provisioner: &str, mode: &str) -> Change {
    class_within(provisioner, mode, json!([]))
}

fn class_within(provisioner: &str, mode: &str, topologies: Value) -> Change {
    let class = json!({"metadata": {"name": "fast"}, "provisioner": provisioner, "volumeBindingMode": mode,
                       "allowedTopologies": topologies});
    let class: StorageClass = serde_json::from_value(class).unwrap();
    Change::StorageClass(created(&class.metadata, &class))
}

/// Two nodes, of which the second provisions volumes.
fn world(changes: Vec<Change>) -> SchedulerCache {
    let mut second = node("n2", "8", "8Gi", "110");
    second.metadata.annotations = Some(string_map(&[(DIRECTORY, "/data")]));
    let mut cache = cache(&[node("n1", "8", "8Gi", "110"), second], &[]);
    for change in changes {
        assert!(cache.observe_volumes(&change));
    }
    cache
}

pub(super) fn using(name: &str, claim: &str) -> Pod {
    with(pod(name, &[]), |spec| {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": claim}});
        spec.volumes = Some(vec![serde_json::from_value(volume).unwrap()]);
    })
}

#[test]
fn a_pod_goes_where_its_claim_has_or_can_have_a_volume() {
    let bound = || json!({BIND_COMPLETED: "yes"});
    let delayed = "WaitForFirstConsumer";
    for (changes, expected) in [
        (vec![claim("data", json!({"volumeName": "v"}), bound()), volume("v", "n1")], "n1"),
        (vec![claim("data", json!({"volumeName": "v"}), bound()), volume("v", "n2")], "n2"),
        (vec![claim("data", json!({}), json!({})), class(PROVISIONER, delayed)], "n2"),
        (
            vec![
                claim("data", json!({}), json!({})),
                class("kubernetes.io/no-provisioner", delayed),
                volume("v", "n1"),
            ],
            "n1",
        ),
        (vec![claim("data", json!({}), json!({SELECTED_NODE: "n1"})), class(PROVISIONER, delayed)], "n1"),
        (
            vec![claim("data", json!({}), json!({})), class("kubernetes.io/no-provisioner", delayed)],
            "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind. preemption: 0/2 \
             nodes are available: 2 Preemption is not helpful for scheduling.",
        ),
        (
            vec![claim("data", json!({}), json!({})), class(PROVISIONER, "Immediate")],
            "0/2 nodes are available: 2 pod has unbound immediate PersistentVolumeClaims. preemption: 0/2 nodes are \
             available: 2 Preemption is not helpful for scheduling.",
        ),
        (
            vec![],
            "0/2 nodes are available: 2 persistentvolumeclaim \"data\" not found. preemption: 0/2 nodes are \
             available: 2 Preemption is not helpful for scheduling.",
        ),
    ] {
        assert_eq!(one(&mut world(changes), using("web", "data")), expected);
    }
}

#[test]
fn two_claims_of_a_pod_need_two_volumes() {
    for (few, enough) in [("n1", "n2"), ("n2", "n1")] {
        let mut changes = vec![class("kubernetes.io/no-provisioner", "WaitForFirstConsumer")];
        changes.extend(["a", "b"].map(|name| claim(name, json!({}), json!({}))));
        changes.extend([volume("u", few), volume("v", enough), volume("w", enough)]);
        let pod = with(using("web", "a"), |spec| {
            let second = json!({"name": "second", "persistentVolumeClaim": {"claimName": "b"}});
            let again = json!({"name": "again", "persistentVolumeClaim": {"claimName": "a"}});
            spec.volumes
                .get_or_insert_default()
                .extend([second, again].map(|own| serde_json::from_value(own).unwrap()));
        });
        assert_eq!(one(&mut world(changes), pod), enough);
    }
}

#[test]
fn one_pod_at_a_time_has_a_claim_that_only_one_may_use() {
    let alone = claim("data", json!({"accessModes": ["ReadWriteOncePod"]}), json!({}));
    let mut cache = world(vec![alone, class(PROVISIONER, "WaitForFirstConsumer")]);
    // Both are in one pass, so the second must account for the first one's placement.
    let found = decide(&mut cache, vec![using("a", "data"), using("b", "data")]);
    assert_eq!(found[0], "n2");
    assert!(found[1].contains("ReadWriteOncePod access mode"), "{found:?}");
    assert!(one(&mut cache, using("c", "data")).contains("ReadWriteOncePod access mode"));
    let gone = using("a", "data");
    cache.unassume(&ObjectKey::of(&gone.metadata));
    assert_eq!(one(&mut cache, using("c", "data")), "n2");
}

#[test]
fn any_provisioner_makes_volumes_where_its_class_allows_it() {
    let term = |host| json!({"matchLabelExpressions": [{"key": "kubernetes.io/hostname", "values": [host]}]});
    let nowhere = "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind.";
    for (provisioner, allowed, expected) in [
        ("example.com/other", json!([]), "n"),
        ("example.com/other", json!([term("n1")]), "n1"),
        ("example.com/other", json!([term("n3"), term("n2")]), "n2"),
        ("example.com/other", json!([{}]), nowhere),
        (PROVISIONER, json!([term("n1")]), nowhere),
    ] {
        let class = class_within(provisioner, "WaitForFirstConsumer", allowed);
        let found = one(&mut world(vec![claim("data", json!({}), json!({})), class]), using("web", "data"));
        assert!(found.starts_with(expected), "{provisioner}, {expected}: {found}");
    }
}

#[test]
fn who_matters_more_gets_a_claim_that_only_one_may_use() {
    let alone = claim("data", json!({"accessModes": ["ReadWriteOncePod"]}), json!({}));
    let mut cache = world(vec![alone, class(PROVISIONER, "WaitForFirstConsumer")]);
    let holder = bound(using("holder", "data"), "n2");
    for there in [&holder, &bound(pod("other", &[]), "n2")] {
        cache.observe_pod(&created(&there.metadata, there));
    }
    let more = || ranked(using("more", "data"), 10);
    let found = one(&mut cache, more());
    assert!(found.ends_with(r#"n2 without ["holder"]"#), "{found}");
    cache.observe_pod(&deleted(&holder.metadata, &holder));
    assert!(one(&mut cache, using("next", "data")).contains("ReadWriteOncePod access mode"), "it is kept");
    assert_eq!(one(&mut cache, more()), "n2");
}

#[test]
fn pods_that_share_a_read_write_once_claim_share_a_node() {
    for (mode, is_same) in [("ReadWriteOnce", true), ("ReadWriteMany", false)] {
        let shared = claim("data", json!({"accessModes": [mode]}), json!({}));
        let mut cache = world(vec![shared, class("example.com/other", "WaitForFirstConsumer")]);
        let found = decide(&mut cache, vec![using("a", "data"), using("b", "data")]);
        assert_eq!(found[0] == found[1], is_same, "{mode}: {found:?}");
    }
}

#[test]
fn the_loss_of_a_volumes_node_is_reported() {
    for (host, expected) in
        [("n2", "node n2, which is not available."), ("n3", "node n3, which does not exist.")]
    {
        let bound = claim("data", json!({"volumeName": "v"}), json!({BIND_COMPLETED: "yes"}));
        let mut cache = world(vec![bound, volume("v", host)]);
        let lost = tainted(node("n2", "8", "8Gi", "110"), "node.kubernetes.io/unreachable", "NoSchedule");
        cache.observe_node(&created(&lost.metadata, &lost));
        let found = one(&mut cache, using("web", "data"));
        assert!(found.ends_with(&format!(". The pod's volume is on {expected}")), "{found}");
    }
}
