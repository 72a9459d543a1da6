//! Evaluates a Job's pod failure policy. The first matching rule wins.

use isopod_spec::helpers;
use k8s_openapi::api::batch::v1::{
    PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

/// How a pod failure is handled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It counts against the back-off limit.
    Counts,
    /// It is not counted, and the pod is replaced.
    Ignored,
    /// The pod's index fails and is not retried.
    FailsIndex,
    /// The Job fails with this message.
    FailsJob(String),
}

/// Evaluates the policy for a failed pod.
pub(super) fn judge(policy: Option<&PodFailurePolicy>, pod: &Pod) -> Verdict {
    let rules = policy.map(|policy| policy.rules.as_slice()).unwrap_or_default();
    for (index, rule) in rules.iter().enumerate() {
        let Some(what) = fits(rule, pod) else { continue };
        return match rule.action.as_str() {
            "Ignore" => Verdict::Ignored,
            "FailIndex" => Verdict::FailsIndex,
            "FailJob" => Verdict::FailsJob(format!("{what} matching FailJob rule at index {index}")),
            _ => Verdict::Counts,
        };
    }
    Verdict::Counts
}

/// A description of the match, if the rule matches the pod.
fn fits(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let (namespace, name) = (helpers::namespace(&pod.metadata), helpers::name(&pod.metadata));
    if let Some(codes) = &rule.on_exit_codes {
        let (container, code) = exit_code(codes, pod)?;
        return Some(format!(
            "Container {container} for pod {namespace}/{name} failed with exit code {code}"
        ));
    }
    let pattern = rule.on_pod_conditions.iter().flatten().find(|pattern| {
        let status = pattern.status.as_deref().unwrap_or("True");
        helpers::pod_condition(pod, &pattern.type_).is_some_and(|condition| condition.status == status)
    });
    pattern.map(|pattern| format!("Pod {namespace}/{name} has condition {}", pattern.type_))
}

/// The first container whose exit code matches the rule, and that code.
fn exit_code<'a>(codes: &PodFailurePolicyOnExitCodesRequirement, pod: &'a Pod) -> Option<(&'a str, i32)> {
    let status = pod.status.as_ref()?;
    let all =
        status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten());
    let named = all.filter(|own| codes.container_name.as_ref().is_none_or(|name| own.name == *name));
    let mut failed = named.filter_map(|own| failure(own).map(|code| (own, code)));
    let (container, code) =
        failed.find(|(_, code)| codes.values.contains(code) == (codes.operator == "In"))?;
    Some((container.name.as_str(), code))
}

fn failure(container: &ContainerStatus) -> Option<i32> {
    let ended = container.state.as_ref()?.terminated.as_ref()?;
    Some(ended.exit_code).filter(|code| *code != 0)
}
