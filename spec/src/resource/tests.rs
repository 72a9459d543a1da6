//! Tests of the stored form, the steps of a write, and the invariants of every kind.

mod manifests;
mod refusals;

use std::collections::BTreeMap;

use expect_test::expect;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use proptest::prelude::*;
use serde_json::Value;

use self::manifests::each_kind;
use super::write::{self, NewObject};
use super::*;
use crate::decode::protobuf::protobuf_to_json;
use crate::registry::kind_of;
use crate::selector::FieldSelector;
use crate::status::Status;
use crate::testing::protobuf::protobuf_body;
use crate::testing::{body, create, decoded, now};

/// Removes zero and empty values, some of which Go clients send although they were not set.
fn drop_empty(tree: &mut Value) {
    match tree {
        Value::Object(fields) => {
            fields.values_mut().for_each(drop_empty);
            fields.retain(|_, value| match value {
                Value::Object(fields) => !fields.is_empty(),
                Value::Array(items) => !items.is_empty(),
                Value::String(text) => !text.is_empty(),
                Value::Number(number) => number.as_i64() != Some(0),
                Value::Bool(truth) => *truth,
                _ => true,
            });
        }
        Value::Array(items) => items.iter_mut().for_each(drop_empty),
        _ => {}
    }
}

#[test]
fn every_kind_is_the_same_object_as_protobuf_and_as_json() {
    for (kind, tree) in each_kind() {
        let as_json = kind.decode_value(&tree).unwrap();
        let sent = protobuf_to_json(&protobuf_body(kind, &tree)).unwrap().json;
        let as_protobuf = kind.decode(&sent).unwrap_or_else(|status| panic!("{kind:?}: {status}"));
        let [left, right] = [as_protobuf, as_json].map(|object| {
            let mut tree: Value = serde_json::from_slice(&object.to_stored()).unwrap();
            drop_empty(&mut tree);
            tree
        });
        assert_eq!(left, right, "{kind:?}");
        let findings = kind.findings(&sent).unwrap().unwrap_or_default();
        assert!(findings.fields.is_empty(), "{kind:?}: {findings:?}");
    }
}

#[test]
fn every_row_has_a_cell_to_each_column() {
    for (kind, tree) in each_kind() {
        let object = kind.decode_value(&tree).unwrap();
        assert_eq!(object.cells(now()).len(), kind.columns().len(), "{kind:?}");
        let bare = kind.decode(b"{}").unwrap();
        assert_eq!(bare.cells(now()).len(), kind.columns().len(), "{kind:?}");
    }
}

/// Checks the invariants that hold for any object of any kind, valid or not.
fn check_laws(kind: &Kind, tree: &Value) {
    let Ok(mut object) = kind.decode_value(tree) else { return };
    object.meta_mut().name = Some("a".to_owned());
    object.set_defaults();
    let once = object.to_stored();
    object.set_defaults();
    assert_eq!(text(&object.to_stored()), text(&once), "defaults are filled once: {kind:?}");
    let again = kind.decode_stored(&once, 7).unwrap();
    assert_eq!(text(&again.to_stored()), text(&once), "what is stored reads back: {kind:?}");
    assert!(!kind.has_generation || !again.generation_moves(object.as_ref()), "nothing changed: {kind:?}");
    object.validate(&mut FieldErrors::new());
    let row = kind.decode_row(&once, 7).unwrap();
    assert_eq!(row.cells(now()), again.cells(now()), "a row needs no more than it says: {kind:?}");
    assert_eq!(row.row_conditions(), again.row_conditions(), "{kind:?}");
    for label in kind.selectable().iter().map(String::as_str).chain(["metadata.name", "metadata.namespace"]) {
        assert_eq!(row.field(label), again.field(label), "{kind:?} {label}");
        check_selection(kind, again.as_ref(), &once, label);
    }
    object.warnings();
    check_forms(kind, again.as_ref(), &once);
}

/// If a field selector can be evaluated on the stored text, the result must match that on the decoded object.
fn check_selection(kind: &Kind, object: &dyn Object, stored: &[u8], label: &str) {
    let own = object.field(label).unwrap_or_default();
    let own = own.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
    for text in
        [own.as_str(), "", "a"].iter().flat_map(|value| ["=", "!="].map(|is| [label, is, value].concat()))
    {
        let selector = FieldSelector::parse(&text, kind).unwrap();
        let from_stored = selector.matches_stored(stored);
        assert!(
            from_stored.is_none_or(|from_stored| from_stored == selector.matches(object)),
            "{kind:?} {text}"
        );
    }
}

/// The two spliced forms must equal the serialization of the whole object.
fn check_forms(kind: &Kind, object: &dyn Object, stored: &[u8]) {
    assert!(stored.starts_with(STORED_PREFIX));
    let mut wanted: Value = serde_json::from_slice(stored).unwrap();
    wanted["metadata"]["resourceVersion"] = "7".into();
    let mut item = Vec::new();
    kind.append_list_item(&mut item, stored, 7);
    assert_eq!(serde_json::from_slice::<Value>(&item).unwrap(), wanted);
    assert_eq!(object.meta().resource_version.as_deref(), Some("7"));
    wanted["kind"] = kind.kind.as_str().into();
    wanted["apiVersion"] = kind.api_version().into();
    assert_eq!(serde_json::from_slice::<Value>(&kind.object_json(stored, 7)).unwrap(), wanted);
    for stored in [stored, &join(stored.to_vec(), Some("[{}]"))] {
        let mut labels = BTreeMap::new();
        visit_labels(stored, |name, value| drop(labels.insert(name.to_owned(), value.to_owned())));
        assert_eq!(labels, object.meta().labels.clone().unwrap_or_default());
        let whole: Value = serde_json::from_slice(stored).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(metadata(stored)).unwrap(), whole["metadata"]);
        wanted["metadata"].as_object_mut().unwrap().remove("resourceVersion");
        assert_eq!(serde_json::from_slice::<Value>(&plain_metadata(stored)).unwrap(), wanted["metadata"]);
    }
    for absent in [&b"\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"metadata\""[..], b"\"resourceVersion\":\"7\""]
    {
        assert!(!stored.windows(absent.len()).any(|part| part == absent));
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// Removes the node at index `pick`, counting all nodes of the tree in order.
fn remove(tree: &mut Value, pick: &mut usize) -> bool {
    let children: Vec<&mut Value> = match tree {
        Value::Object(fields) => {
            if *pick < fields.len() {
                let key = fields.keys().nth(*pick).unwrap().clone();
                fields.remove(&key);
                return true;
            }
            *pick -= fields.len();
            fields.values_mut().collect()
        }
        Value::Array(items) => {
            if *pick < items.len() {
                items.remove(*pick);
                return true;
            }
            *pick -= items.len();
            items.iter_mut().collect()
        }
        _ => return false,
    };
    children.into_iter().any(|child| remove(child, pick))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn defaults_are_idempotent_and_stored_objects_read_back(picks in prop::collection::vec(0usize..120, 0..12)) {
        for (kind, mut tree) in each_kind() {
            for pick in &picks {
                remove(&mut tree, &mut pick.clone());
            }
            check_laws(kind, &tree);
        }
    }
}

#[test]
fn the_stored_form_leaves_out_what_is_spliced_in() {
    let object = create::<ConfigMap>("{metadata: {name: a, labels: {b: c}}, data: {d: e}}").unwrap();
    let stored = object.to_stored();
    expect![[r#"{"metadata":{"creationTimestamp":"2026-01-01T00:00:00Z","labels":{"b":"c"},"name":"a","namespace":"default","uid":"uid-1"},"data":{"d":"e"}}"#]]
        .assert_eq(text(&stored));
    let kind = kind_of::<ConfigMap>();
    expect![[r#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"resourceVersion":"12","creationTimestamp":"2026-01-01T00:00:00Z","labels":{"b":"c"},"name":"a","namespace":"default","uid":"uid-1"},"data":{"d":"e"}}"#]]
        .assert_eq(text(&kind.object_json(&stored, 12)));
    assert_eq!(text(&kind.key("default", "a")), "/registry/core/configmaps/default/a");
    assert_eq!(text(&kind.prefix(Some("default"))), "/registry/core/configmaps/default/");
    assert_eq!(text(&kind.prefix(None)), "/registry/core/configmaps/");
    assert_eq!(text(&kind_of::<Namespace>().key("ignored", "a")), "/registry/core/namespaces/a");
}

#[test]
fn bodies_that_do_not_fit_are_explained() {
    let message = |json: &str| kind_of::<Pod>().decode(json.as_bytes()).unwrap_err().message;
    let lines = [
        r#"{"kind":"Service","apiVersion":"v1"}"#,
        r#"{"kind":"Pod","apiVersion":"apps/v1"}"#,
        r#"{"spec":{"containers":"none"}}"#,
        r#"{"spec":{"containers":[{"name":"a","ports":[{"containerPort":"http"}]}]}}"#,
        r#"{"metadata":{"labels":{"a":1}}}"#,
        r#"{"spec":{"terminationGracePeriodSeconds":1.5}}"#,
        "[]",
        "{",
        "kind: Pod",
        "",
    ]
    .map(message);
    expect![[r#"
        the kind in the data (Service) does not match the expected kind (Pod)
        the API version in the data (apps/v1) does not match the expected API version (v1)
        Pod in version "v1" cannot be handled as a Pod: spec.containers: invalid type: string "none", expected a sequence
        Pod in version "v1" cannot be handled as a Pod: spec.containers[0].ports[0].containerPort: invalid type: string "http", expected i32
        Pod in version "v1" cannot be handled as a Pod: metadata.labels.a: invalid type: integer `1`, expected a string
        Pod in version "v1" cannot be handled as a Pod: spec.terminationGracePeriodSeconds: invalid type: floating point `1.5`, expected i64
        Pod in version "v1" cannot be handled as a Pod: invalid type: sequence, expected Pod at line 1 column 2
        Pod in version "v1" cannot be handled as a Pod: EOF while parsing an object at line 1 column 1
        Pod in version "v1" cannot be handled as a Pod: expected value at line 1 column 1
        Pod in version "v1" cannot be handled as a Pod: EOF while parsing a value at line 1 column 0"#]].assert_eq(&lines.join("\n"));
    assert!(kind_of::<Pod>().decode(br#"{"kind":"Pod","apiVersion":"v1","unknown":{"a":[1,2]}}"#).is_ok());
    let deep = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
    assert_eq!(kind_of::<Pod>().decode(deep.as_bytes()).unwrap_err().code, 400);
}

fn prepare(yaml: &str, namespace: &str) -> Result<Box<dyn Object>, Status> {
    let mut object = decoded::<ConfigMap>(yaml);
    let new = NewObject { namespace, uid: "u".to_owned(), now: now(), name_seed: 5 };
    write::begin_create(kind_of::<ConfigMap>(), object.as_mut(), new).map(|()| object)
}

#[test]
fn a_new_object_gets_what_only_the_server_gives() {
    let object = prepare(
        "{metadata: {generateName: a-, uid: mine, generation: 9, selfLink: x, creationTimestamp: '2020-01-01T00:00:00Z', \
         deletionTimestamp: '2020-01-01T00:00:00Z', deletionGracePeriodSeconds: 3, managedFields: [{manager: m}]}}",
        "team",
    )
    .unwrap();
    expect![[r#"{"metadata":{"creationTimestamp":"2026-01-01T00:00:00Z","generateName":"a-","name":"a-hbbbb","namespace":"team","uid":"u"}}"#]]
        .assert_eq(text(&object.to_stored()));
    let refused = ["{metadata: {name: a, namespace: other}}", "{metadata: {name: a, resourceVersion: '1'}}"]
        .map(|yaml| prepare(yaml, "team").unwrap_err())
        .map(|status| format!("{} {}", status.code, status.message));
    expect![[r#"
        400 the namespace of the provided object does not match the namespace sent on the request
        400 resourceVersion should not be set on objects to be created"#]]
    .assert_eq(&refused.join("\n"));
}

#[test]
fn an_update_keeps_what_only_the_server_changes() {
    let kind = kind_of::<ConfigMap>();
    let mut old = create::<ConfigMap>("{metadata: {name: a, finalizers: [a/b]}, data: {a: b}}").unwrap();
    old.meta_mut().deletion_timestamp = old.meta().creation_timestamp.clone();
    old.meta_mut().deletion_grace_period_seconds = Some(0);
    let update = |yaml: &str| {
        let mut object = kind.decode(&body(yaml)).unwrap();
        write::prepare_update(kind, object.as_mut(), old.as_ref(), Target::Main)?;
        write::validate_update(kind, object.as_ref(), old.as_ref(), Target::Main)?;
        Ok::<_, Status>(object)
    };
    assert_eq!(
        text(&update("{metadata: {name: a, finalizers: [a/b]}, data: {a: b}}").unwrap().to_stored()),
        text(&old.to_stored()),
        "a write that changes nothing stores the same bytes"
    );
    let refused = [
        "{metadata: {}}",
        "{metadata: {name: b}}",
        "{metadata: {name: a, namespace: other}}",
        "{metadata: {name: a, resourceVersion: '2'}}",
        "{metadata: {name: a, uid: other}}",
        "{metadata: {name: a, finalizers: [a/b, c/d]}}",
        "{metadata: {name: a, deletionGracePeriodSeconds: 9}}",
    ]
    .map(|yaml| update(yaml).unwrap_err())
    .map(|status| format!("{} {}", status.code, status.message));
    expect![[r#"
        400 the name of the object (a based on URL) was undeterminable: name must be provided
        400 the name of the object (b) does not match the name on the URL (a)
        400 the namespace of the provided object does not match the namespace sent on the request
        409 Operation cannot be fulfilled on configmaps "a": the object has been modified; please apply your changes to the latest version and try again
        409 Operation cannot be fulfilled on configmaps "a": Precondition failed: UID in precondition: other, UID in object meta: uid-1
        422 ConfigMap "a" is invalid: metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{"c/d"}
        422 ConfigMap "a" is invalid: metadata.deletionGracePeriodSeconds: Invalid value: 9: field is immutable"#]].assert_eq(&refused.join("\n"));
}
