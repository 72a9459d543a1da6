//! Tests that a round trip through a Go client, which drops empty values and adds empty structs, changes nothing.

use serde_json::{Value, json};

use super::harness::{Member, revision};

/// A pod spec as a chart may write it, and after a round trip through Go's types.
fn pod_specs() -> [Value; 2] {
    let mount = |mount: Value, limit: Value| {
        let env = json!([{"name": "A", "valueFrom": {"resourceFieldRef": limit}}]);
        json!([{"name": "c", "image": "a", "volumeMounts": [mount], "env": env}])
    };
    [
        json!({"hostNetwork": false, "nodeSelector": {}, "initContainers": [], "volumes": [{"name": "v"}], "containers":
            mount(json!({"name": "v", "mountPath": "/v", "readOnly": false, "subPath": ""}), json!({"resource": "limits.cpu"}))}),
        json!({"volumes": [{"name": "v"}], "containers":
            mount(json!({"name": "v", "mountPath": "/v"}), json!({"resource": "limits.cpu", "divisor": "0"}))}),
    ]
}

fn stateful_sets() -> [Value; 2] {
    let claim =
        |size: &str| json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}});
    let set = |pod: Value, claim: Value| {
        json!({"metadata": {"name": "a"}, "spec": {"selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod}, "volumeClaimTemplates": [claim]}})
    };
    let [of_chart, of_go] = pod_specs();
    [
        set(of_chart, json!({"metadata": {"name": "d", "annotations": {}}, "spec": claim("1024Mi")})),
        set(of_go, json!({"metadata": {"name": "d"}, "spec": claim("1Gi"), "status": {}})),
    ]
}

const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";

#[tokio::test]
async fn an_object_that_is_spelled_otherwise_has_not_changed() {
    let (member, [of_chart, of_go]) = (Member::start().await, stateful_sets());
    let made = member.created(SETS, &of_chart).await;
    for again in [of_go, of_chart] {
        let answer = member.put(&format!("{SETS}/a"), &again).await;
        assert_eq!(answer.code, 200, "{}", answer.text());
        assert_eq!(revision(&answer.json()), revision(&made));
    }
}

#[tokio::test]
async fn nor_has_one_that_was_stored_as_it_came() {
    let (member, [of_chart, of_go]) = (Member::start().await, stateful_sets());
    let stored =
        json!({"metadata": {"name": "a", "namespace": "default", "generation": 1}, "spec": of_chart["spec"]});
    member.plant("/registry/apps/statefulsets/default/a", &stored).await;
    let answer = member.put(&format!("{SETS}/a"), &of_go).await;
    assert_eq!(answer.json()["metadata"]["generation"], 1, "{}", answer.text());
}
