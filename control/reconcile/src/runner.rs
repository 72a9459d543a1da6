//! The reconcile loop of all controllers: queue the keys that changes affect, plan, apply, and requeue on failure or by
//! timer.
//!
//! A key is never reconciled concurrently, nor before the cache shows the writes of its previous plan. A controller
//! therefore never creates an object twice.

pub mod metrics;
mod queue;

use std::collections::HashMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_kubelet_client::node_api::NodeApi;
use isopod_kubelet_client::usage::Usage;
use isopod_raft_store::Revision;
use isopod_spec::status::Status;
use isopod_storage::objects::Objects;
use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use self::metrics::QueueMetrics;
use self::queue::{Completion, Queue};
use crate::cache::{Batch, Change, ObjectKey, View};
use crate::events::Recorder;

/// Maximum number of plans that one controller applies concurrently.
const IN_FLIGHT_MAX: usize = 64;
/// Plans made before yielding to other tasks and to newer changes.
const PLANS_PER_TURN: usize = 128;

/// Upper limit of a requeue delay, since objects may name times that overflow the clock.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// After planning, a key is delayed by this multiple of the planning time. An object with ten thousand pods thus uses
/// at most a tenth of a core, and one with ten is hardly delayed.
const REST_FACTOR: u32 = 9;

/// The clients that a controller uses to apply its plans.
#[derive(Clone)]
pub struct Context {
    /// Writes succeed only during the leader's term.
    pub objects: Objects,
    /// Records Events.
    pub recorder: Recorder,
    /// Sends requests to nodes.
    pub nodes: Arc<dyn NodeApi>,
    /// Fetches pod resource usage from nodes.
    pub usage: Arc<Usage>,
}

/// The result of planning for a key.
#[derive(Debug)]
pub struct Planned<P> {
    /// The plan to apply; `None` when the desired state is reached.
    pub plan: Option<P>,
    /// The delay after which to requeue the key even without changes.
    pub again_after: Option<Duration>,
}

impl<P> Planned<P> {
    /// Nothing to do until something changes.
    pub fn nothing() -> Self {
        Planned { plan: None, again_after: None }
    }
}

/// A controller: maps changes to keys, plans for a key, and applies plans.
pub trait Controller: Send + 'static {
    /// Its name in logs, and the `source.component` of its events.
    const NAME: &'static str;
    /// Its decision about one key.
    type Plan: Send + 'static;
    /// The minimum time between finishing a key and planning for it again. Useful for large objects that change in
    /// bursts, since each write sends the whole object to every watcher.
    const REST: Duration = Duration::ZERO;

    /// Calls `wake` for each key whose plan may differ after this change. The view is that after the change.
    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey));

    /// Processes a batch of changes. Only controllers that track uncached kinds need to override this.
    fn observe(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey)) {
        for change in &batch.changes {
            self.wakes(change, &batch.view, wake);
        }
    }

    /// Plans for a key from the current view.
    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Self::Plan>;

    /// Applies a plan. It may stop at any action; the rest is planned again.
    fn apply(context: Context, plan: Self::Plan)
    -> impl Future<Output = Result<(), Status>> + Send + 'static;
}

/// A type-erased controller, so that the loop is compiled once rather than per controller. Every write wakes all
/// controllers, and only the first then has to load the loop's code into the CPU cache.
pub trait AnyController: Send {
    /// [`Controller::NAME`]
    fn name(&self) -> &'static str;
    /// [`Controller::REST`]
    fn rest(&self) -> Duration;
    /// [`Controller::observe`]
    fn take_over(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey));
    /// Plans for a key; the result is a future, not yet polled, that applies the plan.
    fn work_on(&mut self, key: &ObjectKey, view: &View, context: &Context) -> Planned<Applying>;
}

type Applying = BoxFuture<'static, Result<(), Status>>;

impl<C: Controller> AnyController for C {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn rest(&self) -> Duration {
        C::REST
    }

    fn take_over(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey)) {
        self.observe(batch, wake);
    }

    fn work_on(&mut self, key: &ObjectKey, view: &View, context: &Context) -> Planned<Applying> {
        let Planned { plan, again_after } = self.plan(key, view, Timestamp::now());
        Planned { plan: plan.map(|plan| Box::pin(C::apply(context.clone(), plan)) as Applying), again_after }
    }
}

/// Runs a controller until the batch channel closes.
pub async fn run(
    controller: Box<dyn AnyController>,
    context: Context,
    metrics: QueueMetrics,
    mut batches: mpsc::Receiver<Arc<Batch>>,
) {
    let mut runner = Runner {
        controller,
        context,
        view: Arc::default(),
        queue: Queue::new(metrics),
        running: JoinSet::new(),
        keys: HashMap::new(),
    };
    loop {
        while let Ok(batch) = batches.try_recv() {
            runner.observe(&batch);
        }
        let has_more = runner.start_due();
        let due = runner.next_due();
        // Every branch is cancel-safe: the channels, the set and the timer lose nothing when cancelled.
        tokio::select! {
            batch = batches.recv() => match batch {
                Some(batch) => runner.observe(&batch),
                None => return,
            },
            Some(ended) = runner.running.join_next_with_id() => runner.finish(ended),
            () = sleep_until(due) => {}
            () = tokio::task::yield_now(), if has_more => {}
        }
    }
}

/// The timer resolution; shorter delays are skipped.
const REST_MIN: Duration = Duration::from_millis(1);

fn rest_after(planning: Duration) -> Duration {
    let rest = planning.saturating_mul(REST_FACTOR);
    if rest < REST_MIN { Duration::ZERO } else { rest }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

struct Runner {
    controller: Box<dyn AnyController>,
    context: Context,
    view: Arc<View>,
    queue: Queue,
    /// Plans being applied; dropped (and so stopped) with the runner.
    running: JoinSet<Result<(), Status>>,
    keys: HashMap<Id, Work>,
}

/// A key whose plan is being applied.
struct Work {
    key: ObjectKey,
    rest: Duration,
}

impl Runner {
    fn observe(&mut self, batch: &Batch) {
        self.view = Arc::clone(&batch.view);
        self.queue.reach(batch.view.revision);
        // The clock is read once per batch, and not at all if the batch wakes nothing.
        let mut now = None;
        self.controller
            .take_over(batch, &mut |key| self.queue.add(key, *now.get_or_insert_with(Instant::now)));
    }

    /// Plans due keys, up to the in-flight limit; returns true when more may be due.
    fn start_due(&mut self) -> bool {
        for _ in 0..PLANS_PER_TURN {
            if self.running.len() >= IN_FLIGHT_MAX {
                return false;
            }
            let Some(key) = self.queue.take(Instant::now()) else { return false };
            let began = Instant::now();
            // A panic while planning for one object must not block all the others.
            let planned =
                catch_unwind(AssertUnwindSafe(|| self.controller.work_on(&key, &self.view, &self.context)));
            let Ok(Planned { plan, again_after }) = planned else {
                tracing::error!(controller = self.controller.name(), %key, "controller panicked while planning");
                self.queue.done(
                    &key,
                    Completion::Failed,
                    Revision::default(),
                    Instant::now(),
                    Duration::ZERO,
                );
                continue;
            };
            let rest = rest_after(began.elapsed()).max(self.controller.rest());
            match plan {
                Some(plan) => {
                    let task = self.running.spawn(plan);
                    self.keys.insert(task.id(), Work { key: key.clone(), rest });
                }
                None => {
                    self.queue.done(&key, Completion::Succeeded, Revision::default(), Instant::now(), rest)
                }
            }
            if let Some(wait) = again_after {
                self.queue.add_at(key, Instant::now() + wait.min(WAIT_MAX));
            }
        }
        true
    }

    /// When the next timer is due; `None` while the in-flight limit is reached.
    fn next_due(&self) -> Option<Instant> {
        if self.running.len() < IN_FLIGHT_MAX { self.queue.next_due() } else { None }
    }

    fn finish(&mut self, ended: Result<(Id, Result<(), Status>), tokio::task::JoinError>) {
        let (id, result) = match ended {
            Ok((id, result)) => (id, Ok(result)),
            Err(error) => (error.id(), Err(error)),
        };
        let Some(Work { key, rest }) = self.keys.remove(&id) else { return };
        let controller = self.controller.name();
        let ended = match result {
            Ok(Ok(())) => Completion::Succeeded,
            Ok(Err(status)) => {
                tracing::debug!(controller, %key, %status, "failed to apply a plan");
                Completion::Failed
            }
            Err(error) => {
                tracing::error!(controller, %key, %error, "controller panicked while applying a plan");
                Completion::Failed
            }
        };
        // An upper bound on the revisions that the plan wrote.
        let floor = self.context.objects.store().snapshot().revision();
        self.queue.done(&key, ended, floor, Instant::now(), rest);
    }
}
