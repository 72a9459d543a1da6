//! The node's health: set by the pressure monitor and by shutdown, published as Node conditions, and checked when a
//! pod is admitted.

use isopod_spec::core::pod::qos::{self, QosClass};
use k8s_openapi::api::core::v1::PodSpec;
use tokio::sync::watch;

/// Pods of this priority and above are never turned away or evicted: the system needs them.
pub(crate) const CRITICAL: i32 = 2_000_000_000;
const MEMORY_TAINT: &str = "node.kubernetes.io/memory-pressure";

/// All is well unless something is true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Memory is short.
    pub memory_pressure: bool,
    /// Disk space is short.
    pub disk_pressure: bool,
    /// Processes are short.
    pub pid_pressure: bool,
    /// The node ends its pods, and then itself.
    pub leaving: bool,
}

/// Where each part of the node reads and says how it is. A cheap handle.
#[derive(Clone, Debug, Default)]
pub struct Shared(watch::Sender<Health>);

impl Shared {
    /// As it is now.
    pub fn now(&self) -> Health {
        *self.0.borrow()
    }

    /// Says something new.
    pub fn change(&self, change: impl FnOnce(&mut Health)) {
        self.0.send_if_modified(|health| {
            let before = *health;
            change(health);
            *health != before
        });
    }

    /// Tells of changes from now on.
    pub fn changes(&self) -> watch::Receiver<Health> {
        self.0.subscribe()
    }
}

impl Health {
    /// The conditions of the node that are true and should not be.
    pub fn pressures(self) -> Vec<&'static str> {
        let all = [
            (self.memory_pressure, "MemoryPressure"),
            (self.disk_pressure, "DiskPressure"),
            (self.pid_pressure, "PIDPressure"),
        ];
        all.into_iter().filter_map(|(is_short, name)| is_short.then_some(name)).collect()
    }

    /// Whether a new pod has to go elsewhere because something is short, by the kubelet's rules: memory pressure keeps
    /// away only those that asked for nothing, any other pressure keeps all away.
    pub fn is_too_short_for(self, spec: &PodSpec) -> bool {
        let pressures = self.pressures();
        if pressures.is_empty() || is_critical(spec) {
            return false;
        }
        if pressures != ["MemoryPressure"] {
            return true;
        }
        let tolerates = spec.tolerations.iter().flatten().any(|toleration| {
            toleration.key.as_deref().is_none_or(|key| key == MEMORY_TAINT)
                && toleration.effect.as_deref().is_none_or(|effect| effect == "NoSchedule")
        });
        qos::class(spec) == QosClass::BestEffort && !tolerates
    }
}

/// Whether the system needs the pod.
pub(crate) fn is_critical(spec: &PodSpec) -> bool {
    spec.priority.is_some_and(|priority| priority >= CRITICAL)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn who_is_turned_away_depends_on_what_is_short_and_who_asks() {
        let pod = |more: serde_json::Value| -> PodSpec {
            let mut spec = json!({"containers": [{"name": "c"}]});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            serde_json::from_value(spec).unwrap()
        };
        let (memory, disk) = (
            Health { memory_pressure: true, ..Health::default() },
            Health { disk_pressure: true, ..Health::default() },
        );
        let asks = json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Mi"}}}]});
        let tolerates = json!({"tolerations": [{"key": MEMORY_TAINT, "operator": "Exists"}]});
        for (more, by_memory, by_disk) in [
            (json!({}), true, true),
            (asks, false, true),
            (tolerates, false, true),
            (json!({"priority": CRITICAL}), false, false),
        ] {
            let spec = pod(more.clone());
            assert_eq!(memory.is_too_short_for(&spec), by_memory, "{more}");
            assert_eq!(disk.is_too_short_for(&spec), by_disk, "{more}");
            assert!(!Health::default().is_too_short_for(&spec));
        }
    }
}
