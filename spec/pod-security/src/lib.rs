//! The Pod Security Standards with Kubernetes' messages, and the limits that they put on egress.
//!
//! A namespace's labels select a [`Standard`] for each of the [`Modes`]. [`check`] lists what a pod violates. A namespace
//! whose enforced level is `baseline` or higher is *confined*: see [`egress`].

mod baseline;
pub mod egress;
mod modes;
mod pod;
mod restricted;
#[cfg(test)]
mod tests;

pub use self::modes::{
    DEFAULTS_ANNOTATION, LABEL_PREFIX, Level, Modes, SYSTEM_NAMESPACE, Standard, validate_labels,
};
pub use self::pod::{PodView, Violation};

/// Lists the violations of `standard` by `pod`, in Kubernetes' order, followed by Isopod's own checks.
///
/// `is_node` says whether a host name or address belongs to a Node.
pub fn check(standard: Standard, pod: &PodView<'_>, is_node: &dyn Fn(&str) -> bool) -> Vec<Violation> {
    if standard.level == Level::Privileged {
        return Vec::new();
    }
    let mut violations = check_upstream(standard, pod);
    // Pinning an older version must not let a probe reach the node.
    if !standard.since(baseline::PROBE_HOSTS_SINCE) {
        violations.extend(baseline::probe_hosts(pod));
    }
    violations.extend(egress::node_grants(pod.metadata, is_node));
    violations
}

fn check_upstream(standard: Standard, pod: &PodView<'_>) -> Vec<Violation> {
    let mut violations = baseline::check(standard, pod);
    if standard.level == Level::Restricted {
        violations.extend(restricted::check(standard, pod));
    }
    violations
}

/// The violations with their details, as in an error or a warning.
pub fn details(violations: &[Violation]) -> String {
    let all: Vec<_> = violations.iter().map(|one| format!("{} ({})", one.reason, one.detail)).collect();
    all.join(", ")
}

/// The violations without details, as in the warning about a namespace's existing pods.
pub fn reasons(violations: &[Violation]) -> String {
    violations.iter().map(|one| one.reason).collect::<Vec<_>>().join(", ")
}
