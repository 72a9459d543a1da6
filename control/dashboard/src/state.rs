//! The state that the dashboard's routes and its recorder share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use isopod_apiserver::api::Api;
use isopod_auth::Access;
use isopod_kubelet_client::node_api::NodeApi;
use isopod_raft_store::Snapshot;
use isopod_storage::objects::Objects;
use tokio::time::Instant;

use crate::history::History;
use crate::pods::{PodIndex, PodSummary};
use crate::timeline::Timeline;

/// The parts of a member that the dashboard uses.
pub struct Config {
    /// The API, which explanations read with the viewer's permissions.
    pub api: Arc<Api>,
    /// Authentication and authorization.
    pub access: Access,
    /// The stored objects.
    pub objects: Objects,
    /// The client of the nodes' servers.
    pub nodes: Arc<dyn NodeApi>,
}

pub(crate) struct State {
    pub(crate) config: Config,
    started: Instant,
    history: Mutex<History>,
    timeline: Mutex<Timeline>,
    /// An async lock, so that waiting requests do not occupy blocking threads.
    pub(crate) index: Arc<tokio::sync::Mutex<PodIndex>>,
}

impl State {
    pub(crate) fn new(config: Config) -> State {
        State {
            config,
            started: Instant::now(),
            history: Mutex::default(),
            timeline: Mutex::default(),
            index: Arc::default(),
        }
    }

    /// Milliseconds since the member started. The history uses this clock, which never steps.
    pub(crate) fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `reduce` to the pods of one namespace or of all, on a blocking thread.
    pub(crate) async fn with_pods<T: Default + Send + 'static>(
        &self,
        snapshot: Snapshot,
        namespace: Option<String>,
        reduce: impl FnOnce(&[Arc<PodSummary>]) -> T + Send + 'static,
    ) -> T {
        let mut index = Arc::clone(&self.index).lock_owned().await;
        let work = move || reduce(&index.summaries(&snapshot, namespace.as_deref()));
        tokio::task::spawn_blocking(work).await.unwrap_or_default()
    }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
