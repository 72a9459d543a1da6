//! Label and field selection for lists and watches.
//!
//! Labels are read from the metadata only. A name or namespace narrows the key range. String fields are looked up in
//! the stored JSON; other fields need the decoded object.

use std::sync::Arc;

use isopod_raft_store::{Entry, KeyRange};
use isopod_spec::resource::{self, Kind, Object};
use isopod_spec::selector::{FieldSelector, Selector};
use isopod_spec::status::Status;
use isopod_storage::stored::{NODE_NAME, label_term, node_term};

use super::query::Query;

/// Longer selectors are rejected without parsing.
const SELECTOR_BYTES_MAX: usize = 64 << 10;

/// The selectors of a request.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    labels: Selector,
    fields: FieldSelector,
    /// The index term of the node, if this selects the pods of one.
    node: Option<u64>,
}

impl Selection {
    /// Parses the selectors; 400 if they are malformed or name a field that the kind does not support.
    pub(crate) fn parse(kind: &Kind, query: &Query) -> Result<Selection, Status> {
        let text = |name: &str| match query.get(name).unwrap_or_default() {
            text if text.len() > SELECTOR_BYTES_MAX => {
                Err(Status::bad_request(format!("the {name} is too long")))
            }
            text => Ok(text),
        };
        let labels = Selector::parse(text("labelSelector")?)?;
        let fields = FieldSelector::parse(text("fieldSelector")?, kind)?;
        let is_pod = kind.group.is_empty() && kind.kind == "Pod";
        let node = fields.exact(NODE_NAME).filter(|node| is_pod && !node.is_empty()).map(node_term);
        Ok(Selection { labels, fields, node })
    }

    /// Whether all objects are selected.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// A key range that contains all selected objects.
    pub(crate) fn range(&self, kind: &Arc<Kind>, namespace: Option<&str>) -> KeyRange {
        let namespace = namespace.or_else(|| self.fields.exact("metadata.namespace"));
        match (self.fields.exact("metadata.name"), namespace) {
            (Some(name), Some(namespace)) => KeyRange::key(kind.key(namespace, name)),
            (Some(name), None) if !kind.namespaced() => KeyRange::key(kind.key("", name)),
            _ => KeyRange::prefix(kind.prefix(namespace)),
        }
    }

    /// An index term that all selected objects have, if any.
    pub(crate) fn term(&self) -> Option<u64> {
        self.node.or_else(|| self.labels.sole_values().next().map(|(name, value)| label_term(name, value)))
    }

    /// Whether this object is selected.
    pub(crate) fn selects(&self, object: &dyn Object) -> bool {
        self.labels.matches(object.meta().labels.as_ref()) && self.fields.matches(object)
    }

    /// Whether this object is selected; `decode` is called only if the stored JSON is not enough to decide.
    pub(crate) fn matches<O: AsRef<dyn Object>>(
        &self,
        entry: &Entry,
        decode: impl FnOnce() -> Result<O, Status>,
    ) -> Result<bool, Status> {
        if !self.labels.is_everything() {
            let mut labels = Vec::new();
            resource::visit_labels(&entry.value, |name, value| labels.push((name, value)));
            // Labels are stored sorted by key.
            let value_of =
                |key: &str| Some(labels[labels.binary_search_by_key(&key, |(name, _)| name).ok()?].1);
            if !self.labels.matches_by(value_of) {
                return Ok(false);
            }
        }
        match self.fields.matches_stored(&entry.value) {
            Some(is_selected) => Ok(is_selected),
            None => Ok(self.fields.matches(decode()?.as_ref())),
        }
    }
}
