//! Tests of pod failure policies.

use super::*;

/// A rule of a failure policy, about an exit code.
pub(super) fn on_code(action: &str, code: i32) -> PodFailurePolicyRule {
    PodFailurePolicyRule {
        action: action.into(),
        on_exit_codes: Some(PodFailurePolicyOnExitCodesRequirement {
            operator: "In".into(),
            values: vec![code],
            container_name: None,
        }),
        on_pod_conditions: None,
    }
}

#[test]
fn a_failure_policy_ignores_failures_or_ends_the_job() {
    let mut world = job(|spec| {
        let rules = vec![on_code("Ignore", 3), on_code("FailJob", 42)];
        spec.pod_failure_policy = Some(PodFailurePolicy { rules });
        spec.backoff_limit = Some(0);
    });
    world.settle();
    world.end(3);
    world.settle();
    world.now += 10;
    world.settle();
    assert_eq!((world.active(), world.counts()), (1, (1, 0, 0)));
    world.end(42);
    world.settle();
    assert_eq!(world.conditions(), ["FailureTarget PodFailurePolicy", "Failed PodFailurePolicy"]);
    let message = world.status().conditions.unwrap()[1].message.clone().unwrap();
    assert_eq!(message, "Container c for pod /p2 failed with exit code 42 matching FailJob rule at index 1");
}

#[test]
fn a_failure_policy_gives_up_a_number_at_its_first_failure() {
    let mut world = job(|spec| {
        (spec.completions, spec.parallelism, spec.backoff_limit) = (Some(2), Some(2), Some(i32::MAX));
        (spec.completion_mode, spec.backoff_limit_per_index) = (Some("Indexed".into()), Some(5));
        spec.pod_failure_policy = Some(PodFailurePolicy { rules: vec![on_code("FailIndex", 42)] });
    });
    world.settle();
    world.end(42);
    world.settle();
    world.now += 600;
    world.settle();
    assert_eq!((world.created, world.status().failed_indexes.as_deref()), (2, Some("0")));
    world.end(1);
    world.settle();
    world.now += 600;
    world.settle();
    assert_eq!((world.created, world.active()), (3, 1), "other failures are tried again");
}

#[test]
fn a_failure_policy_judges_pods_by_their_conditions() {
    let on_condition = |action: &str, kind: &str, status: Option<&str>| PodFailurePolicyRule {
        action: action.into(),
        on_exit_codes: None,
        on_pod_conditions: Some(vec![PodFailurePolicyOnPodConditionsPattern {
            type_: kind.into(),
            status: status.map(str::to_owned),
        }]),
    };
    let expected_message = "Pod /p1 has condition ConfigIssue matching FailJob rule at index 1";
    let exceeded = "Job has reached the specified backoff limit";
    for (kind, status, expected) in [
        ("DisruptionTarget", "True", None),
        ("DisruptionTarget", "False", Some(exceeded)),
        ("ConfigIssue", "True", Some(exceeded)),
        ("ConfigIssue", "False", Some(expected_message)),
    ] {
        let mut world = job(|spec| {
            let ignored = on_condition("Ignore", "DisruptionTarget", None);
            let rules = vec![ignored, on_condition("FailJob", "ConfigIssue", Some("False"))];
            (spec.pod_failure_policy, spec.backoff_limit) = (Some(PodFailurePolicy { rules }), Some(0));
        });
        world.settle();
        let condition = PodCondition { type_: kind.into(), status: status.into(), ..PodCondition::default() };
        world.pods[0].status.as_mut().unwrap().conditions = Some(vec![condition]);
        world.end(1);
        world.settle();
        let conditions = world.status().conditions.unwrap_or_default();
        let found = conditions.last().and_then(|own| own.message.as_deref());
        assert_eq!(found, expected, "{kind} {status}");
    }
}
