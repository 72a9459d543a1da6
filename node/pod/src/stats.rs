//! The resource statistics that a runtime reports for a container.

use std::sync::Arc;
use std::time::Duration;

/// Reads the statistics of one container. The defaults stand for what a runtime does not measure.
///
/// Reading may block on files of the kernel.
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

/// What something has used so far, and holds now.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Counts {
    /// Processor time of all its threads.
    pub cpu: Duration,
    /// Time for which it had to wait because it had used up its limit.
    pub throttled: Duration,
    /// Periods of 100 ms in which it ran under a limit, and those in which it used that up.
    pub periods: u64,
    /// See `periods`.
    pub throttled_periods: u64,
    /// Memory that cannot be taken from it without harm.
    pub working_set_bytes: u64,
    /// Memory of its own, as opposed to copies of files.
    pub resident_bytes: u64,
    /// Copies of files.
    pub cache_bytes: u64,
}

impl Counts {
    /// Memory with all copies of files.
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

/// The requests that a container has answered.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Latencies {
    /// Seconds that all of them took together, each until its response began.
    pub sum_seconds: f64,
    /// How many took up to so many seconds, and more than the bound before. The last bound is [`f64::MAX`].
    pub buckets: Vec<(f64, u64)>,
}

impl Latencies {
    /// How many there are.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}

/// Failures of a container's guests: of single requests, after which it goes on serving, or of its command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traps {
    /// Guests that trapped.
    pub total: u64,
    /// Of these, for want of memory.
    pub out_of_memory: u64,
    /// The last one: the trap, then its stack, a line or more for each frame.
    pub last: Option<Arc<str>>,
}
