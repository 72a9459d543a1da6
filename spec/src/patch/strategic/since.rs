//! Builds the patch of client-side apply: the whole manifest, plus the removal of fields that only the previous
//! manifest had.
//!
//! Fields that neither manifest names are left unchanged (Kubernetes, "Declarative Management of Kubernetes Objects
//! Using Configuration Files": how apply calculates differences and merges changes).

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::directives::{DELETE_FROM_LIST, PATCH, RETAIN_KEYS};
use super::{Object, Shape};
use crate::schema::MessageRef;

/// The patch that applies `manifest` to an object. `previous` is the last applied manifest, or `Null` if there is none.
/// With the `schema` of the object's type it is a strategic merge patch, without one a merge patch.
pub fn since(schema: Option<MessageRef<'_>>, previous: &Value, mut manifest: Value) -> Value {
    add_removals(previous, &mut manifest, schema.map_or(Shape::Any, Shape::Message), false);
    manifest
}

/// `is_union` means that the object's fields are mutually exclusive, like a volume's sources. When it changes, the
/// defaults of the previous choice must be removed too.
fn add_removals(previous: &Value, patch: &mut Value, shape: Shape<'_>, is_union: bool) {
    let is_changed_union = is_union && previous != patch;
    let Value::Object(patch) = patch else { return };
    let mut added = Object::new();
    if is_changed_union {
        let set = patch.iter().filter(|(_, value)| !value.is_null()).map(|(name, _)| name.as_str());
        added.insert(RETAIN_KEYS.to_owned(), set.collect());
    }
    for name in previous.as_object().into_iter().flat_map(Object::keys) {
        if !patch.contains_key(name) {
            added.insert(name.clone(), Value::Null);
        }
    }
    for (name, value) in patch.iter_mut() {
        let (shape, field) = shape.field(name);
        let strategy = field.map(|field| field.patch).unwrap_or_default();
        match value {
            Value::Array(items) if strategy.merge => {
                let before = previous[name].as_array().map(Vec::as_slice).unwrap_or_default();
                match field.and_then(|field| field.merge_key.as_deref()) {
                    Some(key) => add_item_removals(before, items, key, shape.item(), strategy.retain_keys),
                    None => added.extend(scalar_removals(name, before, items)),
                }
            }
            Value::Object(_) if !strategy.replace => {
                add_removals(&previous[name], value, shape, strategy.retain_keys);
            }
            _ => {}
        }
    }
    patch.extend(added);
}

fn add_item_removals(
    before: &[Value],
    items: &mut Vec<Value>,
    key: &str,
    shape: Shape<'_>,
    are_unions: bool,
) {
    let mut gone: HashMap<&Value, &Value> = before.iter().map(|item| (&item[key], item)).collect();
    // TCP and UDP port 53 have the same merge key, and would be merged into one.
    let keys: HashSet<&Value> = items.iter().map(|item| &item[key]).collect();
    if gone.len() < before.len() || keys.len() < items.len() {
        items.push(json!({ PATCH: "replace" }));
        return;
    }
    for item in items.iter_mut() {
        let previous = gone.remove(&item[key]).unwrap_or(&Value::Null);
        add_removals(previous, item, shape, are_unions);
    }
    let gone = before.iter().filter(|item| gone.contains_key(&item[key]));
    items.extend(gone.map(|item| json!({ key: item[key], PATCH: "delete" })));
}

fn scalar_removals(name: &str, before: &[Value], items: &[Value]) -> Option<(String, Value)> {
    let kept: HashSet<&Value> = items.iter().collect();
    let gone: Vec<Value> = before.iter().filter(|item| !kept.contains(item)).cloned().collect();
    (!gone.is_empty()).then(|| (format!("{DELETE_FROM_LIST}/{name}"), gone.into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::patch::{PatchType, apply};
    use crate::schema::message;

    fn applied(live: &Value, previous: &Value, manifest: &Value) -> Value {
        let schema = message("apps", "v1", "Deployment");
        let patch = since(schema, previous, manifest.clone()).to_string();
        let patched = apply(PatchType::Strategic, schema, &live.to_string(), patch.as_bytes());
        serde_json::from_str(&patched.unwrap_or_else(|error| panic!("{patch}: {error}"))).unwrap()
    }

    fn with_pod(spec: Value) -> Value {
        json!({ "spec": { "template": { "spec": spec } } })
    }

    #[test]
    fn what_others_wrote_stays_and_what_left_the_manifest_goes() {
        let object = |finalizers: &[&str], variables: &[&str]| {
            let env: Vec<Value> = variables.iter().map(|name| json!({ "name": name })).collect();
            let mut object = with_pod(json!({ "containers": [{ "name": "c", "env": env }] }));
            object["metadata"] = json!({ "finalizers": finalizers });
            object
        };
        let live = object(&["a", "b", "theirs"], &["A", "B", "THEIRS"]);
        let now = applied(&live, &object(&["a", "b"], &["A", "B"]), &object(&["a"], &["A"]));
        assert_eq!(now, object(&["a", "theirs"], &["A", "THEIRS"]));
    }

    #[test]
    fn defaults_of_a_choice_go_when_it_changes_and_only_then() {
        let strategy = |strategy: Value| json!({ "spec": { "strategy": strategy } });
        let live = strategy(json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": "25%" } }));
        let rolling = strategy(json!({ "type": "RollingUpdate" }));
        let recreate = strategy(json!({ "type": "Recreate" }));
        assert_eq!(applied(&live, &rolling, &rolling), live);
        assert_eq!(applied(&live, &rolling, &recreate), recreate);
        assert_eq!(applied(&live, &json!({ "spec": {} }), &recreate), recreate);
    }

    #[test]
    fn without_a_schema_it_is_a_merge_patch() {
        let previous = json!({ "spec": { "a": [1, 2], "b": 1 }, "data": { "x": "y" } });
        let patch = since(None, &previous, json!({ "spec": { "a": [1] } }));
        assert_eq!(patch, json!({ "spec": { "a": [1], "b": null }, "data": null }));
    }

    /// A list that may have duplicate keys. Such items are adjacent, as every strategic merge leaves them.
    fn list(item: impl Strategy<Value = Value>, key: &'static str) -> impl Strategy<Value = Vec<Value>> {
        prop::collection::vec(item, 1..4).prop_map(move |mut items| {
            let keys: Vec<Value> = items.iter().map(|item| item[key].clone()).collect();
            items.sort_by_key(|item| keys.iter().position(|first| *first == item[key]));
            items
        })
    }

    /// Manifests drawn from few names, so that two of them overlap.
    fn manifests() -> impl Strategy<Value = Value> {
        let port = (1..4, any::<bool>()).prop_map(|(port, udp)| match udp {
            true => json!({ "containerPort": port, "protocol": "UDP" }),
            false => json!({ "containerPort": port }),
        });
        let container = ("[a-c]", proptest::option::of(list(port, "containerPort")));
        let container = container.prop_map(|(name, ports)| match ports {
            Some(ports) => json!({ "name": name, "ports": ports }),
            None => json!({ "name": name }),
        });
        let volume =
            ("[a-c]", "emptyDir|secret").prop_map(|(name, source)| json!({ "name": name, source: {} }));
        (list(container, "name"), list(volume, "name")).prop_map(|(containers, volumes)| {
            with_pod(json!({ "containers": containers, "volumes": volumes }))
        })
    }

    proptest! {
        #[test]
        fn an_object_that_nobody_else_wrote_becomes_the_manifest(previous in manifests(), manifest in manifests()) {
            prop_assert_eq!(&applied(&previous, &previous, &manifest), &manifest);
            prop_assert_eq!(&applied(&manifest, &manifest, &manifest), &manifest);
        }
    }
}
