//! The audit policy of Kubernetes: the first matching rule sets a request's level.

use isopod_spec::decode::yaml::yaml_to_json;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::event::{Target, User};

/// Applies without a policy file.
pub(crate) const DEFAULT: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  nonResourceURLs: ['/healthz*', '/livez*', '/readyz*', /version]
- level: None
  userGroups: ['system:nodes']
  resources:
  - {group: coordination.k8s.io, resources: [leases]}
  - {group: isopod.dev, resources: [keyvaluestores, nodes/authority]}
- level: Metadata
";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Level {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Policy {
    api_version: String,
    kind: String,
    #[serde(rename = "metadata")]
    _metadata: Value,
    rules: Vec<Rule>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The recording settings that the policy selects for one request.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub(crate) level: Level,
    pub(crate) omit_stages: Vec<Stage>,
    pub(crate) omit_managed_fields: bool,
}

impl Policy {
    /// Parses and validates YAML or JSON. Unknown fields are errors, since a misspelt one would widen its rule.
    pub(crate) fn parse(text: &[u8]) -> Result<Policy, String> {
        let json = yaml_to_json(text).map_err(|error| error.detail())?;
        let tree: Value = serde_json::from_slice(&json).map_err(|error| error.to_string())?;
        let policy: Policy = serde_json::from_value(tree).map_err(|error| error.to_string())?;
        if (&*policy.api_version, &*policy.kind) != ("audit.k8s.io/v1", "Policy") {
            return Err("expected apiVersion audit.k8s.io/v1 and kind Policy".to_owned());
        }
        if policy.rules.is_empty() {
            return Err("it has no rules".to_owned());
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.validate().map_err(|reason| format!("rules[{index}]: {reason}"))?;
        }
        Ok(policy)
    }

    pub(crate) fn select(&self, user: &User, target: &Target, path: &str) -> Selection {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(user, target, path)) else {
            return Selection::default();
        };
        Selection {
            level: rule.level.unwrap_or_default(),
            omit_stages: [&self.omit_stages[..], &rule.omit_stages[..]].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

impl Rule {
    fn selects_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn validate(&self) -> Result<(), &'static str> {
        let is_url =
            |url: &String| url == "*" || url.starts_with('/') && !url.trim_end_matches('*').contains('*');
        if self.level.is_none() {
            Err("level is required")
        } else if self.selects_resources() && !self.non_resource_urls.is_empty() {
            Err("rules cannot apply to both regular resources and non-resource URLs")
        } else if !self.non_resource_urls.iter().all(is_url) {
            Err("a non-resource URL must begin with '/', and '*' must be its last character")
        } else if self.resources.iter().any(|own| own.resources.is_empty() && !own.resource_names.is_empty())
        {
            Err("using resourceNames requires at least one resource")
        } else {
            Ok(())
        }
    }

    fn matches(&self, user: &User, target: &Target, path: &str) -> bool {
        let in_group =
            self.user_groups.is_empty() || user.groups.iter().any(|own| self.user_groups.contains(own));
        if !(in_group && admits(&self.users, &user.username) && admits(&self.verbs, &target.verb)) {
            return false;
        }
        if self.selects_resources() {
            return target.is_resource()
                && admits(&self.namespaces, &target.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|own| own.matches(target)));
        }
        let covers =
            |url: &String| url == path || url.ends_with('*') && path.starts_with(url.trim_end_matches('*'));
        self.non_resource_urls.is_empty()
            || !target.is_resource() && self.non_resource_urls.iter().any(covers)
    }
}

impl GroupResources {
    fn matches(&self, target: &Target) -> bool {
        let covers = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || *pattern == target.resource && target.subresource.is_empty(),
            Some((resource, "*")) => resource == target.resource,
            Some((resource, subresource)) => {
                (resource == "*" || resource == target.resource) && subresource == target.subresource
            }
        };
        (self.group == target.group || self.group == "*")
            && admits(&self.resource_names, &target.name)
            && (self.resources.is_empty() || self.resources.iter().any(covers))
    }
}

/// An empty list matches everything.
fn admits(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|own| own == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(rule: &str) -> Result<Policy, String> {
        Policy::parse(format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rule}]}}").as_bytes())
    }

    #[test]
    fn rules_match_as_in_kubernetes() {
        let user = User { username: "jane".into(), groups: vec!["dev".into()], ..User::default() };
        let path = Target { verb: "get".into(), ..Target::default() };
        let pod = Target { resource: "pods".into(), namespace: "a".into(), name: "p".into(), ..path.clone() };
        let log = Target { subresource: "log".into(), ..pod.clone() };
        for (fields, expected) in [
            ("users: [jane], verbs: [get]", [true, true, true]),
            ("users: [joe]", [false, false, false]),
            ("userGroups: [ops]", [false, false, false]),
            ("verbs: [list]", [false, false, false]),
            ("userGroups: [dev], namespaces: [a]", [true, true, false]),
            ("namespaces: ['']", [false, false, false]),
            ("resources: [{group: ''}]", [true, true, false]),
            ("resources: [{group: apps}]", [false, false, false]),
            ("resources: [{resources: [pods]}]", [true, false, false]),
            ("resources: [{resources: ['*/log']}]", [false, true, false]),
            ("resources: [{resources: ['pods/*']}]", [true, true, false]),
            ("resources: [{resources: ['*'], resourceNames: [q]}]", [false, false, false]),
            ("nonResourceURLs: ['/heal*']", [false, false, true]),
            ("nonResourceURLs: [/heal]", [false, false, false]),
        ] {
            let policy = policy(&format!("{{level: Request, {fields}}}")).unwrap();
            let selected = |target| policy.select(&user, target, "/healthz").level == Level::Request;
            assert_eq!([&pod, &log, &path].map(selected), expected, "{fields}");
        }
    }

    #[test]
    fn an_invalid_policy_is_explained() {
        Policy::parse(DEFAULT.as_bytes()).unwrap();
        for (rule, expected) in [
            ("", "no rules"),
            ("{users: [a]}", "rules[0]: level is required"),
            ("{level: All}", "unknown variant `All`"),
            ("{level: None, user: [a]}", "unknown field `user`"),
            ("{level: None, namespaces: [a], nonResourceURLs: [/a]}", "both"),
            ("{level: None, nonResourceURLs: ['/*/a']}", "last character"),
        ] {
            let error = policy(rule).unwrap_err();
            assert!(error.contains(expected), "{rule}: {error}");
        }
    }
}
