//! Counts probe results for `/metrics/probes`.

use isopod_node_pod::identity::pod_ref;
use isopod_node_pod::logs::PodRef;
use isopod_node_pod::state::{each_container, spec};
use k8s_openapi::api::core::v1::Pod;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::Purpose;
use crate::probe;

/// The probe counters of this node's pods. Clones share the counters.
#[derive(Clone, Default)]
pub struct ProbeMetrics(Family<Labels, Counter>);

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Labels {
    probe_type: &'static str,
    result: &'static str,
    container: String,
    namespace: String,
    pod: String,
    pod_uid: String,
}

/// The counters of one probe. They persist across container restarts.
#[derive(Clone, Default)]
pub struct Results {
    /// Successful attempts.
    pub passed: Counter,
    pub(crate) failed: Counter,
}

impl ProbeMetrics {
    /// Returns a registry with these counters.
    pub fn registry(&self) -> Registry {
        let mut registry = Registry::default();
        registry.register("prober_probe", "Probe attempts by result", self.0.clone());
        registry
    }

    /// Returns the counters of one probe.
    pub fn of(&self, pod: &PodRef, container: &str, purpose: Purpose) -> Results {
        let [passed, failed] = labels(pod, container, purpose);
        Results { passed: self.0.get_or_create_owned(&passed), failed: self.0.get_or_create_owned(&failed) }
    }

    /// Drops the counters of a removed pod.
    pub(crate) fn forget(&self, pod: &Pod) {
        let name = pod_ref(pod);
        for (container, _) in each_container(spec(pod)) {
            for (purpose, _) in probe::all(container) {
                for labels in labels(&name, &container.name, purpose) {
                    self.0.remove(&labels);
                }
            }
        }
    }
}

/// The labels for successful and for failed attempts.
fn labels(pod: &PodRef, container: &str, purpose: Purpose) -> [Labels; 2] {
    ["successful", "failed"].map(|result| Labels {
        probe_type: purpose.as_str(),
        result,
        container: container.to_owned(),
        namespace: pod.namespace.clone(),
        pod: pod.name.clone(),
        pod_uid: pod.uid.clone(),
    })
}

#[cfg(test)]
mod tests {
    use isopod_node_pod::metrics::text;
    use serde_json::json;

    use super::*;

    #[test]
    fn results_are_counted_until_the_pod_goes() {
        let probes = ProbeMetrics::default();
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"namespace": "ns", "name": "p", "uid": "u"},
            "spec": {"containers": [{"name": "c", "livenessProbe": {}}, {"name": "other"}]}
        }))
        .unwrap();
        let results = || probes.of(&pod_ref(&pod), "c", Purpose::Liveness);
        results().passed.inc();
        // The container's next run.
        results().passed.inc();
        let reported = text(&[&probes.registry()]).unwrap();
        for (result, count) in [("successful", 2), ("failed", 0)] {
            let line = format!(
                "prober_probe_total{{probe_type=\"Liveness\",result=\"{result}\",container=\"c\",\
                 namespace=\"ns\",pod=\"p\",pod_uid=\"u\"}} {count}\n"
            );
            assert!(reported.contains(&line), "{reported}");
        }
        probes.forget(&pod);
        assert_eq!(
            text(&[&probes.registry()]).unwrap(),
            text(&[&ProbeMetrics::default().registry()]).unwrap()
        );
    }
}
