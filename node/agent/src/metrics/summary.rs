//! Converts a usage snapshot to the kubelet's `/stats/summary`.

use isopod_node_pod::machine::Storage;
use isopod_spec::stats::{
    ContainerStats, CpuStats, FsStats, MemoryStats, NetworkStats, NodeStats, PodStats, Summary,
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::containers::INTERFACE;
use crate::sample::Sample;
use crate::usage::{PodUsage, Snapshot};

/// Builds the summary of the node and its pods.
pub fn summary(node_name: &str, round: &Snapshot, storage: Option<Storage>) -> Summary {
    let node = NodeStats {
        node_name: node_name.to_owned(),
        cpu: cpu(round.at, &round.machine),
        memory: MemoryStats {
            available_bytes: Some(round.available_bytes),
            ..memory(round.at, &round.machine)
        },
        fs: storage.map(|storage| FsStats {
            time: Time(round.at),
            available_bytes: storage.available_bytes,
            capacity_bytes: storage.capacity_bytes,
            used_bytes: storage.used_bytes(),
            inodes_free: storage.inodes_free,
            inodes: storage.inodes,
            inodes_used: storage.inodes_used(),
        }),
    };
    Summary { node, pods: round.pods.iter().map(|pod| of_pod(round.at, pod)).collect() }
}

fn of_pod(at: Timestamp, pod: &PodUsage) -> PodStats {
    let containers = pod.containers.iter().map(|container| ContainerStats {
        name: container.watched.declared.name.to_string(),
        start_time: Time(container.watched.started_at),
        cpu: cpu(at, &container.now),
        memory: memory(at, &container.now),
    });
    let total = pod.total();
    PodStats {
        pod_ref: pod.pod.clone(),
        start_time: Some(Time(pod.seen_at)),
        containers: containers.collect(),
        cpu: cpu(at, &total),
        memory: memory(at, &total),
        network: Some(NetworkStats {
            time: Time(at),
            name: INTERFACE.to_owned(),
            rx_bytes: pod.traffic.received_bytes,
            tx_bytes: pod.traffic.sent_bytes,
        }),
    }
}

fn cpu(at: Timestamp, now: &Sample) -> CpuStats {
    CpuStats {
        time: Time(at),
        usage_nano_cores: now.nanocores,
        usage_core_nano_seconds: u64::try_from(now.counts.cpu.as_nanos()).unwrap_or(u64::MAX),
        window_milliseconds: u64::try_from(now.window.as_millis()).unwrap_or(u64::MAX),
    }
}

fn memory(at: Timestamp, now: &Sample) -> MemoryStats {
    MemoryStats {
        time: Time(at),
        available_bytes: None,
        usage_bytes: now.counts.used_bytes(),
        working_set_bytes: now.counts.working_set_bytes,
        rss_bytes: now.counts.resident_bytes,
    }
}
