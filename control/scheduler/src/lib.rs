//! The scheduler: assigns a node to every pending pod.
//!
//! Each `pass` is a pure function that decides many pods against an incrementally updated cache of the nodes. Decisions
//! are written in batches. An assigned pod counts on its node immediately, so the next pass does not wait for the
//! writes.

mod cache;
mod class;
mod cluster_state;
mod fit_error;
mod imports;
mod inter_pod_affinity;
mod node;
mod pass;
mod pending;
mod pod_counts;
mod preemption;
mod reporting;
mod requirements;
mod sample;
mod score;
mod terms;
#[cfg(test)]
mod tests;
mod topology;
mod topology_spread;
mod volumes;
mod write;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::cache::{Batch, Change};
use isopod_reconcile::runner::Context;
use isopod_registry::Runtimes;
use isopod_storage::admission::runtime_class;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::cache::SchedulerCache;
use self::fit_error::ClusterEvents;
use self::pass::{Decision, pass};
use self::pending::Pending;
use self::reporting::FailureReporter;
use self::write::{Outcome, Resolution};

/// Bounds on the number of pods in a pass. The first pass has 256; later ones as many as fit in [`PASS_TIME`].
const PODS_PER_PASS: RangeInclusive<usize> = 64..=4096;
const FIRST_PASS: usize = 256;
/// The target duration of a pass, during which the loop sees no changes.
const PASS_TIME: Duration = Duration::from_millis(10);
/// Decisions written by one task.
const PODS_PER_WRITE: usize = 64;
/// Maximum number of concurrent write tasks; at the limit, no new pass starts.
const WRITES_MAX: usize = 32;
/// Maximum number of concurrent tasks that report unschedulable pods.
const REPORTS_MAX: usize = 2;

/// Chooses nodes for pods and binds them.
pub struct Scheduler {
    context: Context,
    cache: SchedulerCache,
    artifacts: Runtimes,
    pending: Pending,
    writing: JoinSet<Vec<Outcome>>,
    reporter: FailureReporter,
    reports: JoinSet<Duration>,
    /// The number of pods decided so far; it rotates the choice among equally good nodes.
    decided: usize,
    /// The size of the next pass.
    per_pass: usize,
}

impl Scheduler {
    /// A scheduler with an empty cache.
    pub fn new(context: Context) -> Scheduler {
        Scheduler {
            artifacts: Runtimes::new(context.objects.store().clone()),
            context,
            cache: SchedulerCache::default(),
            pending: Pending::default(),
            writing: JoinSet::new(),
            reporter: FailureReporter::new(Instant::now()),
            reports: JoinSet::new(),
            decided: 0,
            per_pass: FIRST_PASS,
        }
    }

    /// Runs until `shutdown`, or until the batch channel closes.
    pub async fn run(mut self, mut batches: mpsc::Receiver<Arc<Batch>>, shutdown: CancellationToken) {
        loop {
            while let Ok(batch) = batches.try_recv() {
                self.observe(&batch);
            }
            let has_more = self.decide();
            self.report_failures();
            let due = if self.writing.len() < WRITES_MAX { self.pending.next_due() } else { None };
            let report_due = if self.reports.len() < REPORTS_MAX { self.reporter.due() } else { None };
            // Every branch is cancel-safe: the channels, the set and the timer lose nothing when cancelled.
            tokio::select! {
                () = shutdown.cancelled() => return,
                batch = batches.recv() => match batch {
                    Some(batch) => self.observe(&batch),
                    None => return,
                },
                Some(written) = self.writing.join_next() => self.finish(written),
                Some(reported) = self.reports.join_next() => match reported {
                    Ok(took) => self.reporter.rest(took, Instant::now()),
                    Err(error) => tracing::error!(%error, "scheduler panicked while reporting unschedulable pods"),
                },
                () = sleep_until(due) => {}
                () = sleep_until(report_due) => {}
                () = tokio::task::yield_now(), if has_more => {}
            }
        }
    }

    fn observe(&mut self, batch: &Batch) {
        let mut news = ClusterEvents::default();
        for change in &batch.changes {
            match change {
                Change::Node(delta) => news.nodes_change |= self.cache.observe_node(delta),
                Change::Pod(delta) => {
                    self.pending.observe(delta);
                    news = news.or(self.cache.observe_pod(delta));
                }
                other => {
                    news.volumes_change |= self.cache.observe_volumes(other);
                    if self.cache.observe_other(other) {
                        news = ClusterEvents::ANY;
                    }
                }
            }
        }
        if news != ClusterEvents::default() {
            self.pending.wake(news, Instant::now());
        }
    }

    /// Runs one pass; returns true when another can follow at once.
    fn decide(&mut self) -> bool {
        let now = Instant::now();
        if self.writing.len() >= WRITES_MAX || !self.pending.has_active(now) {
            return false;
        }
        let mut pods = self.pending.take(self.per_pass);
        let state = self.context.objects.store().snapshot();
        let handler_of = |class: &str| Some(runtime_class::find(&state, class).ok()??.handler);
        requirements::resolve_runtimes(&mut pods, handler_of, |image| self.artifacts.needs_docker(image));
        imports::compare(&mut pods, self.cache.offers(), |image| isopod_registry::imports(&state, image));
        let held: Vec<_> = pods.iter().filter_map(|pod| Some((pod, self.cache.held_by(pod)?))).collect();
        let decisions = pass(&mut self.cache, &pods, self.decided);
        let is_freed = held.into_iter().any(|(pod, slot)| self.cache.held_by(pod) != Some(slot));
        self.per_pass = next_pass(self.per_pass, pods.len(), now.elapsed());
        self.decided = self.decided.wrapping_add(pods.len());
        let mut to_write = Vec::with_capacity(pods.len());
        for (candidate, decision) in pods.into_iter().zip(decisions) {
            match decision {
                Decision::Refuse { fit_error, kept } => {
                    self.pending.refused(&candidate.key, fit_error.retry_on, now);
                    self.reporter.push(candidate.key, (fit_error, kept));
                }
                decision => to_write.push((candidate, decision)),
            }
        }
        if is_freed {
            self.pending.wake(ClusterEvents { pods_leave: true, ..ClusterEvents::default() }, now);
        }
        for some in to_write.chunks(PODS_PER_WRITE) {
            self.writing.spawn(write::write(self.context.clone(), some.to_vec()));
        }
        self.writing.len() < WRITES_MAX && self.pending.has_active(now)
    }

    /// Reports the next batch of unschedulable pods.
    fn report_failures(&mut self) {
        if self.reports.len() >= REPORTS_MAX {
            return;
        }
        let failures = self.reporter.take(Instant::now(), |key| self.pending.refused_pod(key));
        if !failures.is_empty() {
            self.reports.spawn(write::report_unschedulable(self.context.clone(), failures));
        }
    }

    fn finish(&mut self, written: Result<Vec<Outcome>, JoinError>) {
        let outcomes = match written {
            Ok(outcomes) => outcomes,
            Err(error) => {
                // Its pods remain assumed until the scheduler restarts in the next term.
                tracing::error!(%error, "scheduler panicked while writing decisions");
                return;
            }
        };
        let now = Instant::now();
        for Outcome { key, resolution, spared } in outcomes {
            spared.iter().for_each(|key| self.cache.spare(key));
            match resolution {
                Resolution::Bound => {}
                // It stays assumed on its node, since its volumes are provisioned there.
                Resolution::Awaits if self.pending.awaits(&key, now) => {}
                Resolution::Awaits => {
                    self.cache.unassume(&key);
                    self.pending.wake(ClusterEvents { pods_leave: true, ..ClusterEvents::default() }, now);
                }
                Resolution::Refused(retry_on) => self.pending.refused(&key, retry_on, now),
                Resolution::Failed => {
                    self.cache.unassume(&key);
                    self.pending.failed(&key, now);
                }
            }
        }
    }
}

/// The size of the next pass, after one that was sized for `planned` pods and decided `pods` in `took`.
fn next_pass(planned: usize, pods: usize, took: Duration) -> usize {
    let fit = pods as u128 * PASS_TIME.as_nanos() / took.as_nanos().max(1);
    // A partly filled pass is too small a sample to justify growing.
    let most = if pods < planned { planned } else { planned * 2 };
    usize::try_from(fit).unwrap_or(most).min(most).clamp(*PODS_PER_PASS.start(), *PODS_PER_PASS.end())
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// A pod and the decision about it.
type Decided = (requirements::Candidate, Decision);
