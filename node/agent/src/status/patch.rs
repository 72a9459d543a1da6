//! Expresses the difference between two statuses as a strategic merge patch, so that a write never undoes another
//! writer's change.

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Map, Value, json};

/// The patch that turns `old` into `new`, guarded by the pod's UID; `None` if they are equal. Times are compared in
/// seconds, the API's precision.
pub fn patch(old: &PodStatus, new: &PodStatus, uid: &str) -> Option<Vec<u8>> {
    if old == new {
        return None;
    }
    let (mut old, mut changes) = (object(old), object(new));
    changes.retain(|field, value| {
        let before = old.remove(field);
        if before.as_ref() == Some(value) {
            return false;
        }
        match (field.as_str(), value, before) {
            ("conditions", Value::Array(new), Some(Value::Array(old))) => keep_changed(new, &old),
            // These lists merge by address, so the old address would remain otherwise.
            ("podIPs" | "hostIPs", Value::Array(new), Some(_)) => new.insert(0, json!({"$patch": "replace"})),
            _ => {}
        }
        true
    });
    changes.extend(old.into_iter().map(|(lost, _)| (lost, Value::Null)));
    if changes.is_empty() {
        return None;
    }
    let mut patch = json!({"metadata": {"uid": uid}});
    patch["status"] = Value::Object(changes);
    Some(serde_json::to_vec(&patch).expect("a value is JSON"))
}

fn object(status: &PodStatus) -> Map<String, Value> {
    match serde_json::to_value(status) {
        Ok(Value::Object(object)) => object,
        _ => unreachable!("a status is always written as an object"),
    }
}

/// Retains only the changed conditions, with `null` for removed fields, because conditions merge by type.
fn keep_changed(conditions: &mut Vec<Value>, old: &[Value]) {
    let is_removed = |before: &&Value| !conditions.iter().any(|own| own["type"] == before["type"]);
    let removed: Vec<_> =
        old.iter().filter(is_removed).map(|own| json!({"type": own["type"], "$patch": "delete"})).collect();
    conditions.retain(|condition| !old.contains(condition));
    for condition in conditions.iter_mut() {
        let before = old.iter().find(|before| before["type"] == condition["type"]);
        for field in before.and_then(Value::as_object).into_iter().flat_map(Map::keys) {
            if condition.get(field).is_none() {
                condition[field] = Value::Null;
            }
        }
    }
    conditions.extend(removed);
}
