//! Escalation prevention: callers may grant only permissions that they hold.
//!
//! As in Kubernetes' `pkg/registry/rbac/validation`, granted rules are split into single permissions, each of which
//! must be covered by a rule of the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use k8s_openapi::api::rbac::v1::PolicyRule;

use super::Policy;
use super::rules::{self, On};
use crate::identity::Identity;

/// Maximum number of single permissions that one write may be split into.
const PERMISSIONS_MAX: usize = 50_000;
/// A denial stops listing missing permissions at this size.
const DENIAL_BYTES: usize = 16 << 10;

/// One verb on one target. Borrows its strings from the rule, since a rule expands to many permissions and strings may
/// be long.
type Permission<'a> = (&'a str, On<'a>);

/// All permissions. Required to create a ClusterRole with an aggregation rule, to which others can add rules.
pub fn full_authority() -> Vec<PolicyRule> {
    let all = || vec!["*".to_owned()];
    vec![
        PolicyRule { verbs: all(), api_groups: Some(all()), resources: Some(all()), ..PolicyRule::default() },
        PolicyRule { verbs: all(), non_resource_urls: Some(all()), ..PolicyRule::default() },
    ]
}

/// `Err` is the reason for a Forbidden response.
pub(crate) fn may_hand_on(
    policy: &Policy,
    identity: &Identity,
    namespace: &str,
    wanted: &[PolicyRule],
) -> Result<(), String> {
    let mut missing = split_rules(wanted).ok_or_else(|| {
        format!("its rules expand to more than {PERMISSIONS_MAX} permissions, too many to check; use fewer entries or a *")
    })?;
    policy.visit_rules(identity, namespace, |own| {
        missing.retain(|(verb, on)| !rules::covers(own, verb, *on));
        if missing.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    match missing.is_empty() {
        true => Ok(()),
        false => Err(denial(identity, &missing)),
    }
}

/// The `wanted` rules that `own` does not cover: those to add to a role so that it allows them all.
pub fn uncovered(own: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<PolicyRule> {
    let lacks = |rule: &&PolicyRule| {
        let mut single = split_rules(std::slice::from_ref(rule)).unwrap_or_default();
        single.retain(|(verb, on)| !own.iter().any(|own| rules::covers(own, verb, *on)));
        !single.is_empty()
    };
    wanted.iter().filter(lacks).cloned().collect()
}

/// Splits rules into single permissions; `None` if there are too many.
fn split_rules(rules: &[PolicyRule]) -> Option<Vec<Permission<'_>>> {
    fn words(list: Option<&Vec<String>>) -> BTreeSet<&str> {
        list.into_iter().flatten().map(String::as_str).collect()
    }
    let mut small = Vec::new();
    for rule in rules {
        let (verbs, urls) = (words(Some(&rule.verbs)), words(rule.non_resource_urls.as_ref()));
        let (groups, resources) = (words(rule.api_groups.as_ref()), words(rule.resources.as_ref()));
        let mut names: Vec<_> = words(rule.resource_names.as_ref()).into_iter().map(Some).collect();
        if names.is_empty() {
            names.push(None);
        }
        let things = groups.len().checked_mul(resources.len())?.checked_mul(names.len())?;
        let count = things.checked_add(urls.len())?.checked_mul(verbs.len())?;
        if small.len().checked_add(count)? > PERMISSIONS_MAX {
            return None;
        }
        // Groups without resources grant nothing, however many there are.
        let groups = if things == 0 { BTreeSet::new() } else { groups };
        for verb in verbs {
            small.extend(urls.iter().map(|url| (verb, On::Url(url))));
            for (group, resource) in
                groups.iter().flat_map(|group| resources.iter().map(|own| (*group, *own)))
            {
                small.extend(names.iter().map(|&name| (verb, On::Resource { group, resource, name })));
            }
        }
    }
    Some(small)
}

/// Upstream's denial message. Missing permissions that differ only in the verb are merged.
fn denial(identity: &Identity, missing: &[Permission<'_>]) -> String {
    let mut together: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    let mut bytes = 0;
    for (verb, on) in missing {
        let parts = match on {
            On::Url(url) => format!("NonResourceURLs:[{url:?}]"),
            On::Resource { group, resource, name } => {
                let name = name.map(|name| format!(", ResourceNames:[{name:?}]")).unwrap_or_default();
                format!("APIGroups:[{group:?}], Resources:[{resource:?}]{name}")
            }
        };
        bytes += parts.len() + verb.len();
        together.entry(parts).or_default().insert(verb);
        if bytes > DENIAL_BYTES {
            break;
        }
    }
    let lines = together.iter().map(|(parts, verbs)| {
        let verbs: Vec<String> = verbs.iter().map(|verb| format!("{verb:?}")).collect();
        format!("{{{parts}, Verbs:[{}]}}", verbs.join(" "))
    });
    let groups: Vec<String> = identity.groups.iter().map(|group| format!("{group:?}")).collect();
    format!(
        "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
        identity.user,
        groups.join(" "),
        lines.collect::<Vec<_>>().join("\n")
    )
}

#[cfg(test)]
mod tests;
