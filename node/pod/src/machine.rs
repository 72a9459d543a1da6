//! Reads the machine's capacity and system information, and the usage of its file systems.

use std::fs;
use std::path::Path;

/// Properties of the machine. A value that cannot be read is empty or zero.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Machine {
    /// Cores that this process may use.
    pub cpus: usize,
    /// Total memory, or the cgroup's limit if that is lower.
    pub memory_bytes: u64,
    /// The size of the file system that holds the node's data.
    pub storage_bytes: u64,
    /// As `uname -r`.
    pub kernel: String,
    /// The human-readable name of the operating system.
    pub os_image: String,
    /// The architecture's Go name, as in Kubernetes' node labels.
    pub architecture: &'static str,
    /// Identifies this installation.
    pub machine_id: String,
    /// Changes with each boot.
    pub boot_id: String,
}

impl Machine {
    /// Reads the properties; `data` is the node's data directory.
    pub fn read(data: &Path) -> Self {
        let text =
            |path: &str| fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default();
        Self {
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory(
                &text("/proc/meminfo"),
                &[text("/sys/fs/cgroup/memory.max"), text("/sys/fs/cgroup/memory/memory.limit_in_bytes")],
            ),
            storage_bytes: Storage::read(data).map_or(0, |storage| storage.capacity_bytes),
            kernel: text("/proc/sys/kernel/osrelease"),
            os_image: os_image(&text("/etc/os-release")),
            architecture: architecture(),
            machine_id: text("/etc/machine-id"),
            boot_id: text("/proc/sys/kernel/random/boot_id"),
        }
    }
}

/// The capacity and usage of a file system.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Storage {
    /// The size of the file system.
    pub capacity_bytes: u64,
    /// Free space, including that reserved for root.
    pub free_bytes: u64,
    /// Free space available to unprivileged users.
    pub available_bytes: u64,
    /// The number of inodes.
    pub inodes: u64,
    /// Unused inodes.
    pub inodes_free: u64,
}

impl Storage {
    /// Reads the usage of the file system that holds this directory.
    pub fn read(directory: &Path) -> Option<Self> {
        let fs = rustix::fs::statvfs(directory).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(fs.f_frsize);
        Some(Self {
            capacity_bytes: bytes(fs.f_blocks),
            free_bytes: bytes(fs.f_bfree),
            available_bytes: bytes(fs.f_bavail),
            inodes: fs.f_files,
            inodes_free: fs.f_ffree,
        })
    }

    /// Space in use.
    pub fn used_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.free_bytes)
    }

    /// Inodes in use.
    pub fn inodes_used(&self) -> u64 {
        self.inodes.saturating_sub(self.inodes_free)
    }
}

/// The machine's memory, or the lowest of the limits if that is lower.
fn memory(meminfo: &str, limits: &[String]) -> u64 {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let total =
        total.and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()).unwrap_or(0) * 1024;
    // "max" and the huge number of cgroup v1 mean that there is no limit.
    limits.iter().filter_map(|limit| limit.parse::<u64>().ok()).fold(total, u64::min)
}

fn os_image(os_release: &str) -> String {
    let name = os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.map_or_else(|| "Linux".to_owned(), |name| name.trim_matches('"').to_owned())
}

/// The CPU architecture, as named in images.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_limit_counts_as_the_machines_memory() {
        let meminfo = "MemTotal:       2048 kB\nMemFree: 1 kB\n";
        let limits = |limits: &[&str]| limits.iter().map(|limit| (*limit).to_owned()).collect::<Vec<_>>();
        assert_eq!(memory(meminfo, &[]), 2048 * 1024);
        assert_eq!(memory(meminfo, &limits(&["max", "9223372036854771712", ""])), 2048 * 1024);
        assert_eq!(memory(meminfo, &limits(&["1000"])), 1000);
    }

    #[test]
    fn the_systems_name_is_found() {
        assert_eq!(os_image("ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n"), "Debian GNU/Linux 12");
        assert_eq!(os_image(""), "Linux");
    }
}
