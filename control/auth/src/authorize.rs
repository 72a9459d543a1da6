//! The authorization decision: a pure function of the identity, the request's attributes and the index of roles and
//! pods.
//!
//! `system:masters` may do everything, a node may do what its agent needs for its own pods, and others what RBAC
//! grants. Health and version are public, even before roles exist.

pub use crate::attributes::{Attributes, ResourceAttributes};
use crate::identity::{Identity, MASTERS};
use crate::node::{self, Pods};
use crate::rbac::Policy;

/// An authorization decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Allow the request.
    Allow,
    /// Deny the request, with the message that follows `… is forbidden: `.
    Deny(String),
}

/// Paths that anybody may read.
const PUBLIC: &[&str] = &["/healthz", "/livez", "/readyz", "/version"];

/// The reason why the request is allowed; `None` if it is denied.
pub(crate) fn grant(
    policy: &Policy,
    pods: &Pods,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Option<String> {
    if identity.is_in(MASTERS) {
        return Some(format!("{MASTERS} may do everything"));
    }
    if is_public(attributes) {
        return Some("allowed for everyone".to_owned());
    }
    if let Some(node) = identity.node()
        && node::may(pods, node, attributes)
    {
        return Some("allowed by the node authorizer".to_owned());
    }
    policy.grant(identity, attributes).map(|grant| grant.to_string())
}

/// Like [`grant`], without the reason for an allow. Denials use Kubernetes' wording: `User "u" cannot list resource
/// "pods" in API group "" in the namespace "n"`.
pub(crate) fn authorize(
    policy: &Policy,
    pods: &Pods,
    identity: &Identity,
    attributes: &Attributes<'_>,
) -> Decision {
    let allowed = identity.is_in(MASTERS)
        || is_public(attributes)
        || identity.node().is_some_and(|node| node::may(pods, node, attributes))
        || policy.grant(identity, attributes).is_some();
    if allowed { Decision::Allow } else { Decision::Deny(denial(policy, identity, attributes)) }
}

fn is_public(attributes: &Attributes<'_>) -> bool {
    let Attributes::Path { verb: "get" | "head", path } = attributes else { return false };
    PUBLIC
        .iter()
        .any(|own| path.strip_prefix(own).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
}

fn denial(policy: &Policy, identity: &Identity, attributes: &Attributes<'_>) -> String {
    let user = &identity.user;
    let (mut text, namespace) = match *attributes {
        Attributes::Path { verb, path } => (format!("User \"{user}\" cannot {verb} path \"{path}\""), ""),
        Attributes::Resource(ResourceAttributes {
            verb, group, resource, subresource, namespace, ..
        }) => {
            let slash = if subresource.is_empty() { "" } else { "/" };
            let scope = if namespace.is_empty() {
                "at the cluster scope".to_owned()
            } else {
                format!("in the namespace \"{namespace}\"")
            };
            let what = format!("\"{resource}{slash}{subresource}\" in API group \"{group}\" {scope}");
            (format!("User \"{user}\" cannot {verb} resource {what}"), namespace)
        }
    };
    let missing = policy.missing_roles(identity, namespace);
    if !missing.is_empty() {
        text.push_str(": RBAC: ");
        text.push_str(&missing.join(", "));
    }
    text
}

#[cfg(test)]
mod matrix;
#[cfg(test)]
mod tests;
