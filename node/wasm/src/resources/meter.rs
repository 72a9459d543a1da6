//! The usage counters of one container: CPU, memory and request latency.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use isopod_node_pod::stats::{Counts, Latencies};

use crate::resources::memory::Growth;
use crate::scheduling::CpuAccount;

/// The bucket bounds for the time until a response begins, in microseconds. A fresh instance that only responds takes
/// less than the first.
const BOUNDS_US: [u64; 14] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000,
    10_000_000,
];

/// The counters of one container.
pub struct Meter {
    pub(crate) cpu: Arc<CpuAccount>,
    pub(crate) memory: Memory,
    /// The part of the memory that counts against the instances' shared limit.
    pub(crate) growth: Growth,
    /// The memory limit in bytes after a resize; 0 before the first.
    resized_limit: AtomicUsize,

    /// Allocated on the first request, since most pods are idle.
    requests: OnceLock<Box<Requests>>,
}

/// Linear memory and tables of all instances of a container.
#[derive(Default)]
pub(crate) struct Memory {
    held_bytes: AtomicU64,
    /// The peak since the last reading.
    most_bytes: AtomicU64,
}

#[derive(Default)]
struct Requests {
    /// One counter for each bound, plus an overflow bucket.
    answered: [AtomicU64; BOUNDS_US.len() + 1],
    total_ns: AtomicU64,
}

impl Default for Meter {
    fn default() -> Self {
        Self::new(None, None)
    }
}

impl Meter {
    /// Creates the counters of a container with this CPU limit and request, in millicores.
    pub(crate) fn new(cpu_limit_millis: Option<u32>, cpu_request_millis: Option<u32>) -> Self {
        Self {
            cpu: Arc::new(CpuAccount::new(cpu_limit_millis, cpu_request_millis)),
            memory: Memory::default(),
            growth: Growth::default(),
            resized_limit: AtomicUsize::new(0),

            requests: OnceLock::new(),
        }
    }

    /// The CPU shares: 1024 for each requested core.
    pub(crate) fn cpu_weight(&self) -> u64 {
        self.cpu.shares()
    }

    /// Replaces the memory limit of all instances, including live ones.
    pub(crate) fn set_memory_limit(&self, bytes: Option<u64>) {
        let bytes = bytes.map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        self.resized_limit.store(bytes, Ordering::Relaxed);
    }

    /// The memory limit, if a resize has replaced the one that the container started with.
    pub(crate) fn resized_memory_limit(&self) -> Option<usize> {
        Some(self.resized_limit.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Records a request whose response began after `took`.
    pub(crate) fn answered(&self, took: Duration) {
        let requests = self.requests.get_or_init(Box::default);
        let took_ns = isopod_retry::nanos(took);
        let bucket = BOUNDS_US.partition_point(|bound_us| bound_us * 1000 < took_ns);
        requests.answered[bucket].fetch_add(1, Ordering::Relaxed);
        requests.total_ns.fetch_add(took_ns, Ordering::Relaxed);
    }

    /// The usage so far. Memory is the peak since the last call, because many instances live for less than a
    /// millisecond and sampling would miss them.
    pub fn counts(&self) -> Counts {
        let memory_bytes = self.memory.take_most();
        let (periods, throttled_periods) = self.cpu.periods();
        Counts {
            periods,
            throttled_periods,
            cpu: self.cpu.used(),
            throttled: self.cpu.throttled(),
            working_set_bytes: memory_bytes,
            resident_bytes: memory_bytes,
            ..Counts::default()
        }
    }

    /// The latencies of all requests so far; `None` if there were none.
    pub fn latencies(&self) -> Option<Latencies> {
        let requests = self.requests.get()?;
        let bounds = BOUNDS_US.iter().map(|bound_us| Duration::from_micros(*bound_us).as_secs_f64());
        let counts = requests.answered.iter().map(|count| count.load(Ordering::Relaxed));
        let total = Duration::from_nanos(requests.total_ns.load(Ordering::Relaxed));
        Some(Latencies {
            sum_seconds: total.as_secs_f64(),
            buckets: bounds.chain([f64::MAX]).zip(counts).collect(),
        })
    }
}

impl Memory {
    pub(crate) fn grow(&self, by_bytes: usize) {
        let held_bytes = self.held_bytes.fetch_add(by_bytes as u64, Ordering::Relaxed) + by_bytes as u64;
        if held_bytes > self.most_bytes.load(Ordering::Relaxed) {
            self.most_bytes.fetch_max(held_bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn shrink(&self, by_bytes: usize) {
        self.held_bytes.fetch_sub(by_bytes as u64, Ordering::Relaxed);
    }

    fn take_most(&self) -> u64 {
        let held_bytes = self.held_bytes.load(Ordering::Relaxed);
        self.most_bytes.swap(held_bytes, Ordering::Relaxed).max(held_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_sorted_by_the_time_they_took() {
        let meter = Meter::default();
        assert_eq!(meter.latencies(), None);
        for took_us in [20, 100, 101, 60_000_000] {
            meter.answered(Duration::from_micros(took_us));
        }
        let latencies = meter.latencies().unwrap();
        assert_eq!(latencies.count(), 4);
        assert_eq!(latencies.buckets[..3], [(0.0001, 2), (0.00025, 1), (0.0005, 0)]);
        assert_eq!(latencies.buckets.last(), Some(&(f64::MAX, 1)));
        assert!((latencies.sum_seconds - 60.000_221).abs() < 1e-9);
    }

    #[test]
    fn freed_memory_is_reported_once() {
        let meter = Meter::default();
        meter.memory.grow(300);
        meter.memory.grow(200);
        meter.memory.shrink(400);
        assert_eq!(meter.counts().working_set_bytes, 500);
        assert_eq!(meter.counts().working_set_bytes, 100);
    }
}
