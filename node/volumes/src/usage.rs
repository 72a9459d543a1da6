//! Measures directories periodically, and reports pods whose volumes exceed their size limit.

use std::collections::HashMap;
use std::iter::Sum;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use isopod_node_pod::dirs::{self, VisitOutcome};
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::Pod;
use rustix::fs::FileType;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::empty_dir::{is_mount, limit};

/// Interval between scans, as upstream.
const PAUSE: Duration = Duration::from_secs(10);
/// The pause is at least this multiple of a scan's duration, so that volumes with many files are scanned less often.
const SHARE: u32 = 20;
/// Minimum size counted per directory, so that a size limit also bounds the work of a scan.
const DIRECTORY_BYTES_MIN: u64 = 4096;

/// The directories with size limits, by pod. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct SizeLimits {
    pods: watch::Sender<Pods>,
}

type Pods = HashMap<String, Arc<[LimitedDirectory]>>;

struct LimitedDirectory {
    path: PathBuf,
    volume: String,
    bytes: u64,
    /// As written in the pod spec.
    limit: String,
}

/// A pod that must be evicted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitExceeded {
    /// The pod's UID.
    pub uid: String,
    /// The reason, in upstream's wording.
    pub message: String,
}

impl LimitExceeded {
    /// The kubelet's eviction signal for such a pod.
    pub const SIGNAL: &str = "emptydirfs.limit";
}

impl SizeLimits {
    /// Tracks the pod if it has volumes with size limits. `parent` is their parent directory; they need not exist yet.
    pub(crate) fn add(&self, pod: &Pod, parent: &Path) {
        let limited = limited(pod, parent);
        if !limited.is_empty() {
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            self.pods.send_modify(|pods| drop(pods.insert(uid, limited)));
        }
    }

    pub(crate) fn remove(&self, uid: &str) {
        self.pods.send_if_modified(|pods| pods.remove(uid).is_some());
    }

    /// Waits until pods exceed a limit. Each pod is reported once.
    pub(crate) async fn outgrown(&self) -> Vec<LimitExceeded> {
        let mut pause = PAUSE;
        loop {
            // The sender is in `self`.
            self.pods.subscribe().wait_for(|pods| !pods.is_empty()).await.ok();
            sleep(pause).await;
            let (pods, began) = (self.pods.borrow().clone(), Instant::now());
            let found = tokio::task::spawn_blocking(move || scan(&pods)).await.unwrap_or_default();
            if !found.is_empty() {
                found.iter().for_each(|pod| self.remove(&pod.uid));
                return found;
            }
            pause = PAUSE.max(began.elapsed() * SHARE);
        }
    }
}

/// Returns the pods with a directory over its limit.
fn scan(pods: &Pods) -> Vec<LimitExceeded> {
    let outgrown = |(uid, directories): (&String, &Arc<[LimitedDirectory]>)| {
        Some(LimitExceeded {
            uid: uid.clone(),
            message: directories.iter().find_map(LimitedDirectory::outgrown)?,
        })
    };
    pods.iter().filter_map(outgrown).collect()
}

fn limited(pod: &Pod, parent: &Path) -> Arc<[LimitedDirectory]> {
    let volumes = spec(pod).volumes.iter().flatten();
    let limited = volumes.filter_map(|volume| {
        let source = volume.empty_dir.as_ref()?;
        Some(LimitedDirectory {
            path: parent.join(&volume.name),
            volume: volume.name.clone(),
            bytes: limit(source)?,
            limit: source.size_limit.clone()?.0,
        })
    });
    limited.collect()
}

impl LimitedDirectory {
    fn outgrown(&self) -> Option<String> {
        // A tmpfs enforces its own size, and may legitimately be full.
        if is_mount(&self.path).unwrap_or(false) {
            return None;
        }
        let Self { volume, limit, .. } = self;
        let is_over = DirectoryUsage::until(&self.path, |taken| taken.bytes > self.bytes).bytes > self.bytes;
        is_over.then(|| format!("Usage of EmptyDir volume \"{volume}\" exceeds the limit \"{limit}\". "))
    }
}

/// The disk usage of a directory's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectoryUsage {
    /// Bytes in allocated blocks.
    pub bytes: u64,
    /// The number of files and directories.
    pub files: u64,
}

impl DirectoryUsage {
    /// Scans the whole directory. Blocks on the disk.
    pub fn below(directory: &Path) -> Self {
        Self::until(directory, |_| false)
    }

    /// Scans until `is_enough` returns true. Skips entries deleted meanwhile, and other mounts.
    fn until(directory: &Path, is_enough: impl Fn(&Self) -> bool) -> Self {
        let mut taken = Self::default();
        let visited = dirs::visit(directory, |found| {
            let bytes = u64::try_from(found.st_blocks).unwrap_or(0) * 512;
            let is_directory = FileType::from_raw_mode(found.st_mode).is_dir();
            taken.files += 1;
            taken.bytes += if is_directory { bytes.max(DIRECTORY_BYTES_MIN) } else { bytes };
            is_enough(&taken)
        });
        if visited == VisitOutcome::TooDeep { UNCOUNTABLE } else { taken }
    }
}

impl Sum for DirectoryUsage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            bytes: sum.bytes + one.bytes,
            files: sum.files + one.files,
        })
    }
}

/// The usage reported for a directory too deep to scan. It exceeds every limit, so that nothing can be hidden there.
const UNCOUNTABLE: DirectoryUsage = DirectoryUsage { bytes: 1 << 50, files: 1 << 40 };

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_pod_may_fill_its_directory_and_is_reported_beyond_the_limit() {
        let parent = TempDir::new().unwrap();
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"uid": "u"}, "spec": {"containers": [], "volumes": [
            {"name": "free", "emptyDir": {}}, {"name": "small", "emptyDir": {"sizeLimit": "64Ki"}}]}}))
            .unwrap();
        let write = |name: &str, size: usize| fs::write(parent.path().join(name), vec![1; size]).unwrap();
        for name in ["free", "small/in"] {
            fs::create_dir_all(parent.path().join(name)).unwrap();
        }
        write("free/a", 100_000);
        write("small/a", 50_000);
        let limited = SizeLimits::default();
        limited.add(&pod, parent.path());
        assert_eq!(scan(&limited.pods.borrow()), []);
        write("small/in/b", 20_000);
        let message = "Usage of EmptyDir volume \"small\" exceeds the limit \"64Ki\". ".to_owned();
        assert_eq!(scan(&limited.pods.borrow()), [LimitExceeded { uid: "u".into(), message }]);
        limited.remove("u");
        assert_eq!(scan(&limited.pods.borrow()), []);
    }
}
