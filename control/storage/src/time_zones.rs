//! Loads time zones from the host's zoneinfo.

use std::collections::HashMap;
use std::path::Path;

use jiff::tz::TimeZone;

/// Standard zoneinfo locations.
const DIRECTORIES: [&str; 3] = ["/usr/share/zoneinfo", "/usr/lib/zoneinfo", "/etc/zoneinfo"];
/// Maximum size of a zone file; real ones are far smaller.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Whether this machine has zoneinfo, but no zone of this name.
pub(crate) fn is_unknown_zone(name: &str) -> bool {
    let knows = |name| DIRECTORIES.iter().any(|directory| read(Path::new(directory), name).is_some());
    !matches!(name, "UTC" | "Etc/UTC") && !knows(name) && knows("UTC")
}

/// A cache of loaded time zones.
#[derive(Debug, Default)]
pub struct Zones {
    known: HashMap<String, TimeZone>,
}

impl Zones {
    /// The zone of that name, or UTC without a name; `None` if the machine lacks it. Misses are not cached, since the
    /// zone may be installed later.
    pub fn get(&mut self, name: Option<&str>) -> Option<TimeZone> {
        let Some(name) = name.filter(|name| !matches!(*name, "UTC" | "Etc/UTC")) else {
            return Some(TimeZone::UTC);
        };
        if let Some(zone) = self.known.get(name) {
            return Some(zone.clone());
        }
        let zone = DIRECTORIES.iter().find_map(|directory| read(Path::new(directory), name))?;
        self.known.insert(name.to_owned(), zone.clone());
        Some(zone)
    }
}

/// The name was checked for path traversal when it was stored; it is checked again here, where it becomes a path.
fn read(directory: &Path, name: &str) -> Option<TimeZone> {
    let is_plain = |part: &str| !part.is_empty() && part != "." && part != "..";
    if !name.split('/').all(is_plain) {
        return None;
    }
    let path = directory.join(name);
    let facts =
        std::fs::metadata(&path).ok().filter(|facts| facts.is_file() && facts.len() <= FILE_BYTES_MAX);
    let bytes = facts.and_then(|_| std::fs::read(&path).ok())?;
    TimeZone::tzif(name, &bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_without_a_file_are_unknown_and_no_name_escapes_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("secret"), "no zone").unwrap();
        let inner = directory.path().join("inner");
        std::fs::create_dir(&inner).unwrap();
        std::fs::write(inner.join("broken"), "no zone").unwrap();
        for name in ["absent", "broken", "../secret", "/etc/passwd", ".", "a//b", ""] {
            assert!(read(&inner, name).is_none(), "{name:?}");
        }
        assert_eq!(Zones::default().get(None), Some(TimeZone::UTC));
        assert_eq!(Zones::default().get(Some("Etc/UTC")), Some(TimeZone::UTC));
    }
}
