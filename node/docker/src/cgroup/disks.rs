//! Reads a container's block I/O counters. They exclude reads from the page cache and writes that are not yet
//! flushed.

use std::collections::BTreeMap;
use std::fs;

use isopod_node_pod::stats::DiskUsage;

use super::{Cgroup, read};

/// Usage by device number, such as `8:0`, before device names are resolved.
type ByNumbers = BTreeMap<String, DiskUsage>;

impl Cgroup {
    /// The usage of each disk that was used. Empty if the kernel does not account for it.
    pub(crate) fn disks(&self) -> Vec<DiskUsage> {
        let used = match self {
            Self::V1 { blkio, .. } => {
                let text =
                    |name| blkio.as_ref().map(|directory| read(directory.join(name))).unwrap_or_default();
                let operations = text("blkio.throttle.io_serviced_recursive");
                v1(&operations, &text("blkio.throttle.io_service_bytes_recursive"))
            }
            Self::V2(directory) => v2(&read(directory.join("io.stat"))),
        };
        // The kernel also lists unused disks.
        let used = used.into_iter().filter(|(_, used)| *used != DiskUsage::default());
        let named = used.filter_map(|(numbers, used)| {
            let disk = fs::read_link(format!("/sys/dev/block/{numbers}")).ok()?;
            Some(DiskUsage { device: format!("/dev/{}", disk.file_name()?.to_str()?), ..used })
        });
        named.collect()
    }
}

/// Both texts have lines like `8:0 Read 4096`.
fn v1(operations: &str, bytes: &str) -> ByNumbers {
    let mut disks = ByNumbers::new();
    for (disk, kind, count) in operations.lines().filter_map(entry) {
        let used = disks.entry(disk.to_owned()).or_default();
        match kind {
            "Read" => used.reads = count,
            "Write" => used.writes = count,
            _ => {}
        }
    }
    for (disk, kind, count) in bytes.lines().filter_map(entry) {
        let used = disks.entry(disk.to_owned()).or_default();
        match kind {
            "Read" => used.read_bytes = count,
            "Write" => used.written_bytes = count,
            _ => {}
        }
    }
    disks
}

fn entry(line: &str) -> Option<(&str, &str, u64)> {
    let mut words = line.split_ascii_whitespace();
    Some((words.next()?, words.next()?, words.next()?.parse().ok()?))
}

/// Parses lines like `8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0`.
fn v2(stat: &str) -> ByNumbers {
    let disks = stat.lines().filter_map(|line| {
        let (disk, fields) = line.split_once(' ')?;
        let field = |name: &str| {
            let field = fields.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
            field.and_then(|number| number.parse().ok()).unwrap_or(0)
        };
        let used = DiskUsage {
            device: String::new(),
            reads: field("rios"),
            read_bytes: field("rbytes"),
            writes: field("wios"),
            written_bytes: field("wbytes"),
        };
        Some((disk.to_owned(), used))
    });
    disks.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_report_the_same_disk_usage() {
        let used =
            DiskUsage { reads: 2, read_bytes: 8192, writes: 1, written_bytes: 512, ..DiskUsage::default() };
        let want = ByNumbers::from([("8:0".to_owned(), used)]);
        let operations = "8:0 Read 2\n8:0 Write 1\n8:0 Sync 3\n8:0 Total 3\nTotal 3\n";
        let bytes = "8:0 Read 8192\n8:0 Write 512\n8:0 Total 8704\nTotal 8704\n";
        assert_eq!(v1(operations, bytes), want);
        assert_eq!(v2("8:0 rbytes=8192 wbytes=512 rios=2 wios=1 dbytes=7 dios=7\n"), want);
        // An unused disk, and no disk at all.
        assert_eq!(v2("253:0 \n").values().next(), Some(&DiskUsage::default()));
        assert_eq!((v1("Total 0\n", "Total 0\n"), v2("")), Default::default());
    }
}
