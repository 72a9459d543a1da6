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

/// In the folder of a pod; no volume can have this name.
const COPIES: &str = "..copies";

/// The volumes of this node's pods. A cheap handle.
#[derive(Clone)]
pub struct Volumes {
    root: Arc<PathBuf>,
    sources: Arc<Sources>,
    host: Arc<Host>,
    /// Those that outlive pods.
    claims: Claims,
    /// Those that are images.
    images: Images,
    /// Those made of objects.
    table: Table,
    /// Those with a limit.
    limited: SizeLimits,
    /// Those that containers have, besides the ones made of objects.
    mounted: Mounted,
    operations: Operations,
    read_only: ReadOnly,
    cache: Cache,
}

/// Why a volume is not ready.
#[derive(Debug, Error)]
pub enum VolumeError {
    /// What it is made of is not there, or cannot be used.
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {reason}")]
    SetUp {
        /// Its name.
        volume: String,
        /// What is the matter.
        reason: String,
    },
    /// The container mounts a volume that the pod does not have.
    #[error("volume \"{volume}\" is mounted by a container, but not declared by the pod")]
    Undeclared {
        /// Its name.
        volume: String,
    },
}

impl Volumes {
    /// Volumes below `root`, which is made when first needed, on the machine `host`, and those of `claims` and `images`.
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

    /// Lets guests do without a first token while `cache` says that no member is reachable.
    pub fn with_cache(self, cache: Cache) -> Self {
        Self { cache, ..self }
    }

    /// Has `registry` tell what is done for volumes.
    pub fn register(&self, registry: &mut Registry) {
        self.operations.register(registry);
    }

    /// The volumes that there are now, and how full those of claims are.
    pub async fn measured(&self) -> VolumeStats {
        let mut totals = Totals::new();
        self.table.count(&mut totals);
        self.mounted.count(&mut totals);
        VolumeStats { totals, claims: self.mounted.claims().await }
    }

    /// Where the volumes of a pod are.
    pub fn folder(&self, uid: &str) -> PathBuf {
        self.root.join(uid)
    }

    /// The task that keeps volumes made of objects up to date. What it cannot do it tells as events.
    pub fn refresher(&self, client: kube::Client, events: Events) -> Refresher {
        Refresher::new(self.clone(), client, events)
    }

    /// Minds the limits of the pod's volumes from now on, until it is removed.
    pub fn mind_limits(&self, pod: &Pod) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        self.limited.add(pod, &self.root.join(uid));
    }

    /// Waits until volumes have outgrown their limits.
    pub async fn outgrown(&self) -> Vec<LimitExceeded> {
        self.limited.outgrown().await
    }

    /// The pod is as given now: what its volumes tell of it is brought up to date.
    pub fn pod_changed(&self, pod: &Arc<Pod>) {
        self.table.pod_changed(pod);
    }

    /// Makes ready what the container mounts; `variables` are its environment.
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
        // Of two folders of which one lies in the other, the inner one must come last.
        mounts.sort_by(|one, other| one.guest_path.cmp(&other.guest_path));
        // Single files with one parent share a folder.
        mounts.dedup_by(|one, other| one.guest_path == other.guest_path && one.host_path == other.host_path);
        Ok(mounts)
    }

    /// Notes what a container has that an earlier life of this node started.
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
            // One that cannot be found any more is there all the same, and only not looked at.
            if let Some(claim) = volume_refs::wanted(pod, volume)
                && let Ok(Ok(folder)) = self.claims.folder(&claim, None, MountSupport::Folders).await
            {
                self.mounted.is_of_claim(uid, &volume.name, &claim, folder);
            }
        }
    }

    /// Whether a volume in memory that the pod had has lost its files, as it does when the machine starts again.
    pub fn has_lost_files(&self, pod: &Pod) -> bool {
        let folder = self.folder(pod.metadata.uid.as_deref().unwrap_or_default());
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| {
            volume
                .empty_dir
                .as_ref()
                .is_some_and(|source| empty_dir::is_lost(&folder.join(&volume.name), source))
        })
    }

    /// What the pod's volumes in memory hold. Blocks on the disk.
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

    /// The uids of pods other than these that have a folder. Blocks on the disk.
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
        let folder = self.folder(uid).join(&volume.name);
        let part = sub_path(mount, variables)?;
        let (folder, writable) = if let Some(source) = &volume.empty_dir {
            let memory = inputs.pod.spec.as_ref().and_then(memory_limit);
            empty_dir::make(&folder, source, group, memory).map_err(|error| error.to_string())?;
            (folder, true)
        } else if let Some(host_path) = &volume.host_path {
            (host_path::ready(host_path, takes)?, true)
        } else if let Some(claim) = volume_refs::wanted(inputs.pod, volume) {
            // What the pod has had stays its own, as a mount would: also while the API is away.
            let had = || self.mounted.folder_of_claim(uid, &volume.name).filter(|folder| folder.is_dir());
            let found = self.claims.folder(&claim, group, takes).await;
            let folder = found.unwrap_or_else(|error| had().ok_or(error))?;
            self.mounted.is_of_claim(uid, &volume.name, &claim, folder.clone());
            (folder, !claim.read_only)
        } else if volume.image.is_some() {
            (image::folder(&folder)?, false)
        } else {
            let new =
                |folder: &PathBuf| ProjectedVolume::new(folder.clone(), volume, inputs.pod, inputs.address);
            let made = self.table.enter(uid, new(&folder));
            if takes == MountSupport::Folders && part.is_none() && is_automatic(volume) {
                made.ready();
                return Ok(self.filled_late(folder, made, mount));
            }
            // A part is of a copy that nothing brings up to date: that would delete the files which the container holds.
            let copy = part.as_ref().map(|_| self.copy_folder(uid, inputs.container, mount));
            let fresh = match &copy {
                Some(copy) => new(copy).make(&self.sources, &self.host).await,
                None => made.make(&self.sources, &self.host).await,
            };
            match fresh {
                // It keeps its last files. The refresher tries again, and tells what is the matter.
                Err(_) if atomic_writer::current(copy.as_ref().unwrap_or(&folder)).exists() => {
                    self.table.take_up(uid, new(&folder));
                }
                other => other?,
            }
            made.ready();
            if let (Some(copy), Some(part), MountSupport::Folders) = (&copy, &part, takes)
                && let Some(above) = self.single_file(copy, part, inputs, mount)?
            {
                return Ok(above);
            }
            (copy.unwrap_or(folder), false)
        };
        let missing = if writable { Missing::Made } else { Missing::Told };
        let held = part.map(|path| hold_part(volume, &folder, &path, missing, takes)).transpose()?;
        let access = match writable && mount.read_only != Some(true) {
            true => Access::ReadWrite,
            false => Access::ReadOnly,
        };
        let host_path = held.as_ref().map_or(folder, PinnedPath::path);
        let way = match (access, takes) {
            // The daemon takes names, and makes mounts of its own.
            (Access::ReadOnly, MountSupport::Folders) => self.read_only.way_to(&host_path),
            _ => None,
        };
        let (host_path, held) = way.map_or((host_path, held), |(path, way)| (path, Some(way)));
        Ok(Mount { host_path, guest_path: mount_points::guest_path(mount), access, held, filling: None })
    }

    /// Where the copy of a volume lies that is for one mount of one container alone.
    fn copy_folder(&self, uid: &str, container: &Container, mount: &VolumeMount) -> PathBuf {
        let place = container.volume_mounts.iter().flatten().take_while(|other| *other != mount).count();
        self.folder(uid).join(COPIES).join(format!("{}.{place}", container.name))
    }

    /// A volume that is made when a guest first looks for its folders.
    fn filled_late(&self, folder: PathBuf, made: Arc<ProjectedVolume>, mount: &VolumeMount) -> Mount {
        let (sources, host, table) = (self.sources.clone(), self.host.clone(), self.table.clone());
        let cache = self.cache.clone();
        let filling = LazyFill::new(move || {
            let cache = cache.clone();
            let (made, sources, host, table) = (made.clone(), sources.clone(), host.clone(), table.clone());
            Box::pin(async move {
                let Err(reason) = made.make(&sources, &host).await else { return Ok(()) };
                // Failing would also keep the guest from its other volumes for the whole outage.
                let is_usable = made.has_files() || (cache.is_offline() && made.create_empty().is_ok());
                if !is_usable {
                    return Err(VolumeError::SetUp { volume: made.name().to_owned(), reason }.to_string());
                }
                // As any other, it keeps its last files, and the refresher tries again.
                table.make_due(made);
                Ok(())
            })
        });
        let way = self.read_only.way_inside(&folder);
        let (host_path, held) = way.map_or((folder, None), |(path, way)| (path, Some(way)));
        let guest_path = mount_points::guest_path(mount);
        Mount { host_path, guest_path, access: Access::ReadOnly, held, filling: Some(filling) }
    }
}

/// Opens a part of the volume in `folder`. What a volume made of objects lacks is an empty folder, as upstream.
fn hold_part(
    volume: &Volume,
    folder: &Path,
    part: &str,
    missing: Missing,
    takes: MountSupport,
) -> Result<PinnedPath, String> {
    match sub_path::part(folder, part, missing, takes) {
        // Among the files, so that it goes with them and never hides a key that comes later.
        Err(_) if Plugin::of(volume).is_in_table() => {
            sub_path::part(&atomic_writer::current(folder), part, Missing::Made, takes)
        }
        other => other,
    }
}

/// Whether this is the volume with a token that pods are given without asking.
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

/// The part of the volume that is mounted, if it is not the whole.
fn sub_path(mount: &VolumeMount, variables: &BTreeMap<String, String>) -> Result<Option<String>, String> {
    if let Some(path) = mount.sub_path.as_deref().filter(|path| !path.is_empty()) {
        return Ok(Some(path.to_owned()));
    }
    let Some(expression) = mount.sub_path_expr.as_deref().filter(|path| !path.is_empty()) else {
        return Ok(None);
    };
    // An empty one counts as missing, as upstream: the path would be that of all whom it is meant to tell apart.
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
