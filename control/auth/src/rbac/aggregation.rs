//! ClusterRole aggregation: a role with an aggregation rule has the rules of all roles that its selectors match.

use isopod_spec::selector::Selector;
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};

/// The rules of the parts, each once, in the order of the selectors and then of the parts' names; `None` when the
/// role is not made of others.
pub fn rules(role: &ClusterRole, all: &[&ClusterRole]) -> Option<Vec<PolicyRule>> {
    let aggregation = role.aggregation_rule.as_ref()?;
    let mut rules: Vec<PolicyRule> = Vec::new();
    for selector in aggregation.cluster_role_selectors.iter().flatten() {
        let selector = Selector::of(Some(selector));
        let parts = all.iter().filter(|part| {
            part.metadata.name != role.metadata.name && selector.matches(part.metadata.labels.as_ref())
        });
        for rule in parts.flat_map(|part| part.rules.iter().flatten()) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    Some(rules)
}
