//! Tests of default classes.

use serde_json::{Value, json};

use super::harness::Member;

const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";

fn ingress(name: &str, metadata: &Value, class: &Value) -> Value {
    let mut ingress = json!({"metadata": metadata, "spec": {"ingressClassName": class,
        "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}});
    ingress["metadata"]["name"] = json!(name);
    ingress
}

#[tokio::test]
async fn an_ingress_gets_the_default_class_unless_it_names_its_own() {
    let member = Member::start().await;
    let class = async |name: &str, is_default: &str| {
        let annotations = json!({"ingressclass.kubernetes.io/is-default-class": is_default});
        let metadata = json!({"name": name, "annotations": annotations});
        member.created(CLASSES, &json!({"metadata": metadata, "spec": {"controller": "a.b/c"}})).await;
    };
    let given = async |name: &str, metadata: Value, class: Value| {
        let made = member.created(INGRESSES, &ingress(name, &metadata, &class)).await;
        made["spec"]["ingressClassName"].clone()
    };
    class("other", "false").await;
    assert_eq!(given("before", json!({}), json!(null)).await, json!(null), "there is no default");
    class("public", "true").await;
    assert_eq!(given("bare", json!({}), json!(null)).await, json!("public"));
    assert_eq!(given("own", json!({}), json!("other")).await, json!("other"));
    // The legacy annotation that predates `ingressClassName`.
    let annotated = json!({"annotations": {"kubernetes.io/ingress.class": "old"}});
    assert_eq!(given("old", annotated.clone(), json!(null)).await, json!(null));
    assert_eq!(given("both", annotated.clone(), json!("old")).await, json!("old"));
    let two = member.post(INGRESSES, &ingress("two", &annotated, &json!("public"))).await;
    assert_eq!(
        two.status(),
        "422 Invalid: Ingress.networking.k8s.io \"two\" is invalid: annotations.kubernetes.io/ingress.class: Invalid value: \"old\": must match `ingressClassName` when both are specified"
    );
    // An update does not assign the default class to an existing object.
    let path = format!("{INGRESSES}/before");
    let kept = member.put(&path, &ingress("before", &json!({"labels": {"a": "b"}}), &json!(null))).await;
    assert_eq!(kept.json()["spec"]["ingressClassName"], json!(null));
}
