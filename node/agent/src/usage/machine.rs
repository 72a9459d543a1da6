//! Reads the machine's CPU and memory usage, or that of the enclosing container if the node runs in one.

use std::fs;
use std::time::Duration;

use isopod_docker::Cgroup;
use isopod_node_pod::stats::Counts;

/// The machine's usage and available memory.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Used {
    pub(super) counts: Counts,
    /// `None` if it cannot be read, such as when no file descriptor is free.
    pub(super) available_bytes: Option<u64>,
}

/// Reads the usage from the kernel. An unreadable counter is zero.
pub(super) fn used() -> Used {
    let text = |path| fs::read_to_string(path).unwrap_or_default();
    let mut used =
        used_of(&text("/proc/stat"), &text("/proc/meminfo"), rustix::param::clock_ticks_per_second());
    if let Some(own) = Cgroup::of_this_container() {
        used.counts = own.counts();
        // "max" means that there is no limit.
        if let Ok(limit) = text("/sys/fs/cgroup/memory.max").trim().parse::<u64>() {
            let left = limit.saturating_sub(used.counts.working_set_bytes);
            used.available_bytes = used.available_bytes.map(|bytes| bytes.min(left));
        }
    }
    used
}

fn used_of(stat: &str, meminfo: &str, ticks_per_second: u64) -> Used {
    let line = stat.lines().find_map(|line| line.strip_prefix("cpu ")).unwrap_or_default();
    let ticks: Vec<u64> = line.split_ascii_whitespace().map(|word| word.parse().unwrap_or(0)).collect();
    // Sums user, nice, system, irq and softirq, skipping idle and iowait. Guest time is included in user and nice.
    let busy: u64 =
        ticks.iter().take(7).enumerate().filter(|(at, _)| !matches!(at, 3 | 4)).map(|(_, ticks)| ticks).sum();
    let cpu = Duration::from_millis(busy.saturating_mul(1000) / ticks_per_second.max(1));
    let bytes = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()).unwrap_or(0) * 1024
    };
    let available_bytes = bytes("MemAvailable");
    let counts = Counts {
        cpu,
        working_set_bytes: bytes("MemTotal").saturating_sub(available_bytes),
        resident_bytes: bytes("AnonPages"),
        cache_bytes: bytes("Cached"),
        ..Counts::default()
    };
    Used { counts, available_bytes: Some(available_bytes).filter(|_| bytes("MemTotal") > 0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_not_used() {
        let stat = "cpu  100 20 30 4000 500 6 7 8 9 10\ncpu0 1 1 1 1 1 1 1 1 1 1\n";
        let meminfo =
            "MemTotal: 1000 kB\nMemFree: 1 kB\nMemAvailable:  600 kB\nCached: 50 kB\nAnonPages: 300 kB\n";
        let used = used_of(stat, meminfo, 100);
        assert_eq!(used.counts.cpu, Duration::from_millis(1630));
        assert_eq!((used.counts.working_set_bytes, used.available_bytes), (400 << 10, Some(600 << 10)));
        assert_eq!(used_of("", "", 100).available_bytes, None, "which is not: nothing is left");
        assert_eq!((used.counts.resident_bytes, used.counts.cache_bytes), (300 << 10, 50 << 10));
        assert_eq!(used_of("", "", 100), Used::default());
    }

    #[test]
    fn this_machine_uses_something() {
        assert!(used().counts.cpu > Duration::ZERO);
    }
}
