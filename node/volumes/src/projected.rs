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
    folder: PathBuf,
    /// The volume's name in its pod.
    name: String,
    pod: Mutex<PodSnapshot>,
    /// What it is made of.
    objects: Box<[Object]>,
    address: IpAddr,
    plugin: Plugin,
    /// Whether a container has it.
    is_ready: AtomicBool,
    /// Whether anybody has wanted to see it.
    is_wanted: AtomicBool,
    /// When a token in it should be replaced, by both clocks. Its end is told by the wall clock, which may be set back;
    /// the other stands still while the machine sleeps.
    renew_at: Mutex<Option<(Instant, Timestamp)>>,
    /// Whether the volume is gone. Held while its files are fetched, written or removed, so that what is written
    /// last was also fetched last, and nothing is written after the removal.
    gone: Arc<tokio::sync::Mutex<bool>>,
}

/// What the volume may tell of the pod, as last seen.
struct PodSnapshot {
    pod: Packed<Pod>,
    /// Tells these labels and annotations from others.
    told: u64,
}

impl PodSnapshot {
    fn new(pod: &Pod, volume: &str) -> Self {
        Self { pod: Packed::new(&part(pod, volume)), told: told(pod) }
    }
}

/// The pod as far as it matters to one of its volumes: there is one for nearly every pod.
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

fn told(pod: &Pod) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&pod.metadata.labels, &pod.metadata.annotations).hash(&mut hasher);
    hasher.finish()
}

impl ProjectedVolume {
    pub(crate) fn new(folder: PathBuf, volume: &Volume, pod: &Pod, address: IpAddr) -> Self {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let objects =
            volume_refs::references(volume).into_iter().map(|object| (namespace.to_owned(), object));
        Self {
            folder,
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

    /// The pod as last seen, as far as it matters here.
    pub(crate) fn pod(&self) -> Arc<Pod> {
        Arc::new(lock(&self.pod).pod.open())
    }

    /// The volume's name in its pod.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// A container has it now.
    pub(crate) fn ready(&self) {
        self.is_ready.store(true, Ordering::Relaxed);
    }

    /// Makes the folder show what the objects hold by now, if it was made before.
    pub(crate) async fn make_again(&self, sources: &Sources, host: &Host) -> Result<(), String> {
        if self.is_wanted.load(Ordering::Relaxed) { self.make(sources, host).await } else { Ok(()) }
    }

    /// Makes the folder show what the objects hold now.
    pub(crate) async fn make(&self, sources: &Sources, host: &Host) -> Result<(), String> {
        // Before anything is fetched: what changes from now on is heard of.
        self.is_wanted.store(true, Ordering::Relaxed);
        let gone = self.gone.clone().lock_owned().await;
        if *gone {
            return Ok(());
        }
        let pod = self.pod();
        let Some(volume) = declared(&pod, &self.name) else { return Ok(()) };
        let inputs = Inputs {
            pod: &pod,
            // Items of a volume name the container they speak of.
            container: &spec(&pod).containers[0],
            address: self.address,
            host,
            objects: &Objects::default(),
            links: BTreeMap::new(),
            image: &[],
        };
        // From before the token is made: its life begins then at the latest.
        let renew_at = content::renew_after(volume).map(|after| {
            let wall = Timestamp::now().saturating_add(after).unwrap_or(Timestamp::MAX);
            (Instant::now() + after, wall)
        });
        let files = content::files(volume, &inputs, sources).await?;
        *lock(&self.renew_at) = renew_at;
        let (folder, group) = (self.folder.clone(), ownership::group(&pod));
        // The lock goes with the work, which nobody can stop once it has begun.
        let write = move || {
            let written = atomic_writer::replace(&folder, &files, group);
            drop(gone);
            written
        };
        let written = tokio::task::spawn_blocking(write).await;
        written.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| error.to_string())
    }

    /// Creates the directory, to be filled later.
    pub(crate) fn create_empty(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.folder)
    }

    /// Whether the folder shows files, however old.
    pub(crate) fn has_files(&self) -> bool {
        atomic_writer::current(&self.folder).exists()
    }
}

/// The pod's volume of this name.
pub(crate) fn declared<'a>(pod: &'a Pod, name: &str) -> Option<&'a Volume> {
    spec(pod).volumes.iter().flatten().find(|volume| volume.name == name)
}

/// An object and its namespace.
pub(crate) type Object = (String, Reference);

type ByDirectory = HashMap<PathBuf, Arc<ProjectedVolume>>;

/// All of them. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct Table {
    known: Arc<Mutex<TableState>>,
    /// Whether there ever was a volume in it.
    used: watch::Sender<bool>,
    /// Rung when something is due.
    bell: Arc<Notify>,
}

#[derive(Default)]
struct TableState {
    /// By the pod's uid.
    pods: HashMap<String, ByDirectory>,
    users: HashMap<Object, ByDirectory>,
    /// Those that may show something old, each at most once.
    due: ByDirectory,
}

impl Table {
    /// Takes up a volume, before it is made: from now on no change of its objects is missed.
    pub(crate) fn enter(&self, uid: &str, made: ProjectedVolume) -> Arc<ProjectedVolume> {
        let mut known = lock(&self.known);
        let volumes = known.pods.entry(uid.to_owned()).or_default();
        if let Some(earlier) = volumes.get(&made.folder) {
            std::mem::swap(&mut *lock(&earlier.pod), &mut *lock(&made.pod));
            return earlier.clone();
        }
        let made = Arc::new(made);
        volumes.insert(made.folder.clone(), made.clone());
        for object in &made.objects {
            known.users.entry(object.clone()).or_default().insert(made.folder.clone(), made.clone());
        }
        self.used.send_replace(true);
        made
    }

    /// Takes up a volume that an earlier life of this node made. It may show something old by now, and hold an old token.
    pub(crate) fn take_up(&self, uid: &str, made: ProjectedVolume) {
        let made = self.enter(uid, made);
        made.ready();
        made.is_wanted.store(true, Ordering::Relaxed);
        self.make_due(made);
    }

    /// The volume may show something old.
    pub(crate) fn make_due(&self, made: Arc<ProjectedVolume>) {
        lock(&self.known).due.insert(made.folder.clone(), made);
        self.bell.notify_one();
    }

    /// Forgets a pod's volumes. Blocks until nobody writes them any more.
    pub(crate) fn remove(&self, uid: &str) {
        let volumes = {
            let mut known = lock(&self.known);
            let volumes = known.pods.remove(uid).unwrap_or_default();
            for made in volumes.values() {
                known.due.remove(&made.folder);
                for object in &made.objects {
                    let Some(users) = known.users.get_mut(object) else { continue };
                    users.remove(&made.folder);
                    if users.is_empty() {
                        known.users.remove(object);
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
        for made in lock(&self.known).pods.values().flat_map(HashMap::values) {
            totals.entry(made.plugin).or_default().add(made.is_ready.load(Ordering::Relaxed));
        }
    }

    /// The object is another than before.
    pub(crate) fn object_changed(&self, object: &Object) {
        let mut known = lock(&self.known);
        if let Some(users) = known.users.get(object).cloned() {
            known.due.extend(users);
            self.bell.notify_one();
        }
    }

    /// The pod may have other labels and annotations than before.
    pub(crate) fn pod_changed(&self, pod: &Arc<Pod>) {
        let mut known = lock(&self.known);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let Some(volumes) = known.pods.get(uid) else { return };
        let (told, mut changed) = (told(pod), ByDirectory::new());
        for (folder, made) in volumes {
            let mut seen = lock(&made.pod);
            if seen.told != told {
                *seen = PodSnapshot::new(pod, &made.name);
                changed.insert(folder.clone(), made.clone());
            }
        }
        if !changed.is_empty() {
            known.due.extend(changed);
            self.bell.notify_one();
        }
    }

    /// Volumes whose tokens are to be replaced by now, on either clock, are due.
    pub(crate) fn renew(&self, now: Instant, wall: Timestamp) {
        let mut known = lock(&self.known);
        let volumes = known.pods.values().flatten();
        let old = volumes.filter(|(_, made)| {
            let mut renew_at = lock(&made.renew_at);
            // Taken, so that it is not due again while it is made.
            renew_at.take_if(|at| at.0 <= now || at.1 <= wall).is_some()
        });
        let old: Vec<_> = old.map(|(folder, made)| (folder.clone(), made.clone())).collect();
        if !old.is_empty() {
            known.due.extend(old);
            self.bell.notify_one();
        }
    }

    /// Waits until a volume is due, and takes all that are.
    pub(crate) async fn due(&self) -> Vec<Arc<ProjectedVolume>> {
        loop {
            let due = std::mem::take(&mut lock(&self.known).due);
            if !due.is_empty() {
                return due.into_values().collect();
            }
            self.bell.notified().await;
        }
    }

    /// Waits until there is a volume made of objects on this node.
    pub(crate) async fn used(&self) {
        // The sender is in `self`.
        self.used.subscribe().wait_for(|used| *used).await.ok();
    }
}

/// The locks are never held while anything can panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
