//! Sets the ServiceAccount and the default node-failure tolerations of a new pod.

use isopod_spec::core::pod::qos::{self, QosClass};
use k8s_openapi::api::core::v1::{Pod, PodSpec, Toleration};

/// The taints of unhealthy nodes, and the default toleration for each in seconds. Five minutes, as upstream, if the
/// node itself reports that it is not ready. None beyond the detection time if it is unreachable: pods run in the
/// agent's process, which is then gone.
const LOST_NODE_TAINTS: [(&str, i64); 2] =
    [("node.kubernetes.io/not-ready", 300), ("node.kubernetes.io/unreachable", 0)];

const MEMORY_TAINT: &str = "node.kubernetes.io/memory-pressure";

/// The service account of a pod that names none.
pub(crate) const DEFAULT_SERVICE_ACCOUNT: &str = "default";

/// Fills in the cluster's defaults for the pod.
pub(crate) fn complete(pod: &mut Pod) {
    let Some(spec) = pod.spec.as_mut() else { return };
    name_service_account(spec);
    tolerations(spec);
}

/// Retains the default tolerations when a manifest that lists only its own is applied again.
pub(crate) fn tolerate_as_before(pod: &mut Pod, old: &Pod) {
    let Some((spec, before)) = pod.spec.as_mut().zip(old.spec.as_ref()) else { return };
    if spec.tolerations == before.tolerations {
        return;
    }
    tolerations(spec);
    tolerate_memory_pressure(spec);
    if spec == before {
        pod.metadata.generation = old.metadata.generation;
    }
}

/// The service account of a pod whose defaults are filled in.
pub(crate) fn service_account(pod: &Pod) -> &str {
    let named = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref());
    named.unwrap_or(DEFAULT_SERVICE_ACCOUNT)
}

fn name_service_account(spec: &mut PodSpec) {
    let given = [&spec.service_account_name, &spec.service_account]
        .into_iter()
        .flatten()
        .find(|name| !name.is_empty());
    let name = given.cloned().unwrap_or_else(|| DEFAULT_SERVICE_ACCOUNT.to_owned());
    spec.service_account = Some(name.clone());
    spec.service_account_name = Some(name);
}

/// Lets a pod that is not BestEffort be scheduled on nodes under memory pressure. Call this after its requests are
/// defaulted.
pub(crate) fn tolerate_memory_pressure(spec: &mut PodSpec) {
    let any = |value: &Option<String>| value.as_deref().is_none_or(str::is_empty);
    let tolerated = spec.tolerations.iter().flatten().any(|own| {
        (any(&own.key) || own.key.as_deref() == Some(MEMORY_TAINT))
            && (any(&own.effect) || own.effect.as_deref() == Some("NoSchedule"))
    });
    if qos::class(spec) != QosClass::BestEffort && !tolerated {
        spec.tolerations.get_or_insert_default().push(Toleration {
            key: Some(MEMORY_TAINT.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some("NoSchedule".to_owned()),
            ..Toleration::default()
        });
    }
}

fn tolerations(spec: &mut PodSpec) {
    for (taint, seconds) in LOST_NODE_TAINTS {
        let any = |value: &Option<String>| value.as_deref().is_none_or(str::is_empty);
        let tolerated = spec.tolerations.iter().flatten().any(|own| {
            (any(&own.key) || own.key.as_deref() == Some(taint))
                && (any(&own.effect) || own.effect.as_deref() == Some("NoExecute"))
        });
        if !tolerated {
            spec.tolerations.get_or_insert_default().push(Toleration {
                key: Some(taint.to_owned()),
                operator: Some("Exists".to_owned()),
                effect: Some("NoExecute".to_owned()),
                toleration_seconds: Some(seconds),
                value: None,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(spec: PodSpec) -> PodSpec {
        let mut pod = Pod { spec: Some(spec), ..Pod::default() };
        complete(&mut pod);
        pod.spec.expect("kept")
    }

    #[test]
    fn a_plain_pod_gets_account_and_tolerations() {
        let spec = completed(PodSpec::default());
        assert_eq!(spec.service_account_name.as_deref(), Some("default"));
        assert_eq!(spec.service_account.as_deref(), Some("default"));
        let tolerations = spec.tolerations.iter().flatten();
        let stays: Vec<_> =
            tolerations.filter_map(|own| Some((own.key.as_deref()?, own.toleration_seconds?))).collect();
        assert_eq!(stays, LOST_NODE_TAINTS);
    }

    #[test]
    fn only_who_asked_for_something_goes_where_memory_is_short() {
        for (resources, want) in [
            ("{}", 0),
            (r#"{"requests": {"memory": "1Mi"}}"#, 1),
            (r#"{"limits": {"cpu": "1", "memory": "1Mi"}}"#, 1),
        ] {
            let spec = format!(r#"{{"containers": [{{"name": "c", "resources": {resources}}}]}}"#);
            let mut spec: PodSpec = serde_json::from_str(&spec).expect("a pod's spec");
            for _ in 0..2 {
                tolerate_memory_pressure(&mut spec);
                assert_eq!(spec.tolerations.iter().flatten().count(), want, "{resources}");
            }
        }
    }

    #[test]
    fn what_the_author_says_is_kept() {
        let own = Toleration {
            key: Some("node.kubernetes.io/not-ready".to_owned()),
            operator: Some("Exists".to_owned()),
            ..Toleration::default()
        };
        let spec = PodSpec {
            service_account: Some("robot".to_owned()),
            tolerations: Some(vec![own.clone()]),
            ..PodSpec::default()
        };
        let spec = completed(spec);
        assert_eq!(spec.service_account_name.as_deref(), Some("robot"));
        let tolerations = spec.tolerations.expect("there");
        assert_eq!(tolerations.len(), 2);
        assert_eq!(tolerations[0], own);
        let all = Toleration { operator: Some("Exists".to_owned()), ..Toleration::default() };
        let spec = completed(PodSpec { tolerations: Some(vec![all]), ..PodSpec::default() });
        assert_eq!(spec.tolerations.map(|own| own.len()), Some(1));
    }
}
