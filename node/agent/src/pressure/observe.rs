//! Reads the machine's available memory, disk space, inodes and process ids.

use std::fs;
use std::path::PathBuf;

use isopod_node_pod::logs::PodRef;
use isopod_node_pod::machine::{self, Storage};
use isopod_node_volumes::DirectoryUsage;
use isopod_spec::stats::PodReference;

use super::Files;
use super::plan::{Level, Observed};
use crate::usage;

/// The machine's constant properties.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    data_dir: PathBuf,
    memory_bytes: u64,
}

impl Machine {
    /// Disk readings refer to the file system that contains `data_dir`.
    pub(super) fn new(data_dir: PathBuf) -> Self {
        let memory_bytes = machine::Machine::read(&data_dir).memory_bytes;
        Self { data_dir, memory_bytes }
    }

    /// Reads the current values from the kernel. Blocks.
    pub(super) fn observe(&self) -> Observed {
        let (storage, inodes) = Storage::read(&self.data_dir).map_or_else(Default::default, |storage| {
            let bytes = Level { available: storage.available_bytes, capacity: storage.capacity_bytes };
            (bytes, Level { available: storage.inodes_free, capacity: storage.inodes })
        });
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Observed {
            memory: usage::available_bytes()
                .map_or_else(Level::default, |available| Level { available, capacity: self.memory_bytes }),
            storage,
            inodes,
            processes: processes(
                &text("/proc/sys/kernel/pid_max"),
                &text("/proc/sys/kernel/threads-max"),
                &text("/proc/loadavg"),
            ),
        }
    }
}

/// The limit on processes and threads, and how many remain. The fourth field of `load` is `running/total`.
fn processes(pid_max: &str, threads_max: &str, load: &str) -> Level {
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let capacity = number(pid_max).into_iter().chain(number(threads_max)).min();
    let all = load.split(' ').nth(3).and_then(|word| number(word.split_once('/')?.1));
    match (capacity, all) {
        (Some(capacity), Some(all)) => Level { available: capacity.saturating_sub(all), capacity },
        _ => Level::default(),
    }
}

impl Files {
    /// A pod's disk usage except for writable layers: its ephemeral volumes, its logs, and the writable files that are
    /// mounted into its Docker containers.
    pub(super) fn taken(&self, pod: &PodReference) -> DirectoryUsage {
        let log = PodRef { namespace: pod.namespace.clone(), name: pod.name.clone(), uid: pod.uid.clone() };
        let of_docker = self.docker.as_ref().map(|docker| docker.pod_folder(&pod.uid));
        let directories =
            [self.volumes.folder(&pod.uid), self.logs.pod_folder(&log)].into_iter().chain(of_docker);
        directories.map(|path| DirectoryUsage::below(&path)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lower_limit_of_processes_counts() {
        let load = "0.50 0.40 0.30 2/300 4711\n";
        assert_eq!(processes("4194304\n", "1000\n", load), Level { available: 700, capacity: 1000 });
        assert_eq!(processes("200", "1000", load), Level { available: 0, capacity: 200 });
        assert_eq!(processes("200", "1000", ""), Level::default());
    }

    #[test]
    fn this_machine_has_something_left() {
        let observed = Machine::new(std::env::temp_dir()).observe();
        for level in [observed.memory, observed.storage, observed.processes] {
            assert!(level.available > 0 && level.available <= level.capacity, "{observed:?}");
        }
    }
}
