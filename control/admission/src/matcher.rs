//! Decides whether a webhook, a policy or a binding applies to a request, by its rules and selectors.

use std::sync::Arc;

use isopod_spec::registry;
use isopod_spec::resource::{Kind, visit_labels};
use isopod_spec::selector::Selector;
use isopod_storage::objects::chain::{Attributes, Review};
use k8s_openapi::api::admissionregistration::v1::{MatchResources, NamedRuleWithOperations};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

const CONFIGURATION_GROUP: &str = "admissionregistration.k8s.io";

/// The type of object that a [`Matcher`] belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// Never matches webhook configurations, policies or bindings, so that an administrator can always remove them.
    Webhook,
    /// Never matches policies or bindings.
    Policy,
    /// Without rules, it matches whatever its policy does.
    Binding,
}

pub(crate) struct Matcher {
    owner: Owner,
    rules: Vec<NamedRuleWithOperations>,
    excluded: Vec<NamedRuleWithOperations>,
    equivalent: bool,
    namespaces: Selector,
    objects: Selector,
}

/// The version in which a request matched.
pub(crate) enum Match {
    /// The request's own version.
    Exact,
    /// Another version or group of the same resource, to which the objects are converted.
    Equivalent(Arc<Kind>),
}

impl Matcher {
    pub(crate) fn new(owner: Owner, resources: MatchResources) -> Matcher {
        let selector = |given: Option<LabelSelector>| Selector::of(Some(&given.unwrap_or_default()));
        Matcher {
            owner,
            rules: resources.resource_rules.unwrap_or_default(),
            excluded: resources.exclude_resource_rules.unwrap_or_default(),
            equivalent: resources.match_policy.as_deref() != Some("Exact"),
            namespaces: selector(resources.namespace_selector),
            objects: selector(resources.object_selector),
        }
    }

    /// False if [`Matcher::matches`] cannot succeed, whatever the objects and their names.
    pub(crate) fn may_match(&self, attributes: &Attributes<'_>) -> bool {
        let kind = attributes.kind;
        if kind.group == CONFIGURATION_GROUP
            && (self.owner == Owner::Webhook || !kind.kind.contains("Webhook"))
        {
            return false;
        }
        // Events are the one resource that two groups serve.
        let in_group =
            |rule: &NamedRuleWithOperations| lists(&rule.api_groups, &kind.group) || kind.plural == "events";
        self.matches_any_resource()
            || self.rules.iter().any(|rule| covers(rule, attributes) && in_group(rule))
    }

    pub(crate) fn matches(&self, review: &Review<'_>) -> Option<Match> {
        if !self.may_match(&review.attributes) || self.find(&self.excluded, review).is_some() {
            return None;
        }
        let found = if self.matches_any_resource() { Match::Exact } else { self.find(&self.rules, review)? };
        (self.selects_namespace(review) && self.selects_object(review)).then_some(found)
    }

    fn matches_any_resource(&self) -> bool {
        self.owner == Owner::Binding && self.rules.is_empty()
    }

    fn find(&self, rules: &[NamedRuleWithOperations], review: &Review<'_>) -> Option<Match> {
        let attributes = &review.attributes;
        let is_named = |rule: &NamedRuleWithOperations| {
            rule.resource_names
                .as_ref()
                .is_none_or(|names| names.is_empty() || names.iter().any(|name| name == attributes.name))
        };
        let rules: Vec<_> = rules.iter().filter(|rule| covers(rule, attributes) && is_named(rule)).collect();
        let names = |rule: &NamedRuleWithOperations, kind: &Kind| {
            lists(&rule.api_groups, &kind.group) && lists(&rule.api_versions, &kind.version)
        };
        if rules.iter().any(|rule| names(rule, attributes.kind)) {
            return Some(Match::Exact);
        }
        if rules.is_empty() || !self.equivalent {
            return None;
        }
        let kinds = review.objects.kinds();
        let equivalent = |rule: &NamedRuleWithOperations| {
            kinds.iter().find(|kind| kind.root() == attributes.kind.root() && names(rule, kind)).cloned()
        };
        rules.into_iter().find_map(equivalent).map(Match::Equivalent)
    }

    /// Cluster-scoped objects always match, except namespaces, which are matched by their own labels.
    fn selects_namespace(&self, review: &Review<'_>) -> bool {
        let (namespaces, attributes) = (registry::kind_of::<Namespace>(), &review.attributes);
        if self.namespaces.is_everything() {
            return true;
        }
        if attributes.kind.root() == namespaces.root() {
            let is_written = attributes.subresource.is_empty() && !review.object.is_null();
            return selects(&self.namespaces, if is_written { &review.object } else { &review.old });
        }
        let mut labels = Vec::new();
        if let Some(entry) = review.snapshot.get(&namespaces.key("", attributes.namespace)) {
            visit_labels(&entry.value, |name, value| labels.push((name, value)));
        }
        let value_of = |key: &str| labels.iter().find(|(name, _)| *name == key).map(|(_, value)| *value);
        !attributes.kind.namespaced() || self.namespaces.matches_by(value_of)
    }

    fn selects_object(&self, review: &Review<'_>) -> bool {
        self.objects.is_everything()
            || selects(&self.objects, &review.object)
            || selects(&self.objects, &review.old)
    }
}

/// An object without metadata, such as the options of `exec`, is never selected.
fn selects(selector: &Selector, object: &Value) -> bool {
    object.get("metadata").is_some_and(|metadata| selector.matches_by(|key| metadata["labels"][key].as_str()))
}

fn lists(words: &Option<Vec<String>>, wanted: &str) -> bool {
    words.iter().flatten().any(|word| word == "*" || word == wanted)
}

/// Whether a rule has the request's operation, resource, subresource and scope.
fn covers(rule: &NamedRuleWithOperations, attributes: &Attributes<'_>) -> bool {
    let names_resource = |pattern: &String| {
        let (resource, subresource) = pattern.split_once('/').unwrap_or((pattern.as_str(), ""));
        (resource == "*" || resource == attributes.kind.plural)
            && (subresource == "*" || subresource == attributes.subresource)
    };
    let other_scope = if attributes.kind.namespaced() { "Cluster" } else { "Namespaced" };
    lists(&rule.operations, attributes.operation.as_str())
        && rule.resources.iter().flatten().any(names_resource)
        && rule.scope.as_deref() != Some(other_scope)
}
