//! Prepares the volumes of pods, and the mounts of their containers.
//!
//! A volume lives in `<root>/<uid>/<volume>` for the lifetime of its pod. Projected volumes (ConfigMap, Secret,
//! downward API, projected) are read-only, follow their objects, and are updated atomically. A WebAssembly guest sees
//! a volume as a preopened directory, so it can mount only directories and files of projected volumes; a Docker
//! container can mount any file.

mod atomic_writer;
mod claims;
mod content;
mod empty_dir;
mod host_path;
mod image;
pub mod metrics;
mod mount_points;
mod mounted;
mod ownership;
mod projected;
mod read_only;
mod refresh;
mod single_file;
pub mod sources;
mod sub_path;
mod termination_message;
mod usage;

use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use isopod_images::Images;
use isopod_node_client::cache::Cache;
use isopod_node_client::events::Events;
use isopod_node_pod::env::{self, Host, Inputs};
use isopod_node_pod::mount::{Access, LazyFill, Mount, PinnedPath};
use isopod_node_pod::{bind_mount, volume_refs};
use isopod_spec::scheduling::resources::memory_limit;
use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeMount};
use prometheus_client::registry::Registry;
use thiserror::Error;

pub use self::claims::{Claims, FOLDER};
use self::metrics::Operations;
pub(crate) use self::mounted::{ClaimUsage, Plugin, VolumeStats};
use self::mounted::{Mounted, Totals};
use self::projected::{ProjectedVolume, Table};
use self::read_only::ReadOnly;
pub use self::refresh::Refresher;
use self::sources::Sources;
use self::sub_path::Missing;
pub use self::sub_path::MountSupport;
pub use self::termination_message::MessageFile;
use self::usage::SizeLimits;
pub use self::usage::{DirectoryUsage, LimitExceeded};

/// A subdirectory of the pod's directory. No volume can have this name.
const COPIES: &str = "..copies";

/// The volumes of this node's pods. A cheap handle.
#[derive(Clone)]
pub struct Volumes {
    root: Arc<PathBuf>,
    sources: Arc<Sources>,
    host: Arc<Host>,
    /// Persistent volumes.
    claims: Claims,
    /// Image volumes.
    images: Images,
    /// Projected volumes.
    table: Table,
    /// Volumes with a size limit.
    limited: SizeLimits,
    /// Mounted volumes other than projected ones.
    mounted: Mounted,
    operations: Operations,
    read_only: ReadOnly,
    cache: Cache,
}

/// Why a volume is not ready.
#[derive(Debug, Error)]
pub enum VolumeError {
    /// The volume's source is missing or unusable.
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {reason}")]
    SetUp {
        /// The volume's name.
        volume: String,
        /// The cause.
        reason: String,
    },
    /// The container mounts a volume that the pod does not declare.
    #[error("volume \"{volume}\" is mounted by a container, but not declared by the pod")]
    Undeclared {
        /// The volume's name.
        volume: String,
    },
}

impl Volumes {
    /// Manages volumes below `root`, which is created on first use, and those of `claims` and `images`. `host`
    /// describes this machine.
    pub fn new(root: PathBuf, sources: Sources, claims: Claims, images: Images, host: Host) -> Self {
        let (table, limited, mounted, operations) = Default::default();
        let (root, sources, host) = (Arc::new(root), Arc::new(sources), Arc::new(host));
        let read_only = ReadOnly::new(root.clone());
        Self {
            root,
            sources,
            claims,
            images,
            host,
            table,
            limited,
            mounted,
            operations,
            read_only,
            cache: Cache::default(),
        }
    }

    /// Lets guests run without an initial token while `cache` reports that no member is reachable.
    pub fn with_cache(self, cache: Cache) -> Self {
        Self { cache, ..self }
    }

    /// Registers the metrics of volume operations.
    pub fn register(&self, registry: &mut Registry) {
        self.operations.register(registry);
    }

    /// The current volume counts, and the usage of claims.
    pub async fn measured(&self) -> VolumeStats {
        let mut totals = Totals::new();
        self.table.count(&mut totals);
        self.mounted.count(&mut totals);
        VolumeStats { totals, claims: self.mounted.claims().await }
    }

    /// The directory of a pod's volumes.
    pub fn folder(&self, uid: &str) -> PathBuf {
        self.root.join(uid)
    }

    /// Creates the task that keeps projected volumes up to date. It reports failures as events.
    pub fn refresher(&self, client: kube::Client, events: Events) -> Refresher {
        Refresher::new(self.clone(), client, events)
    }

    /// Enforces the size limits of the pod's volumes until the pod is removed.
    pub fn mind_limits(&self, pod: &Pod) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        self.limited.add(pod, &self.root.join(uid));
    }

    /// Waits until volumes exceed their size limits.
    pub async fn outgrown(&self) -> Vec<LimitExceeded> {
        self.limited.outgrown().await
    }

    /// Updates the pod's downward API data after the pod has changed.
    pub fn pod_changed(&self, pod: &Arc<Pod>) {
        self.table.pod_changed(pod);
    }

    /// Prepares the container's mounts. `variables` is its environment.
    pub async fn mounts(
        &self,
        inputs: &Inputs<'_>,
        variables: &BTreeMap<String, String>,
        takes: MountSupport,
    ) -> Result<Vec<Mount>, VolumeError> {
        let mut mounts = Vec::new();
        let uid = inputs.pod.metadata.uid.as_deref().unwrap_or_default();
        for mount in inputs.container.volume_mounts.iter().flatten() {
            let volume = projected::declared(inputs.pod, &mount.name)
                .ok_or_else(|| VolumeError::Undeclared { volume: mount.name.clone() })?;
            let (plugin, began) = (Plugin::of(volume), Instant::now());
            self.mounted.want(uid, &volume.name, plugin);
            let ready = self.mount(volume, mount, inputs, variables, takes).await;
            self.operations.mounted(plugin, began.elapsed(), ready.is_ok());
            if ready.is_ok() {
                self.mounted.ready(uid, &volume.name);
            }
            let ready = ready.map_err(|reason| VolumeError::SetUp { volume: volume.name.clone(), reason })?;
            mounts.push((ready, plugin));
        }
        mount_points::make_nested(&mounts, takes);
        let mut mounts: Vec<_> = mounts.into_iter().map(|(mount, _)| mount).collect();
        // A nested mount must come after its parent.
        mounts.sort_by(|one, other| one.guest_path.cmp(&other.guest_path));
        // Single files with the same parent share a directory.
        mounts.dedup_by(|one, other| one.guest_path == other.guest_path && one.host_path == other.host_path);
        Ok(mounts)
    }

    /// Adopts the volumes of a container started by a previous run of the node.
    pub async fn take_up(&self, pod: &Pod, container: &Container, address: IpAddr) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        for mount in container.volume_mounts.iter().flatten() {
            let Some(volume) = projected::declared(pod, &mount.name) else { continue };
            self.mounted.want(uid, &volume.name, Plugin::of(volume));
            self.mounted.ready(uid, &volume.name);
            if Plugin::of(volume).is_in_table() {
                self.table.take_up(
                    uid,
                    ProjectedVolume::new(self.folder(uid).join(&volume.name), volume, pod, address),
                );
            }
            // A claim that cannot be resolved stays mounted; it is only not measured.
            if let Some(claim) = volume_refs::wanted(pod, volume)
                && let Ok(Ok(directory)) = self.claims.directory(&claim, None, MountSupport::Folders).await
            {
                self.mounted.is_of_claim(uid, &volume.name, &claim, directory);
            }
        }
    }

    /// Whether one of the pod's memory-backed volumes has lost its files, as happens on reboot.
    pub fn has_lost_files(&self, pod: &Pod) -> bool {
        let directory = self.folder(pod.metadata.uid.as_deref().unwrap_or_default());
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| {
            volume
                .empty_dir
                .as_ref()
                .is_some_and(|source| empty_dir::is_lost(&directory.join(&volume.name), source))
        })
    }

    /// The bytes used by the pod's memory-backed volumes. Blocks on the disk.
    pub fn bytes_in_memory(&self, uid: &str) -> u64 {
        empty_dir::bytes_in_memory(&self.folder(uid))
    }

    /// The usage of the pod's writable claims on the node's own file system. Blocks on the disk.
    #[doc(hidden)]
    pub fn claimed(&self, uid: &str) -> DirectoryUsage {
        let device = |path: &Path| rustix::fs::stat(path).ok().map(|found| found.st_dev);
        let own =
            self.mounted.writable_claims(uid).into_iter().filter(|path| device(path) == device(&self.root));
        own.map(|path| DirectoryUsage::below(&path)).sum()
    }

    /// Deletes the volumes of a pod that is gone. Blocks on the disk.
    pub fn remove_pod(&self, uid: &str) -> io::Result<()> {
        self.table.remove(uid);
        self.limited.remove(uid);
        self.mounted.remove(uid);
        empty_dir::remove_all(&self.folder(uid))
    }

    /// The UIDs of pods that are not in `known` and have a directory. Blocks on the disk.
    pub fn unknown_pods(&self, known: &HashSet<String>) -> io::Result<Vec<String>> {
        let names = isopod_node_pod::dirs::names(&self.root)?.into_iter();
        Ok(names.filter(|name| name != bind_mount::FOLDER && !known.contains(name)).collect())
    }

    async fn mount(
        &self,
        volume: &Volume,
        mount: &VolumeMount,
        inputs: &Inputs<'_>,
        variables: &BTreeMap<String, String>,
        takes: MountSupport,
    ) -> Result<Mount, String> {
        let uid = inputs.pod.metadata.uid.as_deref().unwrap_or_default();
        let group = ownership::group(inputs.pod);
        let directory = self.folder(uid).join(&volume.name);
        let part = sub_path(mount, variables)?;
        let (directory, writable) = if let Some(source) = &volume.empty_dir {
            let memory = inputs.pod.spec.as_ref().and_then(memory_limit);
            empty_dir::make(&directory, source, group, memory).map_err(|error| error.to_string())?;
            (directory, true)
        } else if let Some(host_path) = &volume.host_path {
            (host_path::ready(host_path, takes)?, true)
        } else if let Some(claim) = volume_refs::wanted(inputs.pod, volume) {
            // A claim that was resolved before stays available to the pod, like a real mount, even while the API is
            // unreachable.
            let had =
                || self.mounted.claim_directory(uid, &volume.name).filter(|directory| directory.is_dir());
            let found = self.claims.directory(&claim, group, takes).await;
            let directory = found.unwrap_or_else(|error| had().ok_or(error))?;
            self.mounted.is_of_claim(uid, &volume.name, &claim, directory.clone());
            (directory, !claim.read_only)
        } else if volume.image.is_some() {
            (image::directory(&directory)?, false)
        } else {
            let new = |directory: &PathBuf| {
                ProjectedVolume::new(directory.clone(), volume, inputs.pod, inputs.address)
            };
            let made = self.table.enter(uid, new(&directory));
            if takes == MountSupport::Folders && part.is_none() && is_automatic(volume) {
                made.ready();
                return Ok(self.filled_late(directory, made, mount));
            }
            // A subpath uses a copy that is never refreshed, since a refresh would delete the files that the container
            // holds.
            let copy = part.as_ref().map(|_| self.copy_directory(uid, inputs.container, mount));
            let fresh = match &copy {
                Some(copy) => new(copy).make(&self.sources, &self.host).await,
                None => made.make(&self.sources, &self.host).await,
            };
            match fresh {
                // Keep the previous files. The refresher retries and reports the error.
                Err(_) if atomic_writer::current(copy.as_ref().unwrap_or(&directory)).exists() => {
                    self.table.take_up(uid, new(&directory));
                }
                other => other?,
            }
            made.ready();
            if let (Some(copy), Some(part), MountSupport::Folders) = (&copy, &part, takes)
                && let Some(above) = self.single_file(copy, part, inputs, mount)?
            {
                return Ok(above);
            }
            (copy.unwrap_or(directory), false)
        };
        let missing = if writable { Missing::Create } else { Missing::Fail };
        let held = part.map(|path| hold_part(volume, &directory, &path, missing, takes)).transpose()?;
        let access = match writable && mount.read_only != Some(true) {
            true => Access::ReadWrite,
            false => Access::ReadOnly,
        };
        let host_path = held.as_ref().map_or(directory, PinnedPath::path);
        let pinned = match (access, takes) {
            // Not for Docker: the daemon needs real paths, and creates its own mounts.
            (Access::ReadOnly, MountSupport::Folders) => self.read_only.path_to(&host_path),
            _ => None,
        };
        let (host_path, held) = pinned.map_or((host_path, held), |(path, pinned)| (path, Some(pinned)));
        Ok(Mount { host_path, guest_path: mount_points::guest_path(mount), access, held, filling: None })
    }

    /// The directory of a volume's private copy for one mount of one container.
    fn copy_directory(&self, uid: &str, container: &Container, mount: &VolumeMount) -> PathBuf {
        let place = container.volume_mounts.iter().flatten().take_while(|other| *other != mount).count();
        self.folder(uid).join(COPIES).join(format!("{}.{place}", container.name))
    }

    /// A mount whose volume is filled lazily, when a guest first lists its preopened directories.
    fn filled_late(&self, directory: PathBuf, made: Arc<ProjectedVolume>, mount: &VolumeMount) -> Mount {
        let (sources, host, table) = (self.sources.clone(), self.host.clone(), self.table.clone());
        let cache = self.cache.clone();
        let filling = LazyFill::new(move || {
            let cache = cache.clone();
            let (made, sources, host, table) = (made.clone(), sources.clone(), host.clone(), table.clone());
            Box::pin(async move {
                let Err(reason) = made.make(&sources, &host).await else { return Ok(()) };
                // Failing would also block the guest's access to its other volumes for the whole outage.
                let is_usable = made.has_files() || (cache.is_offline() && made.create_empty().is_ok());
                if !is_usable {
                    return Err(VolumeError::SetUp { volume: made.name().to_owned(), reason }.to_string());
                }
                // Like any projected volume, it keeps its previous files, and the refresher retries.
                table.make_due(made);
                Ok(())
            })
        });
        let pinned = self.read_only.path_inside(&directory);
        let (host_path, held) = pinned.map_or((directory, None), |(path, pinned)| (path, Some(pinned)));
        let guest_path = mount_points::guest_path(mount);
        Mount { host_path, guest_path, access: Access::ReadOnly, held, filling: Some(filling) }
    }
}

/// Opens a subpath of the volume in `directory`. As upstream, a path missing from a projected volume becomes an empty
/// directory.
fn hold_part(
    volume: &Volume,
    directory: &Path,
    part: &str,
    missing: Missing,
    takes: MountSupport,
) -> Result<PinnedPath, String> {
    match sub_path::part(directory, part, missing, takes) {
        // Create it among the current files, so that it is removed with them and never hides a key added later.
        Err(_) if Plugin::of(volume).is_in_table() => {
            sub_path::part(&atomic_writer::current(directory), part, Missing::Create, takes)
        }
        other => other,
    }
}

/// Whether this is the automatically mounted service account token volume.
fn is_automatic(volume: &Volume) -> bool {
    volume.projected.is_some() && volume.name.starts_with("kube-api-access-")
}

/// Checks that each `subPathExpr` of the container expands to a path inside its volume.
pub fn check_sub_paths(container: &Container, variables: &BTreeMap<String, String>) -> Result<(), String> {
    for mount in container.volume_mounts.iter().flatten() {
        let Some(path) = sub_path(mount, variables)? else { continue };
        if path.starts_with('/') {
            return Err(format!("error SubPath `{path}` must not be an absolute path"));
        } else if path.split('/').any(|part| part == "..") {
            return Err(format!("unable to provision SubPath `{path}`: must not contain '..'"));
        }
    }
    Ok(())
}

/// The expanded subpath of a mount; `None` if it mounts the whole volume.
fn sub_path(mount: &VolumeMount, variables: &BTreeMap<String, String>) -> Result<Option<String>, String> {
    if let Some(path) = mount.sub_path.as_deref().filter(|path| !path.is_empty()) {
        return Ok(Some(path.to_owned()));
    }
    let Some(expression) = mount.sub_path_expr.as_deref().filter(|path| !path.is_empty()) else {
        return Ok(None);
    };
    // As upstream, an empty variable counts as missing, or pods that it should separate would share a path.
    let is_missing = Cell::new(false);
    let path = env::expand(expression, &mut env::SizeBudget::of_path(), |name| {
        let value = variables.get(name).filter(|value| !value.is_empty());
        is_missing.set(is_missing.get() || value.is_none());
        value.map(String::as_str)
    });
    match is_missing.get() {
        true => Err(format!(
            "failed to expand subPath for volumeMount \"{}\": missing value in {expression:?}",
            mount.name
        )),
        false => path.map(Some).map_err(|error| error.to_string()),
    }
}

#[cfg(test)]
mod tests;
