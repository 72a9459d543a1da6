//! Tests of the charges of objects under a quota.

use isopod_spec::registry;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::gate::fence;
use crate::limit::Limit;
use crate::usage::Usage;

/// The charge for creating the object under a quota with this spec.
fn charge(spec: &Value, kind: &str, object: &Value) -> String {
    let limit = Limit::of(&serde_json::from_value(json!({"spec": spec})).unwrap());
    let kind = registry::builtin().by_typed_name(kind).unwrap();
    let usage = Usage::of(kind.decode_value(object).unwrap().as_ref()).unwrap_or_default();
    let charge =
        limit.charge(kind.root(), &usage, None, "2026-01-01T00:01:00Z".parse::<Timestamp>().unwrap());
    charge.iter().map(|(name, amount)| format!("{name}={amount}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn pods_are_charged_for_their_peak() {
    let spec =
        json!({"hard": {"cpu": "9", "limits.cpu": "9", "requests.example.com/gpu": "9", "count/pods": "9"}});
    let cpu = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
    let sidecar = json!({"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": "1"}}});
    let gpu =
        json!({"name": "c", "resources": {"requests": {"example.com/gpu": "2"}, "limits": {"cpu": "1"}}});
    let deleted = |grace: i64| json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": grace});
    for (pod, expected) in [
        (json!({"spec": {"containers": [cpu("100m"), cpu("1")]}}), " cpu=1100m"),
        (json!({"spec": {"containers": [cpu("1")], "initContainers": [cpu("3"), sidecar]}}), " cpu=3"),
        (json!({"spec": {"containers": [cpu("1")], "initContainers": [sidecar, cpu("3")]}}), " cpu=4"),
        (json!({"spec": {"containers": [cpu("1")], "resources": {"requests": {"cpu": "2"}}}}), " cpu=2"),
        (
            json!({"spec": {"containers": [gpu], "overhead": {"cpu": "1"}}}),
            " cpu=1 limits.cpu=2 requests.example.com/gpu=2",
        ),
        (json!({"spec": {"containers": [cpu("1")]}, "status": {"phase": "Succeeded"}}), ""),
        (json!({"metadata": deleted(90), "spec": {"containers": [cpu("1")]}}), " cpu=1"),
        (json!({"metadata": deleted(30), "spec": {"containers": [cpu("1")]}}), ""),
    ] {
        assert_eq!(charge(&spec, "pod", &pod), format!("count/pods=1{expected}"), "{pod}");
    }
}

#[test]
fn scopes_select_pods_and_claims() {
    let selector = |scope: &str, operator: &str| {
        let wanted = json!({"scopeName": scope, "operator": operator, "values": ["a"]});
        json!({"hard": {"pods": "1", "persistentvolumeclaims": "1", "secrets": "1"}, "scopeSelector": {"matchExpressions": [wanted]}})
    };
    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "k", "namespaces": ["b"]}]});
    for (scope, operator, kind, spec, is_charged) in [
        ("Terminating", "Exists", "pod", json!({"activeDeadlineSeconds": 1}), true),
        ("NotTerminating", "Exists", "pod", json!({"activeDeadlineSeconds": 1}), false),
        ("BestEffort", "Exists", "pod", json!({}), true),
        ("NotBestEffort", "Exists", "pod", json!({}), false),
        ("PriorityClass", "In", "pod", json!({"priorityClassName": "a"}), true),
        ("PriorityClass", "NotIn", "pod", json!({"priorityClassName": "a"}), false),
        ("PriorityClass", "DoesNotExist", "pod", json!({}), true),
        ("CrossNamespacePodAffinity", "Exists", "pod", json!({"affinity": {"podAntiAffinity": terms}}), true),
        ("CrossNamespacePodAffinity", "Exists", "pod", json!({}), false),
        ("VolumeAttributesClass", "In", "pvc", json!({"volumeAttributesClassName": "a"}), true),
        ("PriorityClass", "DoesNotExist", "pvc", json!({}), false),
    ] {
        let charged = charge(&selector(scope, operator), kind, &json!({"spec": spec}));
        assert_eq!(!charged.is_empty(), is_charged, "{scope} {operator} {spec}");
    }
}

#[test]
fn the_key_of_a_fence_is_that_of_format_version_1() {
    assert_eq!(fence("shop"), "/isopod/quota-fences/v1/shop");
}
