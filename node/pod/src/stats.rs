//! The resource statistics that a runtime reports for a container.

use std::sync::Arc;
use std::time::Duration;

/// Reads the statistics of one container. The defaults apply to values that a runtime does not measure.
///
/// Reading may block on kernel files.
pub trait StatsSource: Send + Sync {
    /// CPU and memory usage.
    fn counts(&self) -> Counts;

    /// The share of contended CPUs that the runtime itself enforces: 1024 for one core.
    fn cpu_weight(&self) -> Option<u64> {
        None
    }

    /// The number of processes and threads.
    fn processes(&self) -> u64 {
        0
    }

    /// Memory in swap space.
    fn swap_bytes(&self) -> Option<u64> {
        None
    }

    /// Shared memory, including files in tmpfs.
    fn shared_bytes(&self) -> u64 {
        0
    }

    /// I/O on each disk that the container has used.
    fn disks(&self) -> Vec<DiskUsage> {
        Vec::new()
    }

    /// Latencies of the requests that the container has served.
    fn latencies(&self) -> Option<Latencies> {
        None
    }

    /// Failures of the container's guests.
    fn traps(&self) -> Option<Traps> {
        None
    }
}

/// Cumulative CPU usage and current memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    /// CPU time of all threads.
    pub cpu: Duration,
    /// Time spent throttled by the CPU limit.
    pub throttled: Duration,
    /// Periods of 100 ms in which it ran under a CPU limit.
    pub periods: u64,
    /// Periods in which it used up that limit.
    pub throttled_periods: u64,
    /// Memory that cannot be reclaimed without harm.
    pub working_set_bytes: u64,
    /// Anonymous memory, as opposed to page cache.
    pub resident_bytes: u64,
    /// Page cache.
    pub cache_bytes: u64,
}

impl Counts {
    /// Memory including all page cache.
    pub fn used_bytes(&self) -> u64 {
        self.working_set_bytes.max(self.resident_bytes + self.cache_bytes)
    }

    /// The sum of both.
    pub fn plus(&self, other: &Self) -> Self {
        Self {
            cpu: self.cpu + other.cpu,
            throttled: self.throttled + other.throttled,
            periods: self.periods + other.periods,
            throttled_periods: self.throttled_periods + other.throttled_periods,
            working_set_bytes: self.working_set_bytes + other.working_set_bytes,
            resident_bytes: self.resident_bytes + other.resident_bytes,
            cache_bytes: self.cache_bytes + other.cache_bytes,
        }
    }
}

/// Cumulative I/O on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// The device, such as `/dev/sda`.
    pub device: String,
    /// Read operations.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Write operations.
    pub writes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// The latencies of the requests that a container has served.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Latencies {
    /// The sum of all latencies, each measured until the response began.
    pub sum_seconds: f64,
    /// Upper bounds in seconds, each with its non-cumulative count. The last bound is [`f64::MAX`].
    pub buckets: Vec<(f64, u64)>,
}

impl Latencies {
    /// The number of requests.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}

/// Failures of a container's guests: of single requests, after which it continues serving, or of its command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traps {
    /// Guests that trapped.
    pub total: u64,
    /// Traps that were caused by running out of memory.
    pub out_of_memory: u64,
    /// The last one: the trap, then its stack, a line or more for each frame.
    pub last: Option<Arc<str>>,
}
