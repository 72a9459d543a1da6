//! Tests of autoscaling decisions.

use expect_test::{Expect, expect};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Everything happens after this second.
const BEGIN: i64 = 1_000_000;

/// An autoscaler for 1 to 10 pods, with `more` merged into its spec.
fn autoscaler(more: Value) -> HorizontalPodAutoscaler {
    let mut spec =
        json!({"minReplicas": 1, "maxReplicas": 10, "scaleTargetRef": {"kind": "Deployment", "name": "web"}});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(json!({"metadata": {"name": "web"}, "spec": spec})).unwrap()
}

fn by_cpu(percent: i32) -> HorizontalPodAutoscaler {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    autoscaler(json!({"metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}]}))
}

/// A pod that became ready long ago and requests a tenth of a core.
fn pod(number: usize, ready: &str, started: i64) -> Arc<Pod> {
    let since = at(started).to_string();
    Arc::new(
        serde_json::from_value(json!({
            "metadata": {"name": format!("p{number}")},
            "spec": {"containers": [
                {"name": "app", "resources": {"requests": {"cpu": "100m", "memory": "1Mi"}}},
            ]},
            "status": {"phase": "Running", "startTime": since, "conditions": [
                {"type": "Ready", "status": ready, "lastTransitionTime": since},
            ]},
        }))
        .unwrap(),
    )
}

fn sample(cpu_milli: i64, now: Timestamp) -> Sample {
    let amounts = Amounts { cpu_milli, memory_milli: 1000 << 20 };
    Sample { at: now, window: Duration::from_secs(15), containers: [("app".to_owned(), amounts)].into() }
}

/// Long-running pods with the given usage in millicores; `None` means no metrics.
fn observed(used: &[Option<i64>], now: Timestamp) -> Observed {
    let samples = used
        .iter()
        .enumerate()
        .filter_map(|(number, used)| Some((format!("p{number}"), sample((*used)?, now))));
    Observed {
        replicas: i32::try_from(used.len()).unwrap(),
        pods: (0..used.len()).map(|number| pod(number, "True", 1000)).collect(),
        usage: samples.collect(),
        traffic: requests::Traffic::default(),
    }
}

/// The conditions as `type=status reason`, then the scaling decision and the Events.
fn describe(plan: &Plan) -> String {
    let mut lines = Vec::new();
    for own in plan.status.conditions.iter().flatten() {
        let text = |text: &Option<String>| text.clone().unwrap_or_default();
        lines.push(format!("{}={} {}: {}", own.type_, own.status, text(&own.reason), text(&own.message)));
    }
    lines.extend(plan.events.iter().map(|(_, reason, message)| format!("{reason}: {message}")));
    lines.join("\n")
}

fn check(autoscaler: &HorizontalPodAutoscaler, observed: &Observed, want: Expect) -> Plan {
    let plan = plan(autoscaler, observed, &History::default(), at(BEGIN));
    want.assert_eq(&describe(&plan));
    plan
}

fn wanted(autoscaler: &HorizontalPodAutoscaler, observed: &Observed) -> i32 {
    plan(autoscaler, observed, &History::default(), at(BEGIN)).status.desired_replicas
}

#[test]
fn more_load_asks_for_more_pods() {
    let now = at(BEGIN);
    for (used, want) in [
        (vec![Some(50)], 1),
        // Within a tenth of the target nothing is done.
        (vec![Some(55)], 1),
        (vec![Some(56)], 2),
        (vec![Some(100)], 2),
        (vec![Some(100), Some(50)], 3),
        // One step adds at most four pods or doubles the count, and never exceeds the maximum.
        (vec![Some(900)], 5),
        (vec![Some(200); 6], 10),
        // A pod without metrics is assumed idle when scaling up, and busy when scaling down.
        (vec![Some(100), None], 2),
        (vec![Some(150), None], 3),
        (vec![Some(10), None], 2),
    ] {
        assert_eq!(wanted(&by_cpu(50), &observed(&used, now)), want, "{used:?}");
    }
}

#[test]
fn a_metric_that_fails_keeps_its_place_in_the_status() {
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    let metric = |name: &str| json!({"type": "Resource", "resource": {"name": name, "target": target}});
    let both = autoscaler(json!({"metrics": [metric("cpu"), metric("memory")]}));
    let mut seen = observed(&[Some(50)], at(BEGIN));
    let container = &mut Arc::make_mut(&mut seen.pods[0]).spec.as_mut().unwrap().containers[0];
    container.resources.as_mut().unwrap().requests.as_mut().unwrap().remove("cpu");
    let metrics = plan(&both, &seen, &History::default(), at(BEGIN)).status.current_metrics.unwrap();
    let names: Vec<_> =
        metrics.iter().map(|own| own.resource.as_ref().map(|own| own.name.as_str())).collect();
    assert_eq!(names, [None, Some("memory")]);
}

#[test]
fn what_a_pod_uses_at_its_start_asks_for_nothing() {
    let now = at(BEGIN);
    let mut seen = observed(&[Some(100), Some(500)], now);
    for (ready, started, want) in [
        ("True", 1000, 10),
        // Its window began before it was ready.
        ("True", BEGIN - 10, 2),
        ("True", BEGIN - 20, 10),
        ("False", BEGIN - 100, 2),
        // It was ready once and is not now, so its usage counts.
        ("False", 1000, 2),
    ] {
        seen.pods[1] = pod(1, ready, started);
        let found = load_of(&by_cpu(60), &seen);
        assert_eq!(found, want, "{ready} since {started}");
    }
}

/// The replica count that CPU usage recommends, ignoring rate limits.
fn load_of(autoscaler: &HorizontalPodAutoscaler, seen: &Observed) -> i32 {
    let spec = &autoscaler.spec;
    let metric = &spec.metrics.as_ref().unwrap()[0];
    replicas::wanted(metric, spec.behavior.as_ref(), seen, at(BEGIN)).unwrap().0.replicas
}

#[test]
fn each_direction_may_have_a_tolerance_of_its_own() {
    for (up, down, used, want) in [
        ("250m", "0.1", 60, 4),
        ("250m", "0.1", 30, 3),
        ("0.1", "0.5", 60, 5),
        ("0.1", "0.5", 30, 4),
        ("0", "0.1", 52, 5),
    ] {
        let mut scaler = by_cpu(50);
        let behavior = json!({"scaleUp": {"tolerance": up}, "scaleDown": {"tolerance": down}});
        scaler.spec.behavior = Some(serde_json::from_value(behavior).unwrap());
        let found = load_of(&scaler, &observed(&[Some(used); 4], at(BEGIN)));
        assert_eq!(found, want, "{up} {down}: {used}");
    }
}

#[test]
fn scaling_is_reported_in_upstream_wording() {
    let now = at(BEGIN);
    let plan = check(
        &by_cpu(50),
        &observed(&[Some(100)], now),
        expect![[r#"
            AbleToScale=True SucceededRescale: the HPA controller was able to update the target scale to 2
            ScalingActive=True ValidMetricFound: the HPA was able to successfully calculate a replica count from cpu resource utilization (percentage of request)
            ScalingLimited=False DesiredWithinRange: the desired count is within the acceptable range
            SuccessfulRescale: New size: 2; reason: cpu resource utilization (percentage of request) above target"#]],
    );
    assert_eq!(plan.rescale.as_ref().map(|rescale| rescale.to), Some(2));
    let current = plan.status.current_metrics.as_ref().unwrap()[0].resource.clone().unwrap().current;
    assert_eq!((current.average_utilization, current.average_value.unwrap().0.as_str()), (Some(100), "100m"));
    check(
        &by_cpu(50),
        &observed(&[Some(50)], now),
        expect![[r#"
            AbleToScale=True ReadyForNewScale: recommended size matches current size
            ScalingActive=True ValidMetricFound: the HPA was able to successfully calculate a replica count from cpu resource utilization (percentage of request)
            ScalingLimited=False DesiredWithinRange: the desired count is within the acceptable range"#]],
    );
    check(
        &by_cpu(50),
        &observed(&[Some(1), Some(1)], now),
        expect![[r#"
            AbleToScale=True ScaleDownStabilized: recent recommendations were higher than current one, applying the highest recent recommendation
            ScalingActive=True ValidMetricFound: the HPA was able to successfully calculate a replica count from cpu resource utilization (percentage of request)
            ScalingLimited=False DesiredWithinRange: the desired count is within the acceptable range"#]],
    );
    check(
        &by_cpu(50),
        &observed(&[None], now),
        expect![[r#"
            AbleToScale=True SucceededGetScale: the HPA controller was able to get the target's current scale
            ScalingActive=False FailedGetResourceMetric: the HPA was unable to compute the replica count: failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API
            FailedGetResourceMetric: failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API
            FailedComputeMetricsReplicas: invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API"#]],
    );
    check(
        &by_cpu(50),
        &observed(&[Some(1); 12], now),
        expect![[r#"
            AbleToScale=True SucceededRescale: the HPA controller was able to update the target scale to 10
            SuccessfulRescale: New size: 10; reason: Current number of replicas above Spec.MaxReplicas"#]],
    );
    check(
        &by_cpu(50),
        &observed(&[], now),
        expect![[r#"
            AbleToScale=True SucceededGetScale: the HPA controller was able to get the target's current scale
            ScalingActive=False ScalingDisabled: scaling is disabled since the replica count of the target is zero"#]],
    );
}

#[test]
fn other_metrics_and_missing_requests_are_reported() {
    let now = at(BEGIN);
    let value = json!({"type": "AverageValue", "averageValue": "10"});
    let pods = json!({"type": "Pods", "pods": {"metric": {"name": "hits"}, "target": value}});
    check(
        &autoscaler(json!({"metrics": [pods]})),
        &observed(&[Some(1)], now),
        expect![[r#"
            AbleToScale=True SucceededGetScale: the HPA controller was able to get the target's current scale
            ScalingActive=False FailedGetPodsMetric: the HPA was unable to compute the replica count: unknown metric hits: use requests_per_second or requests_in_flight
            FailedGetPodsMetric: unknown metric hits: use requests_per_second or requests_in_flight
            FailedComputeMetricsReplicas: invalid metrics (1 invalid out of 1), first error is: failed to get pods metric value: unknown metric hits: use requests_per_second or requests_in_flight"#]],
    );
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    let own = json!({"name": "cpu", "container": "other", "target": target});
    let container = json!({"metrics": [{"type": "ContainerResource", "containerResource": own}]});
    check(
        &autoscaler(container),
        &observed(&[Some(1)], now),
        expect![[r#"
            AbleToScale=True SucceededGetScale: the HPA controller was able to get the target's current scale
            ScalingActive=False FailedGetContainerResourceMetric: the HPA was unable to compute the replica count: failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API
            FailedGetContainerResourceMetric: failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API
            FailedComputeMetricsReplicas: invalid metrics (1 invalid out of 1), first error is: failed to get cpu container resource metric value: failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API"#]],
    );
    let mut without = observed(&[Some(1)], now);
    let mut pod = (*without.pods[0]).clone();
    pod.spec.as_mut().unwrap().containers[0].resources = None;
    without.pods[0] = Arc::new(pod);
    check(
        &by_cpu(50),
        &without,
        expect![[r#"
            AbleToScale=True SucceededGetScale: the HPA controller was able to get the target's current scale
            ScalingActive=False FailedGetResourceMetric: the HPA was unable to compute the replica count: failed to get cpu utilization: missing request for cpu in container app of Pod p0
            FailedGetResourceMetric: failed to get cpu utilization: missing request for cpu in container app of Pod p0
            FailedComputeMetricsReplicas: invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: failed to get cpu utilization: missing request for cpu in container app of Pod p0"#]],
    );
}

#[test]
fn memory_counts_by_value_and_by_container() {
    let now = at(BEGIN);
    let value = |amount: &str| json!({"type": "AverageValue", "averageValue": amount});
    for (metric, want) in [
        (json!({"type": "Resource", "resource": {"name": "memory", "target": value("1Mi")}}), 2),
        (json!({"type": "Resource", "resource": {"name": "memory", "target": value("512Ki")}}), 4),
        (
            json!({"type": "ContainerResource",
                "containerResource": {"name": "memory", "container": "app", "target": value("512Ki")}}),
            4,
        ),
    ] {
        let scaler = autoscaler(json!({"metrics": [metric.clone()]}));
        assert_eq!(wanted(&scaler, &observed(&[Some(1); 2], now)), want, "{metric}");
    }
}

#[test]
fn of_several_metrics_the_one_that_asks_for_most_counts() {
    let cpu = json!({"type": "Utilization", "averageUtilization": 50});
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": cpu}});
    let memory = json!({"type": "AverageValue", "averageValue": "512Ki"});
    let memory = json!({"type": "Resource", "resource": {"name": "memory", "target": memory}});
    for metrics in [[&cpu, &memory], [&memory, &cpu]] {
        let scaler = autoscaler(json!({"metrics": metrics}));
        for (used, want) in [(50, 4), (125, 5)] {
            assert_eq!(wanted(&scaler, &observed(&[Some(used); 2], at(BEGIN))), want, "{metrics:?} {used}");
        }
    }
}

#[test]
fn the_limiting_bound_is_reported() {
    let slowly = json!([{"type": "Pods", "value": 1, "periodSeconds": 60}]);
    for (policies, used, want, reason) in [
        (json!([]), vec![Some(900)], 5, "ScaleUpLimit"),
        (json!([]), vec![Some(200); 6], 10, "TooManyReplicas"),
        (json!([]), vec![Some(0); 3], 1, "TooFewReplicas"),
        (slowly, vec![Some(0); 3], 2, "ScaleDownLimit"),
    ] {
        let mut scaler = by_cpu(50);
        let behavior = json!({"scaleDown": {"stabilizationWindowSeconds": 0, "policies": policies}});
        scaler.spec.behavior = Some(serde_json::from_value(behavior).unwrap());
        let status = plan(&scaler, &observed(&used, at(BEGIN)), &History::default(), at(BEGIN)).status;
        let limited = status.conditions.iter().flatten().find(|own| own.type_ == LIMITED).unwrap();
        let found = (limited.status.as_str(), limited.reason.as_deref(), status.desired_replicas);
        assert_eq!(found, ("True", Some(reason), want));
    }
}

#[test]
fn less_pods_are_taken_once_all_of_five_minutes_agree() {
    let (mut history, mut scaler, idle) = (History::default(), by_cpu(50), [Some(0); 4]);
    for (seconds, want) in [(0, 4), (150, 4), (299, 4), (300, 1)] {
        let now = at(BEGIN + seconds);
        let next = plan(&scaler, &observed(&idle, now), &history, now);
        assert_eq!(next.status.desired_replicas, want, "after {seconds} s");
        (history, scaler.status) = (next.history, Some(next.status));
    }
}

#[test]
fn policies_bound_the_change_in_a_period() {
    let behavior = json!({
        "scaleUp": {"stabilizationWindowSeconds": 0, "selectPolicy": "Min", "policies": [
            {"type": "Pods", "value": 2, "periodSeconds": 60}, {"type": "Percent", "value": 100, "periodSeconds": 60},
        ]},
        "scaleDown": {"stabilizationWindowSeconds": 0, "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]},
    });
    let mut scaler = by_cpu(50);
    scaler.spec.behavior = Some(serde_json::from_value(behavior).unwrap());
    let (mut history, mut replicas) = (History::default(), 1);
    for (seconds, used, want) in [
        (0, 500, 2),
        (30, 500, 2),
        (60, 500, 4),
        (90, 500, 4),
        (120, 500, 6),
        // One fewer than at the start of the period: the two pods added during it are removed too.
        (130, 0, 3),
        (180, 0, 3),
        (200, 0, 2),
        (240, 0, 2),
        (260, 0, 1),
    ] {
        let now = at(BEGIN + seconds);
        let next = plan(&scaler, &observed(&vec![Some(used); replicas], now), &history, now);
        replicas = usize::try_from(next.status.desired_replicas).unwrap();
        assert_eq!(replicas, want, "after {seconds} s");
        history = next.history;
    }
    scaler.spec.behavior.as_mut().unwrap().scale_down.as_mut().unwrap().select_policy =
        Some("Disabled".into());
    assert_eq!(wanted(&scaler, &observed(&[Some(0); 3], at(BEGIN))), 3);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    /// Under constant load, the replica count converges within the bounds, with usage as close to the target as they
    /// allow, and further plans change nothing.
    #[test]
    fn every_load_finds_its_number_of_pods(
        load_milli in 0..3000_i64, percent in 20..100_i32, begin in 1..10_usize, least in 1..4_i32,
    ) {
        let mut scaler = by_cpu(percent);
        scaler.spec.min_replicas = Some(least);
        let (mut history, mut replicas, mut last) = (History::default(), begin, None);
        for round in 0..60 {
            let now = at(BEGIN + 15 * round);
            let each = load_milli / i64::try_from(replicas).unwrap();
            let next = plan(&scaler, &observed(&vec![Some(each); replicas], now), &history, now);
            replicas = usize::try_from(next.status.desired_replicas).unwrap();
            prop_assert!((1..=10).contains(&replicas));
            (history, last) = (next.history.clone(), scaler.status.replace(next.status));
        }
        prop_assert_eq!(&last, &scaler.status, "it has come to rest");
        let replicas = i64::try_from(replicas).unwrap();
        prop_assert!(replicas >= i64::from(least));
        let (use_of_each, target) = (load_milli / replicas, i64::from(percent));
        prop_assert!(replicas == 10 || use_of_each * 10 <= target * 11 + 10, "{} pods use {}", replicas, use_of_each);
    }
}
