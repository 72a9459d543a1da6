//! Kinds of the metrics group: resource usage of pods and nodes. Measured on request, and never stored.
//!
//! The types are defined here because no crate has them. Fields follow `k8s.io/metrics/pkg/apis/metrics/v1beta1`, and
//! columns follow metrics-server.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use serde::{Deserialize, Serialize};

use crate::quantity::Amount;
use crate::resource::{Declaration, Origin, Resource};
use crate::table::{Cell, Column};

/// The group.
pub const GROUP: &str = "metrics.k8s.io";

/// Amounts by resource: `cpu` and `memory`.
pub type Usage = BTreeMap<String, Quantity>;

/// The resource usage of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeMetrics {
    /// Name and labels are the Node's.
    pub metadata: ObjectMeta,
    /// The end of the window.
    pub timestamp: Time,
    /// The time over which processor time was averaged, as Go writes durations.
    pub window: String,
    /// The usage of the whole machine.
    pub usage: Usage,
}

/// The resource usage of a pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PodMetrics {
    /// Name, namespace and labels are the Pod's.
    pub metadata: ObjectMeta,
    /// The end of the window.
    pub timestamp: Time,
    /// The time over which processor time was averaged, as Go writes durations.
    pub window: String,
    /// The running containers.
    pub containers: Vec<ContainerMetrics>,
}

/// The resource usage of a container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerMetrics {
    /// Its name in the pod.
    pub name: String,
    /// Its CPU and memory usage.
    pub usage: Usage,
}

/// Builds a usage from nanocores and bytes.
pub fn usage(nanocores: u64, memory_bytes: u64) -> Usage {
    let memory = Amount::bytes(i64::try_from(memory_bytes).unwrap_or(i64::MAX));
    let cpu = if nanocores == 0 { "0".to_owned() } else { format!("{nanocores}n") };
    [("cpu".to_owned(), Quantity(cpu)), ("memory".to_owned(), memory.into())].into()
}

/// A number of milliseconds as Go writes durations; whole seconds as `metrics-server` does.
pub fn window(milliseconds: u64) -> String {
    let (minutes, rest) = (milliseconds / 60_000, milliseconds % 60_000);
    let (seconds, fraction) = (rest / 1000, rest % 1000);
    let fraction = if fraction == 0 { String::new() } else { format!(".{fraction:03}") };
    let seconds = format!("{seconds}{}s", fraction.trim_end_matches('0'));
    if minutes == 0 { seconds } else { format!("{minutes}m{seconds}") }
}

macro_rules! kind {
    ($kind:ident, $list:literal, $plural:literal, $scope:ty) => {
        impl k8s_openapi::Resource for $kind {
            const API_VERSION: &'static str = "metrics.k8s.io/v1beta1";
            const GROUP: &'static str = GROUP;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1beta1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl k8s_openapi::ListableResource for $kind {
            const LIST_KIND: &'static str = $list;
        }

        impl k8s_openapi::Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }

        impl Resource for $kind {
            fn declaration() -> Declaration {
                Declaration {
                    origin: Origin::Measured,
                    verbs: &["get", "list"],
                    ..Declaration::of::<Self>(&stringify!($kind).to_lowercase())
                }
            }

            fn columns() -> Vec<Column> {
                vec![
                    Column::NAME,
                    Column::text("cpu", "CPU usage, averaged over the window."),
                    Column::text("memory", "Memory in use."),
                    Column::text("window", "The measurement window."),
                ]
            }

            fn cells(&self, _: Timestamp) -> Vec<Cell> {
                let [cpu, memory] = ["cpu", "memory"].map(|resource| self.total(resource).to_string());
                let name = Cell::from(self.metadata.name.as_deref());
                vec![name, Cell::from(cpu), Cell::from(memory), Cell::from(self.window.as_str())]
            }
        }
    };
}

kind!(NodeMetrics, "NodeMetricsList", "nodes", ClusterResourceScope);
kind!(PodMetrics, "PodMetricsList", "pods", NamespaceResourceScope);

impl NodeMetrics {
    /// How much of a resource it uses.
    pub fn total(&self, resource: &str) -> Amount {
        amount(&self.usage, resource)
    }
}

impl PodMetrics {
    /// How much of a resource its containers use.
    pub fn total(&self, resource: &str) -> Amount {
        self.containers.iter().map(|container| amount(&container.usage, resource)).sum()
    }
}

/// Zero for a missing resource.
pub fn amount(usage: &Usage, resource: &str) -> Amount {
    usage.get(resource).and_then(|quantity| Amount::try_from(quantity).ok()).unwrap_or(Amount::ZERO)
}

/// The OpenAPI description of a type or a field. No crate provides these.
pub(crate) fn described(message: &str, field: &str) -> Option<&'static str> {
    let kind = message.strip_prefix("io.k8s.metrics.pkg.apis.metrics.v1beta1.")?;
    Some(match (kind, field) {
        ("NodeMetrics", "") => "Resource usage of a node.",
        ("PodMetrics", "") => "Resource usage of a pod.",
        ("ContainerMetrics", "") => "Resource usage of a container.",
        ("ContainerMetrics", "name") => "The container's name in the pod.",
        (_, "metadata") => "Name, namespace and labels are those of the measured object.",
        (_, "timestamp") => "When the measured window ended.",
        (_, "window") => "The interval over which CPU usage was averaged.",
        (_, "containers") => "Resource usage of each running container.",
        (_, "usage") => "Amounts by resource: cpu and memory.",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::registry::kind_of;
    use crate::resource::{Object, Typed};
    use crate::testing::check_row;

    #[test]
    fn what_a_pod_uses_is_the_sum_of_its_containers() {
        let container = |name: &str, nanocores, bytes| ContainerMetrics {
            name: name.into(),
            usage: usage(nanocores, bytes),
        };
        let pod = PodMetrics {
            metadata: ObjectMeta { name: Some("web".into()), ..ObjectMeta::default() },
            timestamp: Time("2026-01-01T00:00:00Z".parse().unwrap()),
            window: window(15_000),
            containers: vec![container("a", 1_500_000, 1 << 20), container("b", 0, 1000)],
        };
        check_row::<PodMetrics>(
            &Typed(pod.clone()),
            expect![[r#"
            Name: "web"
            cpu: "1500u"
            memory: "1049576"
            window: "15s""#]],
        );
        let served = kind_of::<PodMetrics>().object_json(&Typed(pod).to_stored(), 7);
        expect![[r#"{"kind":"PodMetrics","apiVersion":"metrics.k8s.io/v1beta1","metadata":{"resourceVersion":"7","name":"web"},"timestamp":"2026-01-01T00:00:00Z","window":"15s","containers":[{"name":"a","usage":{"cpu":"1500000n","memory":"1Mi"}},{"name":"b","usage":{"cpu":"0","memory":"1k"}}]}"#]]
            .assert_eq(&String::from_utf8(served).unwrap());
    }

    #[test]
    fn windows_are_written_as_go_does() {
        for (milliseconds, want) in [(0, "0s"), (15_000, "15s"), (3_250, "3.25s"), (61_001, "1m1.001s")] {
            assert_eq!(window(milliseconds), want);
        }
    }
}
