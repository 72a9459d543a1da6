//! Reads a container's resource usage from cgroup v1 or v2 files. The daemon takes a second to report the same
//! figures.

mod disks;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use isopod_node_pod::stats::Counts;

const ROOT: &str = "/sys/fs/cgroup";

/// The control group of a container.
#[derive(Debug, PartialEq)]
pub enum Cgroup {
    /// cgroup v1: one directory per controller.
    V1 {
        /// The directory for CPU accounting.
        cpuacct: PathBuf,
        /// The directory for CPU limits.
        cpu: PathBuf,
        /// The directory for memory.
        memory: PathBuf,
        /// The directory for block I/O accounting, if there is one.
        blkio: Option<PathBuf>,
    },
    /// cgroup v2: a single directory.
    V2(PathBuf),
}

impl Cgroup {
    /// The cgroup of a process.
    pub(crate) fn of_process(pid: u32) -> Option<Self> {
        Self::of_list(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
    }

    /// The cgroup of the container that this program runs in, if any. Only in a container does the root directory have
    /// usage counters.
    pub fn of_this_container() -> Option<Self> {
        let topmost = PathBuf::from(ROOT);
        topmost.join("memory.current").exists().then_some(Self::V2(topmost))
    }

    /// Parses the `ID:controllers:/path` lines of `/proc/PID/cgroup`.
    fn of_list(list: &str) -> Option<Self> {
        let path_of = |wanted: &str| {
            list.lines().find_map(|line| {
                let (_, rest) = line.split_once(':')?;
                let (kinds, path) = rest.split_once(':')?;
                kinds.split(',').any(|kind| kind == wanted).then(|| path.trim_start_matches('/'))
            })
        };
        let below = |kind: &str| path_of(kind).map(|path| PathBuf::from(ROOT).join(kind).join(path));
        match (below("cpuacct"), below("cpu"), below("memory")) {
            (Some(cpuacct), Some(cpu), Some(memory)) => {
                Some(Self::V1 { cpuacct, cpu, memory, blkio: below("blkio") })
            }
            _ => path_of("").map(|path| Self::V2(PathBuf::from(ROOT).join(path))),
        }
    }

    /// The number of processes in the cgroup.
    pub(crate) fn processes(&self) -> u64 {
        let (Self::V1 { memory: directory, .. } | Self::V2(directory)) = self;
        read(directory.join("cgroup.procs")).lines().count() as u64
    }

    /// Swap usage; `None` if the kernel does not account for it.
    pub(crate) fn swap_bytes(&self) -> Option<u64> {
        match self {
            Self::V1 { memory, .. } => found(&read(memory.join("memory.stat")), "total_swap"),
            Self::V2(directory) => read(directory.join("memory.swap.current")).trim().parse().ok(),
        }
    }

    /// Shared memory usage, which includes files written to memory-backed volumes.
    pub(crate) fn shared_bytes(&self) -> u64 {
        match self {
            Self::V1 { memory, .. } => value(&read(memory.join("memory.stat")), "total_shmem"),
            Self::V2(directory) => value(&read(directory.join("memory.stat")), "shmem"),
        }
    }

    /// Cumulative and current usage. Zero once the container has exited.
    pub fn counts(&self) -> Counts {
        match self {
            Self::V1 { cpuacct, cpu, memory, .. } => {
                let number = |path: PathBuf| read(path).trim().parse().unwrap_or(0);
                let (stat, limit) = (read(memory.join("memory.stat")), read(cpu.join("cpu.stat")));
                let used_bytes: u64 = number(memory.join("memory.usage_in_bytes"));
                Counts {
                    cpu: Duration::from_nanos(number(cpuacct.join("cpuacct.usage"))),
                    throttled: Duration::from_nanos(value(&limit, "throttled_time")),
                    periods: value(&limit, "nr_periods"),
                    throttled_periods: value(&limit, "nr_throttled"),
                    working_set_bytes: used_bytes.saturating_sub(value(&stat, "total_inactive_file")),
                    resident_bytes: value(&stat, "total_rss"),
                    cache_bytes: value(&stat, "total_cache"),
                }
            }
            Self::V2(directory) => {
                let (cpu, stat) = (read(directory.join("cpu.stat")), read(directory.join("memory.stat")));
                let used_bytes: u64 = read(directory.join("memory.current")).trim().parse().unwrap_or(0);
                Counts {
                    cpu: Duration::from_micros(value(&cpu, "usage_usec")),
                    throttled: Duration::from_micros(value(&cpu, "throttled_usec")),
                    periods: value(&cpu, "nr_periods"),
                    throttled_periods: value(&cpu, "nr_throttled"),
                    working_set_bytes: used_bytes.saturating_sub(value(&stat, "inactive_file")),
                    resident_bytes: value(&stat, "anon"),
                    cache_bytes: value(&stat, "file"),
                }
            }
        }
    }
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// The number on the line that starts with `name`.
fn found(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.trim().parse().ok())
}

fn value(text: &str, name: &str) -> u64 {
    found(text, name).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_process_is_found_in_either_version() {
        let v1 = |path: &str| Cgroup::V1 {
            cpuacct: format!("/sys/fs/cgroup/cpuacct/{path}").into(),
            cpu: format!("/sys/fs/cgroup/cpu/{path}").into(),
            memory: format!("/sys/fs/cgroup/memory/{path}").into(),
            blkio: None,
        };
        for (list, want) in [
            (
                "0::/system.slice/docker-a.scope\n",
                Some(Cgroup::V2("/sys/fs/cgroup/system.slice/docker-a.scope".into())),
            ),
            ("5:memory:/docker/a\n4:cpu,cpuacct:/docker/a\n0::/\n", Some(v1("docker/a"))),
            ("5:memory:/docker/a\n2:cpuacct:/docker/a\n1:cpu:/docker/a\n0::/\n", Some(v1("docker/a"))),
            ("", None),
        ] {
            assert_eq!(Cgroup::of_list(list), want, "{list}");
        }
    }

    #[test]
    fn the_kernels_numbers_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let write = |at: &Path, name: &str, text: &str| fs::write(at.join(name), text).unwrap();
        let at = directory.path();
        write(
            at,
            "cpu.stat",
            "usage_usec 2500000\nuser_usec 1\nnr_periods 9\nnr_throttled 2\nthrottled_usec 7\nthrottled_time 7000\n",
        );
        write(at, "memory.current", "1000\n");
        write(
            at,
            "memory.stat",
            "anon 300\nfile 600\ninactive_file 400\ntotal_rss 300\ntotal_cache 600\ntotal_inactive_file 400\ntotal_swap 70\n",
        );
        write(at, "cpuacct.usage", "2500000000\n");
        write(at, "cgroup.procs", "17\n18\n");
        write(at, "memory.swap.current", "70\n");
        write(at, "memory.usage_in_bytes", "1000\n");
        let want = Counts {
            cpu: Duration::from_millis(2500),
            throttled: Duration::from_micros(7),
            periods: 9,
            throttled_periods: 2,
            working_set_bytes: 600,
            resident_bytes: 300,
            cache_bytes: 600,
        };
        assert_eq!(Cgroup::V2(at.into()).counts(), want);
        let v1 = Cgroup::V1 { cpuacct: at.into(), cpu: at.into(), memory: at.into(), blkio: None };
        assert_eq!(v1.counts(), want);
        assert_eq!((v1.swap_bytes(), Cgroup::V2(at.into()).swap_bytes()), (Some(70), Some(70)));
        assert_eq!(Cgroup::V2(at.into()).processes(), 2);
        let ended = Cgroup::V2("/nowhere".into());
        assert_eq!((ended.counts(), ended.swap_bytes()), (Counts::default(), None));
    }
}
