//! Descriptions of Kubernetes' types and fields, for the OpenAPI documents and `kubectl explain`.

use std::collections::HashMap;

use serde_json::Value;

use crate::managed::level::member;
use crate::metrics;

/// One line per type: its name, and a JSON object from field to text. The type's own text has the field `""`.
static TEXTS: &str = include_str!("descriptions.txt");

/// A kind, to describe what all kinds have.
const ANY_KIND: &str = "io.k8s.api.core.v1.ConfigMap";

/// Lists are one type of k8s-openapi, which says nothing of them.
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

/// The texts, as they are written: most are looked up once in a document's life, if ever.
pub(super) struct Descriptions(HashMap<&'static str, &'static str>);

impl Descriptions {
    /// Finds the texts. Meant to live as long as a document is made.
    pub(super) fn read() -> Descriptions {
        let lines = TEXTS.lines().filter(|line| !line.starts_with('#'));
        Descriptions(lines.filter_map(|line| line.split_once(' ')).collect())
    }

    /// What is said about a field of a type, or with an empty name about the type.
    pub(super) fn of(&self, message: &str, field: &str) -> Option<Value> {
        let find = |message: &str| serde_json::from_str(member(self.0.get(message)?, field)?).ok();
        find(message).or_else(|| match field {
            "apiVersion" | "kind" => find(ANY_KIND),
            _ => of_list(message, field).or_else(|| metrics::described(message, field).map(Value::from)),
        })
    }
}
