//! Descriptions of Kubernetes' types and fields, for the OpenAPI documents and `kubectl explain`.

use std::collections::HashMap;

use serde_json::Value;

use crate::managed::level::member;
use crate::metrics;

/// One line per type: its name, and a JSON object from field to text. The type's own text has the field `""`.
static TEXTS: &str = include_str!("descriptions.txt");

/// An arbitrary kind, for the descriptions of fields that all kinds have.
const ANY_KIND: &str = "io.k8s.api.core.v1.ConfigMap";

/// Describes list types, for which k8s-openapi has one generic type and no descriptions.
fn of_list(message: &str, field: &str) -> Option<Value> {
    let kind = message.rsplit('.').next()?.strip_suffix("List")?;
    let text = match field {
        "" => format!("{kind}List is a list of {kind} objects."),
        "items" => "The objects of the list.".to_owned(),
        "metadata" => "List metadata: the resource version and the continue token.".to_owned(),
        _ => return None,
    };
    Some(text.into())
}

/// The descriptions as unparsed JSON: most are looked up at most once per document.
pub(super) struct Descriptions(HashMap<&'static str, &'static str>);

impl Descriptions {
    /// Indexes the descriptions. Meant to live only while a document is built.
    pub(super) fn read() -> Descriptions {
        let lines = TEXTS.lines().filter(|line| !line.starts_with('#'));
        Descriptions(lines.filter_map(|line| line.split_once(' ')).collect())
    }

    /// The description of a type's field or, if `field` is empty, of the type.
    pub(super) fn of(&self, message: &str, field: &str) -> Option<Value> {
        let find = |message: &str| serde_json::from_str(member(self.0.get(message)?, field)?).ok();
        find(message).or_else(|| match field {
            "apiVersion" | "kind" => find(ANY_KIND),
            _ => of_list(message, field).or_else(|| metrics::described(message, field).map(Value::from)),
        })
    }
}
