//! Tracks projected volumes: their sources, how to rebuild them, and which volumes use a given object.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use isopod_node_pod::env::{Host, Inputs, Objects, Reference};
use isopod_node_pod::packed::Packed;
use isopod_node_pod::state::spec;
use isopod_node_pod::volume_refs;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::mounted::{Plugin, Totals};
use crate::sources::Sources;
use crate::{atomic_writer, content, ownership};

/// One volume of one pod.
pub(crate) struct ProjectedVolume {
    directory: PathBuf,
    /// The volume's name in its pod.
    name: String,
    pod: Mutex<PodSnapshot>,
    /// The objects that it is built from.
    objects: Box<[Object]>,
    address: IpAddr,
    plugin: Plugin,
    /// Whether a container has mounted it.
    is_ready: AtomicBool,
    /// Whether its content was ever requested.
    is_wanted: AtomicBool,
    /// When to renew its token, by both clocks. Expiry is measured by the wall clock, which may be set back; the
    /// monotonic clock stops while the machine is suspended.
    renew_at: Mutex<Option<(Instant, Timestamp)>>,
    /// Whether the volume was removed. Locked while its files are fetched, written or removed, so that the last write
    /// has the latest data, and nothing is written after the removal.
    gone: Arc<tokio::sync::Mutex<bool>>,
}

/// The last seen pod data that the volume can expose.
struct PodSnapshot {
    pod: Packed<Pod>,
    /// A hash of the labels and annotations, to detect changes.
    metadata_hash: u64,
}

impl PodSnapshot {
    fn new(pod: &Pod, volume: &str) -> Self {
        Self { pod: Packed::new(&part(pod, volume)), metadata_hash: metadata_hash(pod) }
    }
}

/// Strips a pod down to the fields that one volume needs, since nearly every pod has such a volume.
fn part(pod: &Pod, volume: &str) -> Pod {
    let meta = &pod.metadata;
    let whole = spec(pod);
    let container = |own: &Container| Container {
        name: own.name.clone(),
        resources: own.resources.clone(),
        ..Container::default()
    };
    Pod {
        metadata: ObjectMeta {
            name: meta.name.clone(),
            namespace: meta.namespace.clone(),
            uid: meta.uid.clone(),
            labels: meta.labels.clone(),
            annotations: meta.annotations.clone(),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            containers: whole.containers.iter().map(container).collect(),
            init_containers: whole.init_containers.as_ref().map(|all| all.iter().map(container).collect()),
            service_account_name: whole.service_account_name.clone(),
            security_context: whole.security_context.clone(),
            volumes: declared(pod, volume).map(|volume| vec![volume.clone()]),
            ..PodSpec::default()
        }),
        status: None,
    }
}

fn metadata_hash(pod: &Pod) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&pod.metadata.labels, &pod.metadata.annotations).hash(&mut hasher);
    hasher.finish()
}

impl ProjectedVolume {
    pub(crate) fn new(directory: PathBuf, volume: &Volume, pod: &Pod, address: IpAddr) -> Self {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let objects =
            volume_refs::references(volume).into_iter().map(|object| (namespace.to_owned(), object));
        Self {
            directory,
            name: volume.name.clone(),
            pod: Mutex::new(PodSnapshot::new(pod, &volume.name)),
            objects: objects.collect(),
            address,
            plugin: Plugin::of(volume),
            is_ready: AtomicBool::new(false),
            is_wanted: AtomicBool::new(false),
            renew_at: Mutex::default(),
            gone: Arc::default(),
        }
    }

    /// The last seen pod, with only the relevant fields.
    pub(crate) fn pod(&self) -> Arc<Pod> {
        Arc::new(lock(&self.pod).pod.open())
    }

    /// The volume's name in its pod.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Marks the volume as mounted.
    pub(crate) fn ready(&self) {
        self.is_ready.store(true, Ordering::Relaxed);
    }

    /// Refreshes the files from their sources, if the content was requested before.
    pub(crate) async fn make_again(&self, sources: &Sources, host: &Host) -> Result<(), String> {
        if self.is_wanted.load(Ordering::Relaxed) { self.make(sources, host).await } else { Ok(()) }
    }

    /// Writes the files from the current state of their sources.
    pub(crate) async fn make(&self, sources: &Sources, host: &Host) -> Result<(), String> {
        // Set before fetching, so that no later change is missed.
        self.is_wanted.store(true, Ordering::Relaxed);
        let gone = self.gone.clone().lock_owned().await;
        if *gone {
            return Ok(());
        }
        let pod = self.pod();
        let Some(volume) = declared(&pod, &self.name) else { return Ok(()) };
        let inputs = Inputs {
            pod: &pod,
            // A placeholder: a volume's items name their container explicitly.
            container: &spec(&pod).containers[0],
            address: self.address,
            host,
            objects: &Objects::default(),
            links: BTreeMap::new(),
            image: &[],
        };
        // Computed before the token is requested, so that renewal is never late.
        let renew_at = content::renew_after(volume).map(|after| {
            let wall = Timestamp::now().saturating_add(after).unwrap_or(Timestamp::MAX);
            (Instant::now() + after, wall)
        });
        let files = content::files(volume, &inputs, sources).await?;
        *lock(&self.renew_at) = renew_at;
        let (directory, group) = (self.directory.clone(), ownership::group(&pod));
        // The lock moves into the blocking task, which cannot be cancelled once it has started.
        let write = move || {
            let written = atomic_writer::replace(&directory, &files, group);
            drop(gone);
            written
        };
        let written = tokio::task::spawn_blocking(write).await;
        written.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| error.to_string())
    }

    /// Creates the directory, to be filled later.
    pub(crate) fn create_empty(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.directory)
    }

    /// Whether the directory has files, even stale ones.
    pub(crate) fn has_files(&self) -> bool {
        atomic_writer::current(&self.directory).exists()
    }
}

/// The pod's volume of this name.
pub(crate) fn declared<'a>(pod: &'a Pod, name: &str) -> Option<&'a Volume> {
    spec(pod).volumes.iter().flatten().find(|volume| volume.name == name)
}

/// An object and its namespace.
pub(crate) type Object = (String, Reference);

type ByDirectory = HashMap<PathBuf, Arc<ProjectedVolume>>;

/// The table of all projected volumes. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct Table {
    state: Arc<Mutex<TableState>>,
    /// Whether a volume was ever added.
    used: watch::Sender<bool>,
    /// Notified when a volume becomes due.
    notify: Arc<Notify>,
}

#[derive(Default)]
struct TableState {
    /// By pod UID.
    pods: HashMap<String, ByDirectory>,
    users: HashMap<Object, ByDirectory>,
    /// The volumes that may be stale, each at most once.
    due: ByDirectory,
}

impl Table {
    /// Registers a volume before its first write, so that no change to its objects is missed.
    pub(crate) fn enter(&self, uid: &str, made: ProjectedVolume) -> Arc<ProjectedVolume> {
        let mut state = lock(&self.state);
        let volumes = state.pods.entry(uid.to_owned()).or_default();
        if let Some(earlier) = volumes.get(&made.directory) {
            std::mem::swap(&mut *lock(&earlier.pod), &mut *lock(&made.pod));
            return earlier.clone();
        }
        let made = Arc::new(made);
        volumes.insert(made.directory.clone(), made.clone());
        for object in &made.objects {
            state.users.entry(object.clone()).or_default().insert(made.directory.clone(), made.clone());
        }
        self.used.send_replace(true);
        made
    }

    /// Adopts a volume from a previous run of the node. Its files and token may be stale.
    pub(crate) fn take_up(&self, uid: &str, made: ProjectedVolume) {
        let made = self.enter(uid, made);
        made.ready();
        made.is_wanted.store(true, Ordering::Relaxed);
        self.make_due(made);
    }

    /// Schedules a refresh of the volume.
    pub(crate) fn make_due(&self, made: Arc<ProjectedVolume>) {
        lock(&self.state).due.insert(made.directory.clone(), made);
        self.notify.notify_one();
    }

    /// Removes a pod's volumes from the table. Blocks until writes in progress have finished.
    pub(crate) fn remove(&self, uid: &str) {
        let volumes = {
            let mut state = lock(&self.state);
            let volumes = state.pods.remove(uid).unwrap_or_default();
            for made in volumes.values() {
                state.due.remove(&made.directory);
                for object in &made.objects {
                    let Some(users) = state.users.get_mut(object) else { continue };
                    users.remove(&made.directory);
                    if users.is_empty() {
                        state.users.remove(object);
                    }
                }
            }
            volumes
        };
        for made in volumes.values() {
            *made.gone.blocking_lock() = true;
        }
    }

    pub(crate) fn count(&self, totals: &mut Totals) {
        for made in lock(&self.state).pods.values().flat_map(HashMap::values) {
            totals.entry(made.plugin).or_default().add(made.is_ready.load(Ordering::Relaxed));
        }
    }

    /// Schedules a refresh of the volumes that use the object.
    pub(crate) fn object_changed(&self, object: &Object) {
        let mut state = lock(&self.state);
        if let Some(users) = state.users.get(object).cloned() {
            state.due.extend(users);
            self.notify.notify_one();
        }
    }

    /// Schedules a refresh of the pod's volumes if its labels or annotations have changed.
    pub(crate) fn pod_changed(&self, pod: &Arc<Pod>) {
        let mut state = lock(&self.state);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let Some(volumes) = state.pods.get(uid) else { return };
        let (hash, mut changed) = (metadata_hash(pod), ByDirectory::new());
        for (directory, made) in volumes {
            let mut seen = lock(&made.pod);
            if seen.metadata_hash != hash {
                *seen = PodSnapshot::new(pod, &made.name);
                changed.insert(directory.clone(), made.clone());
            }
        }
        if !changed.is_empty() {
            state.due.extend(changed);
            self.notify.notify_one();
        }
    }

    /// Schedules a refresh of the volumes whose tokens need renewal by either clock.
    pub(crate) fn renew(&self, now: Instant, wall: Timestamp) {
        let mut state = lock(&self.state);
        let volumes = state.pods.values().flatten();
        let old = volumes.filter(|(_, made)| {
            let mut renew_at = lock(&made.renew_at);
            // Cleared, so that the volume does not become due again during its refresh.
            renew_at.take_if(|at| at.0 <= now || at.1 <= wall).is_some()
        });
        let old: Vec<_> = old.map(|(directory, made)| (directory.clone(), made.clone())).collect();
        if !old.is_empty() {
            state.due.extend(old);
            self.notify.notify_one();
        }
    }

    /// Waits until a volume is due, and takes all that are.
    pub(crate) async fn due(&self) -> Vec<Arc<ProjectedVolume>> {
        loop {
            let due = std::mem::take(&mut lock(&self.state).due);
            if !due.is_empty() {
                return due.into_values().collect();
            }
            self.notify.notified().await;
        }
    }

    /// Waits until this node has a projected volume.
    pub(crate) async fn used(&self) {
        // The sender is in `self`.
        self.used.subscribe().wait_for(|used| *used).await.ok();
    }
}

/// The locks are never held while anything can panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
