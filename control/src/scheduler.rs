//! The scheduler: finds a node for every pod that has none.
//!
//! One [`pass`] decides about many pods against a [`picture`] of the nodes that is kept up to date change by change; it
//! is pure. Decisions are written many at a time. A chosen pod counts on its node at once, so the next pass need not
//! wait for the writes of this one.

mod class;
mod imports;
mod neighbours;
mod node;
mod pass;
mod pending;
mod picture;
mod preemption;
mod refusal;
mod score;
mod spreading;
mod surroundings;
mod tallies;
mod telling;
mod terms;
#[cfg(test)]
mod tests;
mod topology;
mod volumes;
mod wants;
mod write;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::pass::{Decision, pass};
use self::pending::Pending;
use self::picture::Picture;
use self::refusal::Hopes;
use self::telling::Telling;
use self::write::{Fate, Outcome};
use crate::admission::runtime_class;
use crate::cache::{Batch, Change};
use crate::controllers::runner::Shell;
use crate::registry::{self, Runtimes};

/// How many pods a pass may decide. The first of a scheduler has 256; as many follow as fit in [`PASS_TIME`].
const PODS_PER_PASS: RangeInclusive<usize> = 64..=4096;
const FIRST_PASS: usize = 256;
/// A pass must not keep the loop from seeing changes for longer than about this.
const PASS_TIME: Duration = Duration::from_millis(10);
/// Decisions written by one task.
const PODS_PER_WRITE: usize = 64;
/// Tasks that write at the same time; with that many under way, waiting pods wait.
const WRITES_MAX: usize = 32;
/// Tasks that tell refused pods why at the same time.
const TELLERS_MAX: usize = 2;

/// Decides and binds.
pub(crate) struct Scheduler {
    shell: Shell,
    picture: Picture,
    artifacts: Runtimes,
    pending: Pending,
    writing: JoinSet<Vec<Outcome>>,
    telling: Telling,
    tellers: JoinSet<Duration>,
    /// Passes over equally good nodes begin at another one each time.
    decided: usize,
    /// Pods of the next pass.
    per_pass: usize,
}

impl Scheduler {
    /// A scheduler that has seen nothing yet.
    pub(crate) fn new(shell: Shell) -> Scheduler {
        Scheduler {
            artifacts: Runtimes::new(shell.objects.store().clone()),
            shell,
            picture: Picture::default(),
            pending: Pending::default(),
            writing: JoinSet::new(),
            telling: Telling::new(Instant::now()),
            tellers: JoinSet::new(),
            decided: 0,
            per_pass: FIRST_PASS,
        }
    }

    /// Runs until `shutdown`, or until the batches end.
    pub(crate) async fn run(mut self, mut batches: mpsc::Receiver<Arc<Batch>>, shutdown: CancellationToken) {
        loop {
            while let Ok(batch) = batches.try_recv() {
                self.observe(&batch);
            }
            let has_more = self.decide();
            self.tell();
            let due = if self.writing.len() < WRITES_MAX { self.pending.next_due() } else { None };
            let tell = if self.tellers.len() < TELLERS_MAX { self.telling.due() } else { None };
            // Every branch is cancel-safe: channels, the set and the timer keep what they hold.
            tokio::select! {
                () = shutdown.cancelled() => return,
                batch = batches.recv() => match batch {
                    Some(batch) => self.observe(&batch),
                    None => return,
                },
                Some(written) = self.writing.join_next() => self.finish(written),
                Some(told) = self.tellers.join_next() => match told {
                    Ok(took) => self.telling.rest(took, Instant::now()),
                    Err(error) => tracing::error!(%error, "telling refused pods why ended in a panic"),
                },
                () = sleep_until(due) => {}
                () = sleep_until(tell) => {}
                () = tokio::task::yield_now(), if has_more => {}
            }
        }
    }

    fn observe(&mut self, batch: &Batch) {
        let mut news = Hopes::default();
        for change in &batch.changes {
            match change {
                Change::Node(delta) => news.nodes_change |= self.picture.observe_node(delta),
                Change::Pod(delta) => {
                    self.pending.observe(delta);
                    news = news.or(self.picture.observe_pod(delta));
                }
                other => {
                    news.volumes_change |= self.picture.observe_volumes(other);
                    if self.picture.observe_other(other) {
                        news = Hopes::ANY;
                    }
                }
            }
        }
        if news != Hopes::default() {
            self.pending.wake(news, Instant::now());
        }
    }

    /// Makes one pass; true when another can follow at once.
    fn decide(&mut self) -> bool {
        let now = Instant::now();
        if self.writing.len() >= WRITES_MAX || !self.pending.has_active(now) {
            return false;
        }
        let mut pods = self.pending.take(self.per_pass);
        let state = self.shell.objects.store().snapshot();
        let handler_of = |class: &str| Some(runtime_class::find(&state, class).ok()??.handler);
        wants::ask_for_runtimes(&mut pods, handler_of, |image| self.artifacts.needs_docker(image));
        imports::compare(&mut pods, self.picture.offers(), |image| registry::imports(&state, image));
        let held: Vec<_> = pods.iter().filter_map(|pod| Some((pod, self.picture.held_by(pod)?))).collect();
        let decisions = pass(&mut self.picture, &pods, self.decided);
        let is_freed = held.into_iter().any(|(pod, slot)| self.picture.held_by(pod) != Some(slot));
        self.per_pass = next_pass(self.per_pass, pods.len(), now.elapsed());
        self.decided = self.decided.wrapping_add(pods.len());
        let mut to_write = Vec::with_capacity(pods.len());
        for (candidate, decision) in pods.into_iter().zip(decisions) {
            match decision {
                Decision::Refuse { refusal, kept } => {
                    self.pending.refused(&candidate.key, refusal.hopes, now);
                    self.telling.push(candidate.key, (refusal, kept));
                }
                decision => to_write.push((candidate, decision)),
            }
        }
        if is_freed {
            self.pending.wake(Hopes { pods_leave: true, ..Hopes::default() }, now);
        }
        for some in to_write.chunks(PODS_PER_WRITE) {
            self.writing.spawn(write::write(self.shell.clone(), some.to_vec()));
        }
        self.writing.len() < WRITES_MAX && self.pending.has_active(now)
    }

    /// Lets some refused pods know why.
    fn tell(&mut self) {
        if self.tellers.len() >= TELLERS_MAX {
            return;
        }
        let told = self.telling.take(Instant::now(), |key| self.pending.refused_pod(key));
        if !told.is_empty() {
            self.tellers.spawn(write::tell_refused(self.shell.clone(), told));
        }
    }

    fn finish(&mut self, written: Result<Vec<Outcome>, JoinError>) {
        let outcomes = match written {
            Ok(outcomes) => outcomes,
            Err(error) => {
                // Its pods count as chosen until the scheduler starts anew with the next term.
                tracing::error!(%error, "writing decisions ended in a panic");
                return;
            }
        };
        let now = Instant::now();
        for Outcome { key, fate, spared } in outcomes {
            spared.iter().for_each(|key| self.picture.spare(key));
            match fate {
                Fate::Bound => {}
                // It keeps its place, since its volumes are made there.
                Fate::Awaits if self.pending.awaits(&key, now) => {}
                Fate::Awaits => {
                    self.picture.unassume(&key);
                    self.pending.wake(Hopes { pods_leave: true, ..Hopes::default() }, now);
                }
                Fate::Refused(hopes) => self.pending.refused(&key, hopes, now),
                Fate::Failed => {
                    self.picture.unassume(&key);
                    self.pending.failed(&key, now);
                }
            }
        }
    }
}

/// How many pods the next pass has, after one of `planned` that had `pods` and took so long.
fn next_pass(planned: usize, pods: usize, took: Duration) -> usize {
    let fit = pods as u128 * PASS_TIME.as_nanos() / took.as_nanos().max(1);
    // A few pods say little about many.
    let most = if pods < planned { planned } else { planned * 2 };
    usize::try_from(fit).unwrap_or(most).min(most).clamp(*PODS_PER_PASS.start(), *PODS_PER_PASS.end())
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// What a pass decided, with the pod it is about.
type Decided = (pass::Candidate, Decision);
