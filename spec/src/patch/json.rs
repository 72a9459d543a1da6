//! JSON patch (RFC 6902), one operation at a time, with bounds on what the operations together may cost.

use json_patch::jsonptr::{Pointer, PointerBuf};
use json_patch::{AddOperation, PatchOperation, ReplaceOperation};
use serde_json::Value;

use super::PatchError;

/// As upstream.
const MAX_OPERATIONS: usize = 10_000;

/// Maximum bytes that all `copy` operations may copy, as upstream: repeated copies can double the size each time.
const MAX_COPIED_BYTES: usize = 3 << 20;

/// Limit on the list items that insertions and removals shift, plus the values that moves measure. Ten thousand
/// insertions at the head of a long list would otherwise take seconds.
const MAX_STEPS: usize = 20_000_000;

/// Maximum depth of the result: the most that `serde_json` can parse.
const MAX_DEPTH: usize = 127;

/// Applies the operations in their order.
pub(super) fn apply(current: Value, patch: Value) -> Result<Value, PatchError> {
    let count = patch.as_array().map_or(0, Vec::len);
    if count > MAX_OPERATIONS {
        return Err(PatchError::TooLarge(format!(
            "the allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {count}"
        )));
    }
    let operations: json_patch::Patch = serde_json::from_value(patch)
        .map_err(|error| PatchError::Malformed(format!("error decoding patch: {error}")))?;
    let mut costs = Costs { depth: depth(&current, &mut 0), ..Costs::default() };
    let mut patched = current;
    for operation in operations.0 {
        let operation = make_lenient(&patched, operation);
        costs.add(&patched, &operation)?;
        if is_absent_as_tested(&patched, &operation) {
            continue;
        }
        json_patch::patch_unsafe(&mut patched, std::slice::from_ref(&operation))
            .map_err(|error| PatchError::Rejected(describe(&operation, &error.kind)))?;
    }
    Ok(patched)
}

/// Kubernetes is more lenient than the RFC, and scripts rely on it: `replace` sets a missing field, and an index may
/// count from the end.
fn make_lenient(object: &Value, mut operation: PatchOperation) -> PatchOperation {
    match &mut operation {
        PatchOperation::Add(add) => count_from_end(object, &mut add.path, 1),
        PatchOperation::Remove(remove) => count_from_end(object, &mut remove.path, 0),
        PatchOperation::Test(test) => count_from_end(object, &mut test.path, 0),
        PatchOperation::Copy(copy) => {
            count_from_end(object, &mut copy.from, 0);
            count_from_end(object, &mut copy.path, 1);
        }
        PatchOperation::Move(moved) => {
            let grows = moved.from.parent() != moved.path.parent();
            count_from_end(object, &mut moved.from, 0);
            count_from_end(object, &mut moved.path, grows.into());
        }
        PatchOperation::Replace(ReplaceOperation { path, value }) => {
            count_from_end(object, path, 0);
            if path.parent().and_then(|parent| object.pointer(parent.as_str())).is_some_and(Value::is_object)
            {
                return PatchOperation::Add(AddOperation { path: std::mem::take(path), value: value.take() });
            }
        }
    }
    operation
}

/// Resolves the negative indices in a path. The list at its end is about to gain `added` items.
fn count_from_end(object: &Value, path: &mut PointerBuf, added: usize) {
    if !path.as_str().contains("/-") {
        return;
    }
    let mut within = Some(object);
    let given = std::mem::take(path);
    let mut tokens = given.tokens().peekable();
    while let Some(mut token) = tokens.next() {
        if let Some(Value::Array(items)) = within {
            let places = items.len() + if tokens.peek().is_none() { added } else { 0 };
            let back = token.encoded().strip_prefix('-').and_then(|back| back.parse().ok());
            if let Some(index) = back.and_then(|back| places.checked_sub(back)) {
                token = index.into();
            }
        }
        within = within.and_then(|value| value.pointer(&format!("/{}", token.encoded())));
        path.push_back(token);
    }
}

/// Whether the operation tests a missing field for null, which succeeds in Kubernetes. Clients use this to make sure
/// that they are the first to write a field.
fn is_absent_as_tested(object: &Value, operation: &PatchOperation) -> bool {
    let PatchOperation::Test(test) = operation else { return false };
    let parent = test.path.parent().and_then(|parent| object.pointer(parent.as_str()));
    test.value.is_null()
        && parent.is_some_and(Value::is_object)
        && object.pointer(test.path.as_str()).is_none()
}

/// The accumulated cost of the operations.
#[derive(Default)]
struct Costs {
    copied_bytes: usize,
    /// List items shifted and values measured.
    steps: usize,
    /// The object is at most this deep.
    depth: usize,
}

impl Costs {
    /// Adds the cost of the next operation.
    fn add(&mut self, object: &Value, operation: &PatchOperation) -> Result<(), PatchError> {
        match operation {
            PatchOperation::Add(add) => {
                self.shift(object, &add.path);
                self.deepen(&add.path, depth(&add.value, &mut 0))?;
            }
            PatchOperation::Replace(replace) => self.deepen(&replace.path, depth(&replace.value, &mut 0))?,
            PatchOperation::Remove(remove) => self.shift(object, &remove.path),
            PatchOperation::Move(moved) => {
                self.shift(object, &moved.from);
                self.shift(object, &moved.path);
                self.deepen_by_own(object, &moved.from, &moved.path)?;
            }
            PatchOperation::Copy(copy) => {
                let copied = object.pointer(copy.from.as_str());
                self.copied_bytes += copied.map_or(0, |value| value.to_string().len());
                self.shift(object, &copy.path);
                self.deepen_by_own(object, &copy.from, &copy.path)?;
            }
            PatchOperation::Test(_) => {}
        }
        if self.copied_bytes > MAX_COPIED_BYTES {
            return Err(too_large(format!(
                "the copy operations of a JSON patch may total at most {MAX_COPIED_BYTES} bytes"
            )));
        }
        if self.steps > MAX_STEPS {
            return Err(too_large("the JSON patch moves too many values".to_owned()));
        }
        Ok(())
    }

    fn shift(&mut self, object: &Value, path: &Pointer) {
        let parent = path.parent().and_then(|parent| object.pointer(parent.as_str()));
        self.steps += parent.and_then(Value::as_array).map_or(0, Vec::len);
    }

    /// Updates the depth for a part of the object that is moved or copied. The part is measured only if it might be too
    /// deep at `path`, because that takes a traversal.
    fn deepen_by_own(&mut self, object: &Value, from: &Pointer, path: &Pointer) -> Result<(), PatchError> {
        if self.deepen(path, self.depth).is_ok() {
            return Ok(());
        }
        let part = object.pointer(from.as_str()).map_or(0, |part| depth(part, &mut self.steps));
        self.deepen(path, part)
    }

    /// Updates the depth for a value of depth `value` that is placed at `path`.
    fn deepen(&mut self, path: &Pointer, value: usize) -> Result<(), PatchError> {
        let there = path.tokens().count() + value;
        if there > MAX_DEPTH {
            return Err(too_large("the JSON patch nests the object too deeply".to_owned()));
        }
        self.depth = self.depth.max(there);
        Ok(())
    }
}

fn too_large(text: String) -> PatchError {
    PatchError::TooLarge(text)
}

/// The nesting depth of a value. Adds the number of visited values to `steps`. No value here is deeper than
/// [`MAX_DEPTH`].
fn depth(value: &Value, steps: &mut usize) -> usize {
    *steps += 1;
    match value {
        Value::Array(items) => 1 + items.iter().map(|item| depth(item, steps)).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(|field| depth(field, steps)).max().unwrap_or(0),
        _ => 0,
    }
}

fn describe(operation: &PatchOperation, error: &json_patch::PatchErrorKind) -> String {
    let path = operation.path();
    let name = match operation {
        PatchOperation::Test(_) => return format!("testing value {path} failed: {error}"),
        PatchOperation::Add(_) => "add",
        PatchOperation::Remove(_) => "remove",
        PatchOperation::Replace(_) => "replace",
        PatchOperation::Move(_) => "move",
        PatchOperation::Copy(_) => "copy",
    };
    format!("{name} operation does not apply: {path}: {error}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn every_index_of_every_operation_may_count_from_the_end() {
        let patch = json!([
            {"op": "test", "path": "/list/-1/name", "value": "b"},
            {"op": "replace", "path": "/list/-1/image", "value": "i"},
            {"op": "copy", "from": "/list/-2/name", "path": "/map/-1"},
            {"op": "move", "from": "/list/-2", "path": "/list/-1"},
        ]);
        assert_eq!(
            super::apply(json!({"list": [{"name": "a"}, {"name": "b"}], "map": {}}), patch).unwrap(),
            json!({"list": [{"name": "b", "image": "i"}, {"name": "a"}], "map": {"-1": "a"}})
        );
    }

    #[test]
    fn absent_fields_are_replaced_and_indices_count_from_the_end() {
        let patch = json!([
            {"op": "replace", "path": "/paused", "value": true},
            {"op": "add", "path": "/list/-1", "value": 3},
            {"op": "remove", "path": "/list/-3"},
            {"op": "replace", "path": "/list/-2", "value": 0},
        ]);
        assert_eq!(
            super::apply(json!({"list": [1, 2]}), patch).unwrap(),
            json!({"paused": true, "list": [0, 3]})
        );
    }
}
