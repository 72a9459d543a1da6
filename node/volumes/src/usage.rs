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

/// From one look to the next, as upstream.
const PAUSE: Duration = Duration::from_secs(10);
/// Looking takes this part of the time at most: who has many files is looked at less often.
const SHARE: u32 = 20;
/// A folder counts as so much at least, so that its limit also bounds what there is to look through.
const LEAST_OF_A_FOLDER: u64 = 4096;

/// All such folders, by pod. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct SizeLimits {
    pods: watch::Sender<Pods>,
}

type Pods = HashMap<String, Arc<[LimitedDirectory]>>;

struct LimitedDirectory {
    path: PathBuf,
    volume: String,
    bytes: u64,
    /// As the pod writes it.
    limit: String,
}

/// A pod that must go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitExceeded {
    /// Its uid.
    pub uid: String,
    /// Why, in upstream's words.
    pub message: String,
}

impl LimitExceeded {
    /// How the kubelet calls what such a pod has to go for.
    pub const SIGNAL: &str = "emptydirfs.limit";
}

impl SizeLimits {
    /// Takes up the pod if it has such folders. `folders` has them by name, or will have them.
    pub(crate) fn add(&self, pod: &Pod, folders: &Path) {
        let limited = limited(pod, folders);
        if !limited.is_empty() {
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            self.pods.send_modify(|pods| drop(pods.insert(uid, limited)));
        }
    }

    pub(crate) fn remove(&self, uid: &str) {
        self.pods.send_if_modified(|pods| pods.remove(uid).is_some());
    }

    /// Waits until pods have outgrown a limit. Each is told once.
    pub(crate) async fn outgrown(&self) -> Vec<LimitExceeded> {
        let mut pause = PAUSE;
        loop {
            // The sender is in `self`.
            self.pods.subscribe().wait_for(|pods| !pods.is_empty()).await.ok();
            sleep(pause).await;
            let (pods, began) = (self.pods.borrow().clone(), Instant::now());
            let found = tokio::task::spawn_blocking(move || look(&pods)).await.unwrap_or_default();
            if !found.is_empty() {
                found.iter().for_each(|pod| self.remove(&pod.uid));
                return found;
            }
            pause = PAUSE.max(began.elapsed() * SHARE);
        }
    }
}

/// Those of which a folder has outgrown its limit.
fn look(pods: &Pods) -> Vec<LimitExceeded> {
    let outgrown = |(uid, folders): (&String, &Arc<[LimitedDirectory]>)| {
        Some(LimitExceeded {
            uid: uid.clone(),
            message: folders.iter().find_map(LimitedDirectory::outgrown)?,
        })
    };
    pods.iter().filter_map(outgrown).collect()
}

fn limited(pod: &Pod, folders: &Path) -> Arc<[LimitedDirectory]> {
    let volumes = spec(pod).volumes.iter().flatten();
    let limited = volumes.filter_map(|volume| {
        let source = volume.empty_dir.as_ref()?;
        Some(LimitedDirectory {
            path: folders.join(&volume.name),
            volume: volume.name.clone(),
            bytes: limit(source)?,
            limit: source.size_limit.clone()?.0,
        })
    });
    limited.collect()
}

impl LimitedDirectory {
    fn outgrown(&self) -> Option<String> {
        // One in memory cannot hold more than its size, and may be full.
        if is_mount(&self.path).unwrap_or(false) {
            return None;
        }
        let Self { volume, limit, .. } = self;
        let is_over = DirectoryUsage::until(&self.path, |taken| taken.bytes > self.bytes).bytes > self.bytes;
        is_over.then(|| format!("Usage of EmptyDir volume \"{volume}\" exceeds the limit \"{limit}\". "))
    }
}

/// What lies below a folder takes of its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectoryUsage {
    /// Bytes, by the blocks that are in use.
    pub bytes: u64,
    /// Files and folders.
    pub files: u64,
}

impl DirectoryUsage {
    /// Looks through all of it. Blocks on the disk.
    pub fn below(folder: &Path) -> Self {
        Self::until(folder, |_| false)
    }

    /// Looks through it until that is enough. What goes away meanwhile counts nothing, nor what is mounted there.
    fn until(folder: &Path, is_enough: impl Fn(&Self) -> bool) -> Self {
        let mut taken = Self::default();
        let visited = dirs::visit(folder, |found| {
            let bytes = u64::try_from(found.st_blocks).unwrap_or(0) * 512;
            let is_folder = FileType::from_raw_mode(found.st_mode).is_dir();
            taken.files += 1;
            taken.bytes += if is_folder { bytes.max(LEAST_OF_A_FOLDER) } else { bytes };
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

/// What a folder counts as that is too deep to be looked through: more than any limit, so that nothing can be hidden there.
const UNCOUNTABLE: DirectoryUsage = DirectoryUsage { bytes: 1 << 50, files: 1 << 40 };

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_pod_may_fill_its_folder_and_goes_when_it_has_outgrown_it() {
        let folders = TempDir::new().unwrap();
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"uid": "u"}, "spec": {"containers": [], "volumes": [
            {"name": "free", "emptyDir": {}}, {"name": "small", "emptyDir": {"sizeLimit": "64Ki"}}]}}))
            .unwrap();
        let write = |name: &str, size: usize| fs::write(folders.path().join(name), vec![1; size]).unwrap();
        for name in ["free", "small/in"] {
            fs::create_dir_all(folders.path().join(name)).unwrap();
        }
        write("free/a", 100_000);
        write("small/a", 50_000);
        let limited = SizeLimits::default();
        limited.add(&pod, folders.path());
        assert_eq!(look(&limited.pods.borrow()), []);
        write("small/in/b", 20_000);
        let message = "Usage of EmptyDir volume \"small\" exceeds the limit \"64Ki\". ".to_owned();
        assert_eq!(look(&limited.pods.borrow()), [LimitExceeded { uid: "u".into(), message }]);
        limited.remove("u");
        assert_eq!(look(&limited.pods.borrow()), []);
    }
}
