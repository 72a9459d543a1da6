//! Tests of serving and validating custom resources.

use std::sync::Arc;

use http::Method;
use isopod_spec::resource::{Kind, Target};
use isopod_spec::status::Status;
use isopod_storage::objects::{Change, Commit};
use serde_json::{Value, json};

use super::harness::{Answer, Member, revision};

pub(super) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub(super) const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

pub(super) fn definition() -> Value {
    json!({"metadata": {"name": "widgets.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object", "description": "A thing.", "properties": {
                "spec": {"type": "object", "properties": {
                    "size": {"type": "integer", "maximum": 9, "description": "How large."},
                    "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                    "selector": {"type": "object", "additionalProperties": {"type": "string"},
                        "x-kubernetes-map-type": "atomic"}}},
                "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}}}]}})
}

pub(super) fn widget(name: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": 1}})
}

/// Creates the CRD for widgets.
pub(super) async fn declare(member: &Member, definition: &Value) {
    let created = member.created(DEFINITIONS, definition).await;
    let answer = member.get(WIDGETS).await;
    assert_eq!(answer.code, 404, "not before its names are accepted");
    accept(member, created).await;
}

/// Sets the status that the controller would write on a new CRD.
pub(super) async fn accept(member: &Member, mut created: Value) {
    created["status"]["conditions"] = json!([
        {"type": "NamesAccepted", "status": "True"}, {"type": "Established", "status": "True"}]);
    created["status"]["acceptedNames"] = created["spec"]["names"].clone();
    let name = created["metadata"]["name"].as_str().expect("it has a name");
    let answer = member.put(&format!("{DEFINITIONS}/{name}/status"), &created).await;
    assert_eq!(answer.code, 200, "{}", answer.text());
}

#[tokio::test]
async fn a_kind_is_in_discovery_and_served_at_once() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    let list = member.get("/apis/example.com/v1").await.json();
    let names: Vec<&str> = list["resources"]
        .as_array()
        .expect("resources")
        .iter()
        .filter_map(|own| own["name"].as_str())
        .collect();
    assert_eq!(names, ["widgets", "widgets/status"]);
    assert_eq!(list["resources"][0]["shortNames"], json!(["wd"]));
    let group = member.get("/apis/example.com").await.json();
    assert_eq!(group["preferredVersion"]["version"], "v1");
    let document = member.get("/openapi/v3/apis/example.com/v1").await.json();
    let schema = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(schema["properties"]["spec"]["properties"]["size"]["description"], "How large.");
    let patch = &document["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"];
    assert!(patch["requestBody"]["content"]["application/merge-patch+json"].is_object(), "{patch}");
    assert!(patch["requestBody"]["content"]["application/strategic-merge-patch+json"].is_null(), "{patch}");

    let mut watch = member.watch(&format!("{WIDGETS}?watch=1")).await;
    let created = member.created(WIDGETS, &widget("a")).await;
    assert_eq!((&created["kind"], &created["apiVersion"]), (&json!("Widget"), &json!("example.com/v1")));
    assert_eq!(watch.event().await, "ADDED a");
    let list = member.get(WIDGETS).await.json();
    assert_eq!((&list["kind"], &list["items"][0]["kind"]), (&json!("WidgetList"), &json!("Widget")));
    let table = member.get_as(WIDGETS, "application/json;as=Table;v=v1;g=meta.k8s.io").await.json();
    assert_eq!(table["columnDefinitions"][1]["name"], "Age");
    assert_eq!(table["rows"][0]["cells"][0], "a");
}

#[tokio::test]
async fn writes_follow_the_schema() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    let mut created = member.created(WIDGETS, &widget("a")).await;
    let mut large = widget("b");
    large["spec"]["size"] = json!(10);
    let answer = member.post(WIDGETS, &large).await;
    assert_eq!(answer.code, 422);
    assert!(
        answer.status().contains("spec.size in body should be less than or equal to 9"),
        "{}",
        answer.text()
    );
    let mut strange = widget("b");
    strange["spec"]["strange"] = json!(1);
    let answer = member.post(&format!("{WIDGETS}?fieldValidation=Strict"), &strange).await;
    assert_eq!(answer.code, 400, "{}", answer.text());
    assert!(answer.text().contains(r#"unknown field \"spec.strange\""#), "{}", answer.text());
    let answer = member.post(WIDGETS, &strange).await;
    assert_eq!((answer.code, answer.json()["spec"]["strange"].clone()), (201, Value::Null));
    assert!(answer.header("warning").contains("unknown field"), "{:?}", answer.headers);

    // Without a resourceVersion nothing is overwritten.
    let answer = member.put(&format!("{WIDGETS}/a"), &widget("a")).await;
    assert!(answer.status().contains("must be specified for an update"), "{}", answer.text());
    created["spec"]["size"] = json!(2);
    created["status"] = json!({"seen": true});
    let updated = member.put(&format!("{WIDGETS}/a"), &created).await.json();
    assert_eq!((&updated["metadata"]["generation"], &updated["status"]), (&json!(2), &Value::Null));
    assert!(revision(&updated) > revision(&created));
    let patch = |kind: &'static str, path: &'static str, body: &'static str| {
        let path = format!("{WIDGETS}/{path}");
        let member = &member;
        async move { member.send(Method::PATCH, &path, &[("content-type", kind)], body.as_bytes()).await }
    };
    let answer =
        patch("application/merge-patch+json", "a/status", r#"{"spec":{"size":3},"status":{"seen":1}}"#).await;
    let json = answer.json();
    assert_eq!((&json["spec"]["size"], &json["status"]["seen"]), (&json!(2), &json!(1)));
    assert_eq!(json["metadata"]["generation"], json!(2));
    let answer =
        patch("application/json-patch+json", "a", r#"[{"op":"replace","path":"/spec/size","value":4}]"#)
            .await;
    assert_eq!(answer.json()["spec"]["size"], json!(4), "{}", answer.text());
    let answer = patch("application/strategic-merge-patch+json", "a", r#"{"spec":{"size":5}}"#).await;
    assert_eq!(answer.code, 415, "{}", answer.text());
}

#[tokio::test]
async fn nothing_is_created_of_a_kind_that_is_going() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    member.created(WIDGETS, &widget("a")).await;
    let answer = member.delete(&format!("{DEFINITIONS}/widgets.example.com"), None).await;
    assert_eq!(answer.code, 200, "{}", answer.text());
    let going = answer.json();
    assert_eq!(going["metadata"]["finalizers"], json!(["customresourcecleanup.apiextensions.k8s.io"]));
    let answer = member.post(WIDGETS, &widget("b")).await;
    assert_eq!(answer.code, 405, "{}", answer.text());
    // Existing objects can still be read and deleted.
    assert_eq!(member.get(&format!("{WIDGETS}/a")).await.code, 200);
    assert_eq!(member.delete(&format!("{WIDGETS}/a"), None).await.code, 200);
    // Without finalizers, the CRD is deleted and its kind with it.
    let mut let_go = member.get(&format!("{DEFINITIONS}/widgets.example.com")).await.json();
    let_go["metadata"]["finalizers"] = Value::Null;
    let answer = member.put(&format!("{DEFINITIONS}/widgets.example.com"), &let_go).await;
    assert_eq!(answer.code, 200, "{}", answer.text());
    assert_eq!(member.get("/apis/example.com/v1").await.code, 404);
}

/// Applies this spec to the widget `a`.
async fn apply_spec(member: &Member, query: &str, spec: Value) -> Answer {
    let mut object = widget("a");
    object["spec"] = spec;
    let headers = [("content-type", "application/apply-patch+yaml")];
    member.send(Method::PATCH, &format!("{WIDGETS}/a?{query}"), &headers, object.to_string().as_bytes()).await
}

#[tokio::test]
async fn the_values_of_a_map_are_merged_as_their_schema_says() {
    let member = Member::start().await;
    let mut definition = definition();
    let map_of = |values: Value| json!({"type": "object", "additionalProperties": values});
    let port = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}});
    let mut atomic = map_of(json!({"type": "string"}));
    atomic["x-kubernetes-map-type"] = json!("atomic");
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"] = json!({
        "sets": map_of(map_of(json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"}))),
        "ports": map_of(json!({"type": "array", "items": port, "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["name"]})),
        "wholes": map_of(atomic)});
    declare(&member, &definition).await;
    let spec = |own: &str| json!({"sets": {"k": {"l": [own]}}, "ports": {"k": [{"name": own}]}});
    apply_spec(&member, "fieldManager=one", spec("a")).await;
    let merged = apply_spec(&member, "fieldManager=two", spec("b")).await.json();
    assert_eq!(
        merged["spec"],
        json!({"sets": {"k": {"l": ["a", "b"]}}, "ports": {"k": [{"name": "a"}, {"name": "b"}]}})
    );
    let left = apply_spec(&member, "fieldManager=one", json!({"wholes": {"k": {"a": "1"}}})).await.json();
    assert_eq!((&left["spec"]["sets"], &left["spec"]["ports"]), (&spec("b")["sets"], &spec("b")["ports"]));
    let refused = apply_spec(&member, "fieldManager=two", json!({"wholes": {"k": {"b": "2"}}})).await;
    assert!(refused.status().ends_with("conflict with \"one\": .spec.wholes.k"), "{}", refused.text());
}

#[tokio::test]
async fn an_atomic_map_is_applied_as_a_whole() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    let apply = async |query: &str, spec: Value| apply_spec(&member, query, spec).await;
    let both = json!({"labels": {"a": "1"}, "selector": {"a": "1"}});
    let made = apply("fieldManager=one", both).await;
    assert_eq!(made.code, 201, "{}", made.text());
    let merged = apply("fieldManager=two", json!({"labels": {"b": "2"}})).await.json();
    assert_eq!(merged["spec"]["labels"], json!({"a": "1", "b": "2"}));
    let other = json!({"selector": {"b": "2"}});
    let refused = apply("fieldManager=two", other.clone()).await;
    assert_eq!(
        refused.status(),
        "409 Conflict: Apply failed with 1 conflict: conflict with \"one\": .spec.selector"
    );
    let forced = apply("fieldManager=two&force=true", other).await.json();
    assert_eq!(forced["spec"]["selector"], json!({"b": "2"}));
}

#[tokio::test]
async fn a_version_that_is_not_served_is_hidden_but_not_its_objects() {
    let member = Member::start().await;
    let mut definition = definition();
    let mut older = definition["spec"]["versions"][0].clone();
    older["name"] = json!("v1beta1");
    older["served"] = json!(false);
    older["storage"] = json!(false);
    definition["spec"]["versions"].as_array_mut().expect("versions").push(older);
    declare(&member, &definition).await;
    member.created(WIDGETS, &widget("a")).await;
    let is_alone = async |served: &str, other: &str| {
        let widgets = |version: &str| WIDGETS.replace("/v1/", &format!("/{version}/"));
        let group = member.get("/apis/example.com").await.json();
        let entry = json!({"groupVersion": format!("example.com/{served}"), "version": served});
        assert_eq!(group["versions"], json!([entry]));
        assert_eq!(member.get(&format!("/apis/example.com/{other}")).await.code, 404);
        assert_eq!(member.get(&widgets(other)).await.code, 404);
        assert_eq!(member.post(&widgets(other), &widget("b")).await.code, 404);
        let object = member.get(&format!("{}/a", widgets(served))).await.json();
        assert_eq!((&object["apiVersion"], &object["spec"]["size"]), (&entry["groupVersion"], &json!(1)));
    };
    is_alone("v1", "v1beta1").await;
    // Objects are still stored as the version that is not served now.
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let mut swapped = member.get(&path).await.json();
    swapped["spec"]["versions"][0]["served"] = json!(false);
    swapped["spec"]["versions"][1]["served"] = json!(true);
    let answer = member.put(&path, &swapped).await;
    assert_eq!(answer.code, 200, "{}", answer.text());
    is_alone("v1beta1", "v1").await;
}

#[tokio::test]
async fn metadata_is_taken_as_operators_and_charts_write_it() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    let mut widget = widget("a");
    widget["metadata"] =
        json!({"name": "a", "finalizers": ["clean.example.com"], "labels": {"a": null}, "annotations": {}});
    let meta = member.created(WIDGETS, &widget).await["metadata"].take();
    assert_eq!((&meta["labels"], &meta["annotations"]), (&json!({"a": ""}), &Value::Null));
}

#[tokio::test]
async fn a_watch_ends_with_the_definition_that_it_shows_objects_by() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let change = async |pointer: &str, name: &str, value: Value| {
        let mut stored = member.get(&path).await.json();
        stored.pointer_mut(pointer).expect("there")[name] = value;
        assert_eq!(member.put(&path, &stored).await.code, 200);
    };
    let mut frames = member.watch(&format!("{WIDGETS}?watch=1")).await;
    change("/metadata", "labels", json!({"a": "b"})).await;
    member.created(WIDGETS, &widget("a")).await;
    assert_eq!(frames.event().await, "ADDED a");
    let fields = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    change(fields, "colour", json!({"type": "string"})).await;
    member.created(WIDGETS, &widget("b")).await;
    assert_eq!(frames.next().await, None, "it would not show a colour");

    let mut frames = member.watch(&format!("{WIDGETS}?watch=1&fieldSelector=metadata.name=a")).await;
    member.delete(&path, None).await;
    member.delete(&format!("{WIDGETS}/a"), None).await;
    change("/metadata", "finalizers", Value::Null).await;
    assert_eq!([frames.event().await, frames.event().await], ["ADDED a", "DELETED a"]);
    assert_eq!(frames.next().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_field_is_kept_as_soon_as_its_definition_has_it() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let mut definition = member.get(&path).await.json();
    for field in (0..30).map(|number| format!("f{number}")) {
        let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"][&field] = json!({"type": "string"});
        definition = member.put(&path, &definition).await.json();
        let mut widget = widget(&field);
        widget["spec"][&field] = json!("kept");
        assert_eq!(member.created(WIDGETS, &widget).await["spec"][&field], "kept", "{field}");
    }
}

#[tokio::test]
async fn a_change_of_the_storage_version_is_recorded_until_the_definition_is_deleted() {
    let member = with_a_widget().await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let mut moved = member.get(&path).await.json();
    let newer = json!({"name": "v2", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    moved["spec"]["versions"][0]["storage"] = json!(false);
    moved["spec"]["versions"].as_array_mut().expect("versions").push(newer);
    assert_eq!(member.put(&path, &moved).await.code, 200);
    // The stored format, version 1.
    let records = || -> Vec<String> {
        let range =
            isopod_raft_store::KeyRange::prefix("/isopod/crd-storage-versions/v1/widgets.example.com/");
        let snapshot = member.objects.store().snapshot();
        snapshot
            .range(&range)
            .map(|(_, record)| String::from_utf8_lossy(&record.value).into_owned())
            .collect()
    };
    assert_eq!(records(), ["v1"]);
    let mut deleted = member.delete(&path, None).await.json();
    deleted["metadata"]["finalizers"] = json!([]);
    assert_eq!(member.put(&path, &deleted).await.code, 200);
    assert!(records().is_empty());
}

/// A member with the widget `a`.
async fn with_a_widget() -> Member {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    member.created(WIDGETS, &widget("a")).await;
    member
}

/// Writes that widget unchanged as an object of `kind`, which may be stale.
async fn refusal_of_an_update(member: &Member, kind: &Arc<Kind>) -> Option<Status> {
    let change =
        Change { kind, namespace: "default", name: "a", target: Target::Main, commit: Commit::Write };
    member.objects.update_object(&change, |current| Ok(current.object.boxed_clone())).await.err()
}

#[tokio::test]
async fn a_write_that_a_change_of_its_definition_overtook_is_a_conflict() {
    let member = with_a_widget().await;
    let kinds = member.objects.kinds_now().await;
    let kind = kinds.by_plural("example.com", "v1", "widgets").expect("it is served");
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let mut wider = member.get(&path).await.json();
    wider["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["more"] =
        json!({"type": "string"});
    assert_eq!(member.put(&path, &wider).await.code, 200);
    let object = kind.decode(widget("b").to_string().as_bytes()).expect("a widget");
    let created = member.objects.create_object(kind, "default", object, Commit::Write).await;
    assert_eq!(
        [created.err(), refusal_of_an_update(&member, kind).await]
            .map(|refusal| refusal.map(|status| status.code)),
        [Some(409); 2]
    );
}

#[tokio::test]
async fn a_kind_knows_the_revision_of_its_definition_and_outlives_a_new_label_on_it() {
    let member = with_a_widget().await;
    let kinds = member.objects.kinds_now().await;
    let kind = kinds.by_plural("example.com", "v1", "widgets").expect("it is served");
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let mut labelled = member.get(&path).await.json();
    let known = kind.defined_in.expect("it was made of a stored definition");
    assert_eq!(labelled["metadata"]["resourceVersion"], known.to_string());
    labelled["metadata"]["labels"] = json!({"a": "b"});
    assert_eq!(member.put(&path, &labelled).await.code, 200);
    assert_eq!(refusal_of_an_update(&member, kind).await.map(|status| status.message), None);
}
