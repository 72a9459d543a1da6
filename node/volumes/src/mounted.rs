//! Tracks desired and mounted volumes for metrics, and measures the usage of claims.
//!
//! Projected volumes are counted from their own table instead, since nearly every pod has one.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use isopod_node_pod::machine::Storage;
use isopod_node_pod::volume_refs::ClaimRef;
use k8s_openapi::api::core::v1::Volume;

/// Timeout for an unresponsive file system.
const STATFS_TIMEOUT: Duration = Duration::from_secs(3);

/// The type of a volume, by the kubelet's plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Plugin {
    ConfigMap,
    DownwardApi,
    EmptyDir,
    HostPath,
    Image,
    /// Includes all claims, whose volumes are local directories.
    Local,
    /// An unsupported type: the volume will never be ready.
    Other,
    Projected,
    Secret,
}

impl Plugin {
    pub(crate) fn of(volume: &Volume) -> Self {
        match volume {
            Volume { config_map: Some(_), .. } => Self::ConfigMap,
            Volume { downward_api: Some(_), .. } => Self::DownwardApi,
            Volume { empty_dir: Some(_), .. } => Self::EmptyDir,
            Volume { host_path: Some(_), .. } => Self::HostPath,
            Volume { image: Some(_), .. } => Self::Image,
            Volume { persistent_volume_claim: Some(_), .. } | Volume { ephemeral: Some(_), .. } => {
                Self::Local
            }
            Volume { projected: Some(_), .. } => Self::Projected,
            Volume { secret: Some(_), .. } => Self::Secret,
            _ => Self::Other,
        }
    }

    /// The kubelet's name for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ConfigMap => "kubernetes.io/configmap",
            Self::DownwardApi => "kubernetes.io/downward-api",
            Self::EmptyDir => "kubernetes.io/empty-dir",
            Self::HostPath => "kubernetes.io/host-path",
            Self::Image => "kubernetes.io/image",
            Self::Local => "kubernetes.io/local-volume",
            Self::Other => "N/A",
            Self::Projected => "kubernetes.io/projected",
            Self::Secret => "kubernetes.io/secret",
        }
    }

    /// Whether the table of projected volumes tracks this type.
    pub(crate) fn is_in_table(self) -> bool {
        matches!(self, Self::ConfigMap | Self::DownwardApi | Self::Other | Self::Projected | Self::Secret)
    }
}

/// Volume counts by type.
pub(crate) type Totals = BTreeMap<Plugin, Total>;

/// The counts for one type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Total {
    /// Volumes that containers have requested.
    pub(crate) wanted: u32,
    /// Volumes that are mounted.
    pub(crate) ready: u32,
}

impl Total {
    pub(crate) fn add(&mut self, is_ready: bool) {
        self.wanted += 1;
        self.ready += u32::from(is_ready);
    }
}

/// A snapshot of this node's volume statistics.
pub struct VolumeStats {
    pub(crate) totals: Totals,
    /// Empty if a file system does not respond.
    pub(crate) claims: Vec<ClaimUsage>,
}

/// The usage of the file system that holds a claim's volume.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClaimUsage {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) storage: Storage,
}

/// Tracks pods' volumes other than projected ones. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct Mounted {
    pods: Arc<Mutex<HashMap<String, ByName>>>,
    /// Held while file systems are queried, so that an unresponsive one blocks only one thread.
    statfs_lock: Arc<tokio::sync::Mutex<()>>,
}

/// A pod's volumes, by name.
type ByName = HashMap<String, Entry>;

struct Entry {
    plugin: Plugin,
    is_ready: bool,
    claim: Option<Claim>,
}

/// Namespace and name.
type ClaimName = (String, String);

struct Claim {
    name: ClaimName,
    directory: PathBuf,
    read_only: bool,
}

impl Mounted {
    /// Records that a container has requested the volume.
    pub(crate) fn want(&self, uid: &str, volume: &str, plugin: Plugin) {
        if !plugin.is_in_table() {
            let mut pods = self.lock();
            let volumes = pods.entry(uid.to_owned()).or_default();
            volumes.entry(volume.to_owned()).or_insert(Entry { plugin, is_ready: false, claim: None });
        }
    }

    /// Records that the volume is mounted.
    pub(crate) fn ready(&self, uid: &str, volume: &str) {
        self.change(uid, volume, |entry| entry.is_ready = true);
    }

    /// Records that the volume belongs to a claim, and is stored in `directory`.
    pub(crate) fn is_of_claim(&self, uid: &str, volume: &str, claim: &ClaimRef, directory: PathBuf) {
        let name = (claim.namespace.clone(), claim.name.clone());
        self.change(uid, volume, |entry| {
            entry.claim = Some(Claim { name, directory, read_only: claim.read_only })
        });
    }

    /// The directory that a claim's volume was last resolved to.
    pub(crate) fn claim_directory(&self, uid: &str, volume: &str) -> Option<PathBuf> {
        Some(self.lock().get(uid)?.get(volume)?.claim.as_ref()?.directory.clone())
    }

    /// The directories of the claims that a pod can write to.
    pub(crate) fn writable_claims(&self, uid: &str) -> Vec<PathBuf> {
        let pods = self.lock();
        let claims =
            pods.get(uid).into_iter().flat_map(HashMap::values).filter_map(|entry| entry.claim.as_ref());
        claims.filter(|claim| !claim.read_only).map(|claim| claim.directory.clone()).collect()
    }

    pub(crate) fn remove(&self, uid: &str) {
        self.lock().remove(uid);
    }

    pub(crate) fn count(&self, totals: &mut Totals) {
        for entry in self.lock().values().flat_map(HashMap::values) {
            totals.entry(entry.plugin).or_default().add(entry.is_ready);
        }
    }

    /// The usage of each claim's volume. Empty if a file system does not respond.
    pub(crate) async fn claims(&self) -> Vec<ClaimUsage> {
        let used = async {
            let guard = self.statfs_lock.clone().lock_owned().await;
            let directories = self.directories();
            let measure = move || {
                let _guard = guard;
                let used = directories.into_iter().filter_map(|((namespace, name), directory)| {
                    Some(ClaimUsage { namespace, name, storage: Storage::read(&directory)? })
                });
                used.collect()
            };
            tokio::task::spawn_blocking(measure).await.unwrap_or_default()
        };
        tokio::time::timeout(STATFS_TIMEOUT, used).await.unwrap_or_else(|_| {
            tracing::warn!("volume file system is unresponsive; skipping PVC usage metrics");
            Vec::new()
        })
    }

    /// The directory of each claim, once, however many pods use it.
    fn directories(&self) -> BTreeMap<ClaimName, PathBuf> {
        let pods = self.lock();
        let claims = pods.values().flat_map(HashMap::values).filter_map(|entry| entry.claim.as_ref());
        claims.map(|claim| (claim.name.clone(), claim.directory.clone())).collect()
    }

    fn change(&self, uid: &str, volume: &str, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.lock().get_mut(uid).and_then(|volumes| volumes.get_mut(volume)) {
            change(entry);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, ByName>> {
        // Never held while anything can panic.
        self.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
