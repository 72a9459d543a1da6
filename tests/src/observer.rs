//! A watcher of the ConfigMaps in the namespace `default`. It moves to the next member whenever a watch ends, and
//! optionally after a number of events. It must see every change once and in order, or get 410 Gone.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::TryStreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{ListParams, WatchEvent, WatchParams};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::client::client;
use crate::wait::eventually;

/// The delay between attempts when a member is down.
const PAUSE: Duration = Duration::from_millis(10);

/// The code of "too old resource version".
const GONE: u16 = 410;

/// One change of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The `resourceVersion`.
    pub revision: u64,
    /// The object's name.
    pub name: String,
    /// The value of its key `v`.
    pub value: Option<String>,
    /// Whether it was deleted.
    pub deleted: bool,
}

/// The observer's results.
#[derive(Debug, Default, Clone)]
pub struct Seen {
    /// The changes, in order of arrival.
    pub changes: Vec<Change>,
    /// All changes up to this revision have been seen.
    pub revision: u64,
    /// How often it switched to another member, for any reason.
    pub moves: usize,
    /// How often all members responded with 410 Gone, so that it had to relist.
    pub compacted: usize,
    /// The first ordering violation.
    violation: Option<String>,
}

/// A watcher that runs until it is stopped.
pub struct Observer {
    seen: Arc<Mutex<Seen>>,
    task: JoinHandle<()>,
}

impl Observer {
    /// Watches from revision `from`, rotating through the members. It switches when a watch ends or has delivered
    /// `events_max` events.
    pub fn start(runtime: &Handle, kubeconfigs: Vec<PathBuf>, from: u64, events_max: usize) -> Observer {
        let seen = Arc::new(Mutex::new(Seen { revision: from, ..Seen::default() }));
        let task = runtime.spawn(follow(kubeconfigs, seen.clone(), events_max));
        Observer { seen, task }
    }

    /// Waits until everything up to `revision` has been seen, then stops and returns the results.
    #[track_caller]
    pub fn end_at(self, revision: u64) -> Seen {
        eventually("the watch comes to the last change", || {
            let seen = lock(&self.seen);
            match &seen.violation {
                Some(violation) => panic!("{violation}"),
                None if seen.revision >= revision => Ok(()),
                None => Err(format!("it has come to {}, and should to {revision}", seen.revision)),
            }
        });
        self.task.abort();
        lock(&self.seen).clone()
    }
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().expect("nobody panics under the lock")
}

/// The `resourceVersion` of an object, as a number.
pub fn revision_of(object: &ConfigMap) -> u64 {
    let version = object.metadata.resource_version.as_deref().unwrap_or_default();
    version.parse().unwrap_or_else(|_| panic!("{version:?} is no resourceVersion of ours"))
}

async fn follow(kubeconfigs: Vec<PathBuf>, seen: Arc<Mutex<Seen>>, events_max: usize) {
    let mut members = Vec::new();
    for kubeconfig in &kubeconfigs {
        members.push(Api::<ConfigMap>::namespaced(client(kubeconfig).await, "default"));
    }
    // A member that has just received a snapshot has no earlier history, but the others may.
    let mut refusals = 0;
    for api in members.iter().cycle() {
        let from = lock(&seen).revision;
        let ended = watch(api, from, &seen, events_max).await;
        let has_advanced = {
            let mut seen = lock(&seen);
            seen.moves += 1;
            seen.revision > from
        };
        if has_advanced {
            refusals = 0;
        }
        match ended {
            Ok(()) => {}
            Err(kube::Error::Api(status)) if status.code == GONE => refusals += 1,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
        if refusals == members.len() {
            relist(api, &seen).await;
            refusals = 0;
        }
    }
}

/// Watches one member until the watch ends or has delivered `events_max` events.
async fn watch(
    api: &Api<ConfigMap>,
    from: u64,
    seen: &Mutex<Seen>,
    events_max: usize,
) -> Result<(), kube::Error> {
    let params = WatchParams::default().timeout(60);
    let mut events = pin!(api.watch(&params, &from.to_string()).await?);
    for _ in 0..events_max {
        let Some(event) = events.try_next().await? else { return Ok(()) };
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => note(seen, &object, false),
            WatchEvent::Deleted(object) => note(seen, &object, true),
            WatchEvent::Bookmark(bookmark) => {
                let revision = bookmark.metadata.resource_version.parse().unwrap_or_default();
                let mut seen = lock(seen);
                seen.revision = seen.revision.max(revision);
            }
            WatchEvent::Error(status) => return Err(kube::Error::Api(status)),
        }
    }
    Ok(())
}

fn note(seen: &Mutex<Seen>, object: &ConfigMap, deleted: bool) {
    let mut seen = lock(seen);
    let revision = revision_of(object);
    let name = object.metadata.name.clone().unwrap_or_default();
    if revision <= seen.revision {
        let place = seen.revision;
        seen.violation.get_or_insert(format!("a watch from {place} on shows {name} at {revision}"));
    }
    let value = object.data.as_ref().and_then(|data| data.get("v").cloned());
    seen.changes.push(Change { revision, name, value, deleted });
    seen.revision = revision.max(seen.revision);
}

/// Relists after the history was compacted, and continues from the list's revision.
async fn relist(api: &Api<ConfigMap>, seen: &Mutex<Seen>) {
    let Ok(list) = api.list(&ListParams::default()).await else { return };
    let revision = list.metadata.resource_version.and_then(|version| version.parse().ok());
    let mut seen = lock(seen);
    seen.compacted += 1;
    seen.revision = seen.revision.max(revision.unwrap_or_default());
}
