//! A node's `/stats/summary`: the resource usage of the machine, its pods and their containers.
//!
//! The subset of the kubelet's `stats/v1alpha1` that is measured here. Nodes write it; members, dashboards and metrics
//! collectors read it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};

/// The whole response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The machine.
    pub node: NodeStats,
    /// The pods that have a running container.
    pub pods: Vec<PodStats>,
}

/// The resource usage of a machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeStats {
    /// The Node's name.
    pub node_name: String,
    /// Its CPU usage.
    pub cpu: CpuStats,
    /// Its memory.
    pub memory: MemoryStats,
    /// The file system that holds the node's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs: Option<FsStats>,
}

/// The resource usage of a pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodStats {
    /// The pod's identity.
    pub pod_ref: PodReference,
    /// When the node first saw the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_time: Option<Time>,
    /// The running containers.
    pub containers: Vec<ContainerStats>,
    /// CPU usage of all containers.
    pub cpu: CpuStats,
    /// Memory usage of all containers.
    pub memory: MemoryStats,
    /// Its network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkStats>,
}

/// Identifies a pod.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PodReference {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Its uid.
    pub uid: String,
}

/// The resource usage of a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerStats {
    /// Its name in the pod.
    pub name: String,
    /// When it was started.
    pub start_time: Time,
    /// Its CPU usage.
    pub cpu: CpuStats,
    /// Its memory.
    pub memory: MemoryStats,
}

/// CPU usage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CpuStats {
    /// When this was measured.
    pub time: Time,
    /// Billionths of a core, on average over the window.
    pub usage_nano_cores: u64,
    /// Cumulative CPU time, in nanoseconds.
    pub usage_core_nano_seconds: u64,
    /// Length of the window that ended at `time`, in milliseconds. Only Isopod's nodes report it.
    #[serde(default)]
    pub window_milliseconds: u64,
}

/// Memory usage, in bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemoryStats {
    /// When this was measured.
    pub time: Time,
    /// Available memory; only reported for a machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub available_bytes: Option<u64>,
    /// Total usage, including reclaimable page cache.
    pub usage_bytes: u64,
    /// Usage without reclaimable page cache.
    pub working_set_bytes: u64,
    /// Usage without any page cache.
    pub rss_bytes: u64,
}

/// Network usage, in bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkStats {
    /// When this was measured.
    pub time: Time,
    /// The interface.
    pub name: String,
    /// Bytes received.
    pub rx_bytes: u64,
    /// Bytes sent.
    pub tx_bytes: u64,
}

/// File system usage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FsStats {
    /// When this was measured.
    pub time: Time,
    /// Bytes that can be written.
    pub available_bytes: u64,
    /// Total bytes.
    pub capacity_bytes: u64,
    /// Used bytes.
    pub used_bytes: u64,
    /// Free inodes.
    pub inodes_free: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Used inodes.
    pub inodes_used: u64,
}
