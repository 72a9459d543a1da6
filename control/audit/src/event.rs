//! The parts of an `audit.k8s.io/v1` Event.

use std::collections::BTreeMap;

use isopod_spec::decode::protobuf::protobuf_to_json;
use isopod_spec::decode::yaml::yaml_to_json;
use serde::Serialize;
use serde_json::{Map, Value, json};

/// The user who made a request.
#[derive(Debug, Clone, Default, Serialize)]
pub struct User {
    /// Empty if authentication failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username: String,
    /// Empty if the user has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The user's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Additional attributes from the authenticator.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub extra: BTreeMap<String, Vec<String>>,
}

/// The attributes for which a request was authorized. Fields that do not apply are empty.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// The RBAC verb, or the HTTP method in lower case.
    pub verb: String,
    /// The API group.
    pub group: String,
    /// The plural resource name; empty for other paths.
    pub resource: String,
    /// The subresource.
    pub subresource: String,
    /// The namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl Target {
    pub(crate) fn is_resource(&self) -> bool {
        !self.resource.is_empty()
    }

    pub(crate) fn is_long_running(&self) -> bool {
        self.verb == "watch"
            || ["attach", "exec", "log", "portforward", "proxy"].contains(&&*self.subresource)
    }

    pub(crate) fn object_ref(&self, path: &str) -> Value {
        let mut segments = path.split('/').skip(1);
        let version = match segments.next() {
            Some("apis") => segments.nth(1),
            _ => segments.next(),
        };
        let fields = [
            ("resource", &*self.resource),
            ("namespace", &*self.namespace),
            ("name", &*self.name),
            ("apiGroup", &*self.group),
            ("apiVersion", version.unwrap_or_default()),
            ("subresource", &*self.subresource),
        ];
        let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
        Value::Object(present.map(|(key, value)| (key.to_owned(), value.into())).collect())
    }
}

/// A JSON, YAML or protobuf body as an object, or as the array of a JSON patch.
pub(crate) fn decode(body: &[u8], omit_managed_fields: bool) -> Option<Value> {
    let mut value: Value = match serde_json::from_slice(body) {
        Ok(value) => value,
        Err(_) if body.starts_with(b"k8s\0") => {
            serde_json::from_slice(&protobuf_to_json(body).ok()?.json).ok()?
        }
        Err(_) => serde_json::from_slice(&yaml_to_json(body).ok()?).ok()?,
    };
    if omit_managed_fields {
        remove_managed_fields(&mut value);
        let items = value.get_mut("items").and_then(Value::as_array_mut);
        items.into_iter().flatten().for_each(remove_managed_fields);
    }
    (value.is_object() || value.is_array()).then_some(value)
}

fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
}

/// The status code, and for a failure the reason from its `Status` body.
pub(crate) fn response_status(code: u16, body: Option<&[u8]>) -> Value {
    let mut status = json!({"metadata": {}, "code": code});
    let failure =
        body.filter(|_| code >= 400).and_then(|body| serde_json::from_slice::<Map<_, _>>(body).ok());
    for (key, value) in failure.into_iter().flatten() {
        if ["status", "reason", "message"].contains(&&*key) {
            status[key] = value;
        }
    }
    status
}
