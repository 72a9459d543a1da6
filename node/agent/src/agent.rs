//! The reconciliation loop: runs the pods that are bound to this node and writes their status.
//!
//! One loop owns the state of all pods. An event (a pod update, a container exit, a probe result, a timer) only
//! updates that state and queues the pod. [`crate::plan::plan`] then decides from the whole state, and the loop
//! begins the actions. The loop never blocks: starts, stops and API writes are tasks whose results return as events.
//! The cost of one event does not depend on the number of pods.

mod admission;
mod api;
mod apply;
mod cleanup;
mod clock;
mod entry;
mod handlers;
mod orphans;
mod pod_watch;
mod pods;
mod requests;
mod resize;
mod resume;
pub mod shutdown;
mod timers;

use std::collections::{HashSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use isopod_node_client::cache::Cache;
use isopod_node_pod::state;
use isopod_node_volumes::LimitExceeded;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::admission::Admission;
use self::clock::Clock;
use self::entry::Uid;
use self::pod_watch::Changes;
use self::pods::Pods;
pub use self::resume::RESUME_TIMEOUT;
use self::shutdown::{Shutdown, ShutdownMode};
use self::timers::Timers;
use crate::addresses::Addresses;
use crate::handle::AgentInbox;
use crate::health;
use crate::start::{self, Starter};
use crate::supervise::Report;

/// Maximum number of concurrent API writes.
const WRITES: usize = 64;
/// Maximum number of pods whose files are deleted concurrently; each uses a thread.
const CONCURRENT_CLEANUPS: usize = 8;
/// Maximum number of events from each source that are handled before planning, so that one plan covers them all.
const EVENT_BATCH: usize = 128;
/// Capacity of the probe report channel; probes wait when it is full.
const REPORTS: usize = 1024;
/// Interval at which every pod is reconciled even without an event, to correct anything that was missed. With 10,000
/// pods this costs 0.5% of a core.
const RESYNC: Duration = Duration::from_secs(600);

/// The reconciliation loop, constructed during node startup.
pub struct Agent {
    node_name: String,
    client: kube::Client,
    starter: Arc<Starter>,
    addresses: Addresses,
    pods: Pods,
    admission: Admission,
    /// Queue of pods to reconcile, without duplicates.
    marked: VecDeque<Uid>,
    timers: Timers,
    clock: Clock,
    tasks: JoinSet<Outcome>,
    /// Number of cleanup tasks in `tasks`.
    pending_cleanups: usize,
    writes: Arc<Semaphore>,
    cleanups: Arc<Semaphore>,
    reports: mpsc::Receiver<Report>,
    reporter: mpsc::Sender<Report>,
    health: health::Shared,
    shutdown_mode: ShutdownMode,
    leaving: Option<Shutdown>,
    resume: Option<resume::Resume>,
    asked: AgentInbox,
    /// During a list: the pods received so far.
    listing: Option<HashSet<Uid>>,
    /// Whether the first list is complete. Nothing starts before that, or an address in use could be assigned again.
    listed: bool,
    /// Whether the API, and not just the cache, has listed all pods once.
    listed_by_api: bool,
    cache: Cache,
}

/// The result of a task.
enum Outcome {
    /// A container start finished or failed.
    Started(Uid, state::Slot, Box<Result<start::Started, start::StartError>>),
    /// A container exited.
    Ended(Uid, state::Slot, state::Termination),
    /// The result of applying a container's new limits.
    Resized(Uid, state::Slot, Result<(), String>),
    /// The result of a status write.
    Wrote(Uid, Box<entry::Write>, Result<String, api::WriteError>),
    /// The result of deleting a pod from the API.
    Removed(Uid, Result<(), api::WriteError>),
    /// The result of reading the Node for the pods that await admission.
    NodeRead(Vec<Uid>, Option<Box<Node>>),
    /// A cleanup task finished.
    CleanedUp,
    /// A cleanup task finished; carries the Docker removal if that failed.
    Cleared(Option<cleanup::Removal>),
    /// A retried Docker removal succeeded.
    RemovalRetried,
    /// Pods exceeded the size limits of their volumes.
    VolumeLimitsExceeded(Vec<LimitExceeded>),
}

impl Agent {
    /// Creates the agent of the node `node_name`. It assigns `addresses` to pods and serves the requests from `asked`.
    pub fn new(
        node_name: String,
        client: kube::Client,
        starter: Arc<Starter>,
        addresses: Addresses,
        asked: AgentInbox,
    ) -> Self {
        let (reporter, reports) = mpsc::channel(REPORTS);
        Self {
            node_name,
            client,
            starter,
            addresses,
            pods: Pods::default(),
            admission: Admission::default(),
            marked: VecDeque::new(),
            timers: Timers::default(),
            clock: Clock::new(),
            tasks: JoinSet::new(),
            writes: Arc::new(Semaphore::new(WRITES)),
            cleanups: Arc::new(Semaphore::new(CONCURRENT_CLEANUPS)),
            pending_cleanups: 0,
            reports,
            reporter,
            health: health::Shared::default(),
            shutdown_mode: ShutdownMode::AtOnce,
            leaving: None,
            resume: None,
            asked,
            listing: None,
            listed: false,
            listed_by_api: false,
            cache: Cache::default(),
        }
    }

    /// Sets the node health that is checked when a new pod arrives.
    pub fn with_health(self, health: health::Shared) -> Self {
        Self { health, ..self }
    }

    /// Records its pods in `cache`, and starts from there if no member is reachable.
    pub fn with_cache(self, cache: Cache) -> Self {
        Self { cache, ..self }
    }

    /// Sets how pods are handled at node shutdown.
    pub fn with_leave(self, shutdown_mode: ShutdownMode) -> Self {
        Self { shutdown_mode, ..self }
    }

    /// Runs the loop. Cancelling `graceful` starts a graceful shutdown according to the [`ShutdownMode`]. Cancelling
    /// `shutdown` ends the loop at once; the agent's next run resumes the pods.
    pub async fn run(mut self, graceful: CancellationToken, shutdown: CancellationToken) {
        let mut services = self.starter.services.clone();
        // Cancel-safe: no pod starts before the Services are synced, so there is none to stop.
        tokio::select! {
            () = services.synced() => {}
            () = graceful.cancelled() => return,
            () = shutdown.cancelled() => return,
        }
        self.watch_volume_limits();
        let mut changes = pod_watch::changes(&self.client, &self.cache, &self.node_name);
        while self.wait(&mut changes, &graceful, &shutdown).await.is_some() {
            self.handle_ready_events(&mut changes);
            self.reconcile();
            if self.advance_shutdown() {
                self.wait_for_cleanup(&shutdown).await;
                break;
            }
        }
        if !isopod_node_net::handover::is_leaving() {
            self.stop_containers().await;
        }
        // Dropping the tasks ends the containers.
        self.tasks.shutdown().await;
    }

    /// Runs a cleanup task in the background.
    fn spawn_cleanup(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.pending_cleanups += 1;
        self.tasks.spawn(async move {
            work.await;
            Outcome::CleanedUp
        });
    }

    fn watch_volume_limits(&mut self) {
        let volumes = self.starter.volumes.clone();
        self.tasks.spawn(async move { Outcome::VolumeLimitsExceeded(volumes.outgrown().await) });
    }

    /// Waits for the next event and handles it. Returns `None` when the loop must exit.
    async fn wait(
        &mut self,
        changes: &mut Changes,
        graceful: &CancellationToken,
        shutdown: &CancellationToken,
    ) -> Option<()> {
        let timer = self.timers.next();
        let round = self.leaving.as_ref().map(Shutdown::until);
        // Cancel-safe: tasks stay in their set, and reports and changes in their channels.
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return None,
            () = graceful.cancelled(), if round.is_none() => match self.shutdown_mode {
                // No controller would see the pods terminate and replace them, so the next run resumes them.
                ShutdownMode::EndPods { period, .. } if self.cache.is_offline() => {
                    tracing::warn!("no member is reachable: stopping containers, keeping pods for the next start");
                    self.shutdown_mode = ShutdownMode::StopContainers { period };
                    return None;
                }
                ShutdownMode::EndPods { .. } => self.begin_shutdown(),
                ShutdownMode::StopContainers { .. } | ShutdownMode::AtOnce => return None,
            },
            () = until_instant(round) => {}
            Some(outcome) = self.tasks.join_next() => self.finished(outcome),
            Some(report) = self.reports.recv() => self.found(report),
            Some(request) = self.asked.0.recv() => self.answer(request),
            change = changes.next() => self.changed(change?),
            () = until(timer) => {}
        }
        Some(())
    }

    fn handle_ready_events(&mut self, changes: &mut Changes) {
        for _ in 0..EVENT_BATCH {
            // One of each per round, so that a flood of outcomes cannot starve the watch.
            let outcome = self.tasks.try_join_next().map(|outcome| self.finished(outcome));
            let report = self.reports.try_recv().ok().map(|report| self.found(report));
            let change = changes.next().now_or_never().flatten().map(|change| self.changed(change));
            if outcome.or(report).or(change).is_none() {
                return;
            }
        }
    }

    /// Reconciles every queued pod and every pod whose timer is due.
    fn reconcile(&mut self) {
        if !self.listed {
            return;
        }
        let now = Timestamp::now();
        self.check_clock(now);
        self.begin_resume(now);
        while let Some(uid) = self.timers.pop_due(now) {
            self.mark(&uid);
        }
        while let Some(uid) = self.marked.pop_front() {
            let began = Instant::now();
            self.reconcile_pod(&uid, now);
            self.starter.work.pod_looked_at(began.elapsed());
        }
        self.end_resume();
        self.read_node();
    }

    fn mark(&mut self, uid: &Uid) {
        if let Some(entry) = self.pods.outline(uid)
            && !std::mem::replace(&mut entry.marked, true)
        {
            self.marked.push_back(uid.clone());
        }
    }

    fn wake(&mut self, uid: &Uid, at: Timestamp) {
        if let Some(entry) = self.pods.outline(uid)
            && entry.wake_at.is_none_or(|before| at < before)
        {
            self.timers.shift(uid, entry.wake_at.replace(at), Some(at));
        }
    }

    fn host(&self) -> IpAddr {
        self.starter.host.address
    }
}

async fn until(timer: Option<Timestamp>) {
    match timer {
        Some(at) => {
            let left = Duration::try_from(at.duration_since(Timestamp::now())).unwrap_or_default();
            tokio::time::sleep(left).await;
        }
        None => std::future::pending().await,
    }
}

async fn until_instant(instant: Option<Instant>) {
    match instant {
        Some(instant) => tokio::time::sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
