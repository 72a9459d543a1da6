//! Converts an extension server's `APIResourceList` to the entries of aggregated discovery (`apidiscovery.k8s.io/v2`).

use serde_json::{Value, json};

/// The resources that an extension server serves in one group and version.
#[derive(Debug)]
pub struct Discovered {
    /// The API group.
    pub group: String,
    /// The version.
    pub version: String,
    /// The entries of aggregated discovery; `None` if the server is unavailable.
    pub resources: Option<Vec<Value>>,
    /// Whether the server has an OpenAPI v3 document for it.
    pub has_openapi: bool,
}

impl Discovered {
    pub(crate) fn convert(&self, list: &Value) -> Vec<Value> {
        let mut listed: Vec<&Value> = list["resources"].as_array().into_iter().flatten().collect();
        // A resource sorts before its subresources.
        listed.sort_by(|one, other| one["name"].as_str().cmp(&other["name"].as_str()));
        let mut resources: Vec<Value> = Vec::new();
        for entry in listed {
            let Some(name) = entry["name"].as_str() else { continue };
            let text = |field: &str, default: &str| {
                entry[field].as_str().filter(|text| !text.is_empty()).unwrap_or(default).to_owned()
            };
            let words = |field: &str| -> Vec<&str> {
                entry[field].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
            };
            let kind = json!({"group": text("group", &self.group), "version": text("version", &self.version), "kind": text("kind", "")});
            let scope = if entry["namespaced"] == true { "Namespaced" } else { "Cluster" };
            let Some((parent, subresource)) = name.split_once('/') else {
                resources.push(json!({
                    "resource": name, "responseKind": kind, "scope": scope, "singularResource": text("singularName", ""),
                    "verbs": words("verbs"), "shortNames": words("shortNames"), "categories": words("categories"),
                }));
                continue;
            };
            let position = resources.iter().rposition(|resource| resource["resource"] == parent).unwrap_or_else(|| {
                // Metrics adapters list subresources without their parents.
                let nothing = json!({"group": "", "version": "", "kind": ""});
                resources.push(json!({"resource": parent, "responseKind": nothing, "scope": scope, "singularResource": "", "verbs": []}));
                resources.len() - 1
            });
            let subresource =
                json!({"subresource": subresource, "responseKind": kind, "verbs": words("verbs")});
            match &mut resources[position]["subresources"] {
                Value::Array(known) => known.push(subresource),
                none => *none = json!([subresource]),
            }
        }
        resources
    }
}
