//! Container metrics for `/metrics/cadvisor` and `/metrics/resource`, with the names and labels that Kubernetes
//! dashboards use.

use std::fmt;
use std::sync::Arc;

use isopod_node_pod::machine::Machine;
use isopod_node_pod::metrics::{Metric, counter, encode_metrics, gauge};
use isopod_node_pod::stats::{Counts, DiskUsage};
use isopod_spec::stats::PodReference;
use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

use crate::sample::{ContainerInfo, Sample};
use crate::usage::{ContainerUsage, PodUsage, Snapshot};

/// The CFS period for CPU limits, in microseconds.
const PERIOD_US: f64 = 100_000.0;

/// The interface name under which dashboards expect a pod's traffic.
pub(crate) const INTERFACE: &str = "eth0";

/// A running container and the pod it belongs to.
struct Running<'a> {
    pod: &'a PodReference,
    container: &'a ContainerUsage,
    declared: &'a ContainerInfo,
    seen_at: Timestamp,
}

impl<'a> Running<'a> {
    fn all(round: &'a Snapshot) -> Vec<Running<'a>> {
        let containers = round.pods.iter().flat_map(|pod| {
            pod.containers.iter().map(|container| Running {
                pod: &pod.pod,
                container,
                declared: &container.watched.declared,
                seen_at: round.at,
            })
        });
        containers.collect()
    }

    fn counts(&self) -> &Counts {
        &self.container.now.counts
    }

    fn has_periods(&self) -> bool {
        self.declared.cpu_limit.is_some() || self.counts().periods > 0
    }

    fn labels(&self) -> [(&'static str, &'a str); 6] {
        let id = &*self.declared.id;
        [
            ("container", &*self.declared.name),
            ("id", id),
            ("image", &*self.declared.image),
            ("name", id.split_once("://").map_or(id, |(_, name)| name)),
            ("namespace", &self.pod.namespace),
            ("pod", &self.pod.name),
        ]
    }
}

/// A disk that a container used.
struct Disk<'a> {
    container: &'a Running<'a>,
    used: DiskUsage,
}

impl Disk<'_> {
    fn labels(&self) -> [(&'static str, &str); 7] {
        let [container, id, image, name, namespace, pod] = self.container.labels();
        [container, ("device", &self.used.device), id, image, name, namespace, pod]
    }
}

fn seconds(time: Timestamp) -> f64 {
    time.as_millisecond() as f64 / 1000.0
}

/// Exports `/metrics/cadvisor`. Reads some values from the kernel while encoding.
pub struct CadvisorCollector {
    /// The usage to report.
    pub round: Arc<Snapshot>,
    /// The machine's capacity.
    pub machine: Machine,
}

impl Collector for CadvisorCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let machine = [
            gauge::<Machine>("machine_cpu_cores", "Number of logical CPU cores", |machine| {
                Some(machine.cpus as f64)
            }),
            gauge("machine_memory_bytes", "Total memory of the machine", |machine| {
                Some(machine.memory_bytes as f64)
            }),
        ];
        encode_metrics(&mut encoder, &machine, std::slice::from_ref(&self.machine), |_| None::<NoLabelSet>)?;
        let running = Running::all(&self.round);
        encode_metrics(&mut encoder, &processor(), &running, |one| Some(one.labels()))?;
        encode_metrics(&mut encoder, &memory(), &running, |one| Some(one.labels()))?;
        encode_metrics(&mut encoder, &life(), &running, |one| Some(one.labels()))?;
        let disks = running.iter().flat_map(|one| {
            one.container.stats().disks().into_iter().map(move |used| Disk { container: one, used })
        });
        let disks: Vec<_> = disks.collect();
        encode_metrics(&mut encoder, &storage(), &disks, |disk| Some(disk.labels()))?;
        encode_metrics(&mut encoder, &network(), &self.round.pods, |own| {
            let PodReference { name, namespace, uid } = &own.pod;
            Some([("id", uid.as_str()), ("interface", INTERFACE), ("namespace", namespace), ("pod", name)])
        })?;
        encode_requests(&mut encoder, &running)
    }
}

fn processor<'a>() -> [Metric<Running<'a>>; 6] {
    [
        counter("container_cpu_usage_seconds", "Cumulative CPU time", |one| {
            Some(one.counts().cpu.as_secs_f64())
        }),
        counter("container_cpu_cfs_periods", "Elapsed CPU enforcement periods", |one| {
            Some(one.counts().periods as f64).filter(|_| one.has_periods())
        }),
        counter(
            "container_cpu_cfs_throttled_periods",
            "CPU enforcement periods in which the container was throttled",
            |one| Some(one.counts().throttled_periods as f64).filter(|_| one.has_periods()),
        ),
        counter(
            "container_cpu_cfs_throttled_seconds",
            "Total time for which the container was throttled",
            |one| one.declared.cpu_limit.map(|_| one.counts().throttled.as_secs_f64()),
        ),
        gauge("container_spec_cpu_period", "CPU enforcement period in microseconds", |one| {
            one.declared.cpu_limit.map(|_| PERIOD_US)
        }),
        gauge("container_spec_cpu_quota", "CPU quota per period in microseconds", |one| {
            one.declared.cpu_limit.map(|limit| limit.milli_value() as f64 / 1000.0 * PERIOD_US)
        }),
    ]
}

fn memory<'a>() -> [Metric<Running<'a>>; 6] {
    [
        gauge("container_memory_usage_bytes", "Memory usage, including the page cache", |one| {
            Some(one.counts().used_bytes() as f64)
        }),
        gauge("container_memory_working_set_bytes", "Working set: memory that cannot be reclaimed", |one| {
            Some(one.counts().working_set_bytes as f64)
        }),
        gauge("container_memory_rss", "Resident memory, excluding the page cache", |one| {
            Some(one.counts().resident_bytes as f64)
        }),
        gauge("container_memory_cache", "Page cache memory", |one| Some(one.counts().cache_bytes as f64)),
        gauge("container_memory_swap", "Swap usage", |one| {
            one.container.stats().swap_bytes().map(|bytes| bytes as f64)
        }),
        gauge("container_spec_memory_limit_bytes", "Memory limit, or 0 if there is none", |one| {
            Some(one.declared.memory_limit.map_or(0.0, |limit| limit.value() as f64))
        }),
    ]
}

fn storage<'a>() -> [Metric<Disk<'a>>; 4] {
    [
        counter("container_fs_reads", "Completed disk reads", |disk| Some(disk.used.reads as f64)),
        counter("container_fs_reads_bytes", "Bytes read from disk", |disk| Some(disk.used.read_bytes as f64)),
        counter("container_fs_writes", "Completed disk writes", |disk| Some(disk.used.writes as f64)),
        counter("container_fs_writes_bytes", "Bytes written to disk", |disk| {
            Some(disk.used.written_bytes as f64)
        }),
    ]
}

fn network() -> [Metric<PodUsage>; 2] {
    [
        counter("container_network_receive_bytes", "Bytes received by the pod", |pod| {
            Some(pod.traffic.received_bytes as f64)
        }),
        counter("container_network_transmit_bytes", "Bytes sent by the pod", |pod| {
            Some(pod.traffic.sent_bytes as f64)
        }),
    ]
}

fn life<'a>() -> [Metric<Running<'a>>; 4] {
    [
        gauge(
            "container_start_time_seconds",
            "Start time of the container in seconds since the Unix epoch",
            |one| Some(seconds(one.container.watched.started_at)),
        ),
        gauge("container_last_seen", "Time of the last sample in seconds since the Unix epoch", |one| {
            Some(seconds(one.seen_at))
        }),
        counter("container_oom_events", "Out-of-memory failures of the container's instances", |one| {
            one.container.stats().traps().map(|traps| traps.out_of_memory as f64)
        }),
        counter("isopod_container_traps", "Requests that trapped in the component", |one| {
            one.container.stats().traps().map(|traps| traps.total as f64)
        }),
    ]
}

/// Encodes the request latencies of containers that have served requests.
fn encode_requests(encoder: &mut DescriptorEncoder<'_>, running: &[Running<'_>]) -> fmt::Result {
    let mut asked =
        running.iter().filter_map(|one| Some((one, one.container.stats().latencies()?))).peekable();
    if asked.peek().is_none() {
        return Ok(());
    }
    let (name, help) =
        ("isopod_container_request_duration_seconds", "Time until the component began its response");
    let mut out = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    for (one, taken) in asked {
        let labels = one.labels();
        let mut out = out.encode_family(&labels)?;
        out.encode_histogram::<NoLabelSet>(taken.sum_seconds, taken.count(), &taken.buckets, None)?;
    }
    Ok(())
}

/// Exports `/metrics/resource`: CPU time and memory of the node, pods and containers.
pub struct ResourceCollector(pub Arc<Snapshot>);

impl Collector for ResourceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let node = [
            counter::<Sample>("node_cpu_usage_seconds", "Cumulative CPU time of the node", |now| {
                Some(now.counts.cpu.as_secs_f64())
            }),
            gauge("node_memory_working_set_bytes", "Working set of the node", |now| {
                Some(now.counts.working_set_bytes as f64)
            }),
        ];
        encode_metrics(&mut encoder, &node, std::slice::from_ref(&self.0.machine), |_| None::<NoLabelSet>)?;
        let pods: Vec<(&PodUsage, Sample)> = self.0.pods.iter().map(|pod| (pod, pod.total())).collect();
        let pod = [
            counter::<(&PodUsage, Sample)>(
                "pod_cpu_usage_seconds",
                "Cumulative CPU time of the pod",
                |(_, now)| Some(now.counts.cpu.as_secs_f64()),
            ),
            gauge("pod_memory_working_set_bytes", "Working set of the pod", |(_, now)| {
                Some(now.counts.working_set_bytes as f64)
            }),
        ];
        encode_metrics(&mut encoder, &pod, &pods, |(own, _)| {
            Some([("namespace", own.pod.namespace.as_str()), ("pod", own.pod.name.as_str())])
        })?;
        let running = Running::all(&self.0);
        let [usage, ..] = processor();
        let [_, working_set, ..] = memory();
        let [started, ..] = life();
        encode_metrics(&mut encoder, &[usage, working_set, started], &running, |one| {
            let (namespace, pod) = (one.pod.namespace.as_str(), one.pod.name.as_str());
            Some([("container", &*one.declared.name), ("namespace", namespace), ("pod", pod)])
        })?;
        let errors =
            [gauge::<()>("resource_scrape_error", "1 if collecting the metrics failed, otherwise 0", |()| {
                Some(0.0)
            })];
        encode_metrics(&mut encoder, &errors, &[()], |()| None::<NoLabelSet>)
    }
}

impl fmt::Debug for CadvisorCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Detailed")
    }
}

impl fmt::Debug for ResourceCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Brief")
    }
}
