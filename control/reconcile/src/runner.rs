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

/// Plans that one controller applies at the same time.
const IN_FLIGHT_MAX: usize = 64;
/// Plans made in one go: other tasks of the thread, and newer changes, come in between.
const PLANS_PER_TURN: usize = 128;

/// A key that wants to wait for longer is looked at in between: objects may name times beyond what a clock can count.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// A key rests after its plan for so many times as long as the plan took to make: a single object with ten thousand
/// pods takes a tenth of a core at most, and one with ten hardly rests.
const REST_FACTOR: u32 = 9;

/// What a controller applies its plans with.
#[derive(Clone)]
pub struct Context {
    /// Writes land in the leader's term only.
    pub objects: Objects,
    /// Events about what was done.
    pub recorder: Recorder,
    /// Asks nodes.
    pub nodes: Arc<dyn NodeApi>,
    /// Asks them what their pods use.
    pub usage: Arc<Usage>,
}

/// What to do about a key.
#[derive(Debug)]
pub struct Planned<P> {
    /// What to apply; `None` when the wanted state is met.
    pub plan: Option<P>,
    /// When to look again although nothing changes.
    pub again_after: Option<Duration>,
}

impl<P> Planned<P> {
    /// Nothing to do until something changes.
    pub fn nothing() -> Self {
        Planned { plan: None, again_after: None }
    }
}

/// A controller: how changes reach its keys, a plan for a key, and how a plan is carried out.
pub trait Controller: Send + 'static {
    /// Its name in logs, and the `source.component` of its events.
    const NAME: &'static str;
    /// What it decided about one key.
    type Plan: Send + 'static;
    /// The least time between the end of the work on a key and the next plan for it: for objects that are large and
    /// change in bursts, since each write of one sends all of it to every watcher.
    const REST: Duration = Duration::ZERO;

    /// Calls `wake` for each key whose plan may differ after this change. The view is that after the change.
    fn wakes(&mut self, change: &Change, view: &View, wake: &mut dyn FnMut(ObjectKey));

    /// Takes over a batch of changes. Only a controller that looks at objects of all kinds overrides this.
    fn observe(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey)) {
        for change in &batch.changes {
            self.wakes(change, &batch.view, wake);
        }
    }

    /// What to do about a key, from what is seen.
    fn plan(&mut self, key: &ObjectKey, view: &View, now: Timestamp) -> Planned<Self::Plan>;

    /// Carries a plan out. May stop at any action: the rest is planned again.
    fn apply(context: Context, plan: Self::Plan)
    -> impl Future<Output = Result<(), Status>> + Send + 'static;
}

/// A controller, whatever its plans are. So the loop is in the program once and not once for each controller: every write
/// wakes them all, and only the first has to fetch its code from memory.
pub trait AnyController: Send {
    /// [`Controller::NAME`]
    fn name(&self) -> &'static str;
    /// [`Controller::REST`]
    fn rest(&self) -> Duration;
    /// [`Controller::observe`]
    fn take_over(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey));
    /// Plans for a key; the plan is the work of applying it, not yet begun.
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

/// Runs a controller until its batches end.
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
        // Every branch is cancel-safe: channels, the set and the timer keep what they hold.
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

/// Timers are not finer than this; less is no rest.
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
        // The clock is read once for a batch, and not at all for one that wakes nothing.
        let mut now = None;
        self.controller
            .take_over(batch, &mut |key| self.queue.add(key, *now.get_or_insert_with(Instant::now)));
    }

    /// Plans what is due, as far as there is room to apply it; true when more may be due.
    fn start_due(&mut self) -> bool {
        for _ in 0..PLANS_PER_TURN {
            if self.running.len() >= IN_FLIGHT_MAX {
                return false;
            }
            let Some(key) = self.queue.take(Instant::now()) else { return false };
            let began = Instant::now();
            // An object that no plan can be made for must not keep all others from theirs.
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

    /// When the runner has something to do by itself: never while it is full.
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
        // Whatever the plan wrote has this revision at most.
        let floor = self.context.objects.store().snapshot().revision();
        self.queue.done(&key, ended, floor, Instant::now(), rest);
    }
}
