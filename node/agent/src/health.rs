//! The node's health: set by the pressure monitor and by shutdown, published as Node conditions, and checked when a
//! pod is admitted.

use isopod_spec::core::pod::qos::{self, QosClass};
use k8s_openapi::api::core::v1::PodSpec;
use tokio::sync::watch;

/// Pods of this priority and above are critical: they are never rejected or evicted for lack of resources.
pub(crate) const CRITICAL: i32 = 2_000_000_000;
const MEMORY_TAINT: &str = "node.kubernetes.io/memory-pressure";

/// The node's health. All fields are false on a healthy node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Memory is low.
    pub memory_pressure: bool,
    /// Disk space or inodes are low.
    pub disk_pressure: bool,
    /// Process ids are low.
    pub pid_pressure: bool,
    /// The node is shutting down.
    pub leaving: bool,
}

/// A cheaply cloned handle for reading and updating the node's [`Health`].
#[derive(Clone, Debug, Default)]
pub struct Shared(watch::Sender<Health>);

impl Shared {
    /// The current health.
    pub fn now(&self) -> Health {
        *self.0.borrow()
    }

    /// Updates the health, and notifies subscribers if it changed.
    pub fn change(&self, change: impl FnOnce(&mut Health)) {
        self.0.send_if_modified(|health| {
            let before = *health;
            change(health);
            *health != before
        });
    }

    /// Subscribes to future changes.
    pub fn changes(&self) -> watch::Receiver<Health> {
        self.0.subscribe()
    }
}

impl Health {
    /// The names of the active pressure conditions.
    pub fn pressures(self) -> Vec<&'static str> {
        let all = [
            (self.memory_pressure, "MemoryPressure"),
            (self.disk_pressure, "DiskPressure"),
            (self.pid_pressure, "PIDPressure"),
        ];
        all.into_iter().filter_map(|(is_short, name)| is_short.then_some(name)).collect()
    }

    /// Whether pressure requires rejecting a new pod. As in the kubelet, memory pressure rejects only BestEffort pods
    /// and any other pressure rejects all. Critical pods are exempt.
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

/// Whether the pod has a system-critical priority.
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
