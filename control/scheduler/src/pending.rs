//! The scheduling queue: active pods, pods in back-off, and unschedulable pods that wait for a cluster event.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::cache::{Delta, ObjectKey};
use isopod_retry::exponential;
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use crate::fit_error::ClusterEvents;
use crate::requirements::{Candidate, Recent};

/// The default `schedulerName`.
pub(super) const SCHEDULER: &str = "default-scheduler";
/// Delay after the first failed attempt; each further one doubles it ...
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
/// ... up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// An unschedulable pod is retried after this long even without a cluster event.
const PARKED_MAX: Duration = Duration::from_secs(300);
/// How long a pod stays assumed on a node while its claims are unbound, since they may never bind.
pub(super) const AWAITED_MAX: Duration = Duration::from_secs(600);

/// The pending pods.
#[derive(Debug, Default)]
pub(super) struct Pending {
    waiting: HashMap<ObjectKey, Waiting>,
    active: BTreeSet<Rank>,
    timers: BTreeSet<(Instant, ObjectKey)>,
    /// Unschedulable pods that wait for a cluster event.
    unschedulable: BTreeSet<ObjectKey>,
    arrivals: u64,
    recent: Recent,
}

#[derive(Debug)]
struct Waiting {
    candidate: Candidate,
    rank: Rank,
    stage: Stage,
    attempts: u32,
    /// When it was first assigned a node and began to wait for its claims.
    awaits_since: Option<Instant>,
}

impl Waiting {
    /// True when only the pod's labels changed, and it was rejected for reasons unrelated to other pods.
    fn stays_refused(&self, old: &Pod, new: &Pod) -> bool {
        let Stage::Parked { retry_on, .. } = self.stage else { return false };
        old.metadata.generation == new.metadata.generation && !retry_on.pods_leave && !retry_on.pods_come
    }
}

/// Higher priority first, then arrival order.
type Rank = (Reverse<i32>, u64, ObjectKey);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// To be decided in the next pass.
    Active,
    /// Decided; the decision is being written.
    Deciding,
    /// Unschedulable; not retried before `not_before`, and retried at `timer` at the latest.
    Parked { not_before: Instant, timer: Instant, retry_on: ClusterEvents },
}

impl Pending {
    /// Records a pod change.
    pub(super) fn observe(&mut self, change: &Delta<Pod>) {
        let Some(pod) = change.new.as_ref().filter(|pod| waits(pod)) else {
            self.remove(&change.key);
            return;
        };
        if let Some(waiting) = self.waiting.get_mut(&change.key) {
            let old = std::mem::replace(&mut waiting.candidate.pod, pod.clone());
            if !needs_new_decision(&old, pod) {
                return;
            }
            let is_same = old.metadata.uid == pod.metadata.uid;
            if is_same && (waiting.stage == Stage::Deciding || waiting.stays_refused(&old, pod)) {
                waiting.candidate.requirements = self.recent.of(pod);
                return;
            }
            self.remove(&change.key);
        }
        self.arrivals += 1;
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let rank = (Reverse(priority), self.arrivals, change.key.clone());
        let requirements = self.recent.of(pod);
        let candidate = Candidate { key: change.key.clone(), pod: pod.clone(), requirements };
        let stage = Stage::Active;
        self.active.insert(rank.clone());
        self.waiting
            .insert(change.key.clone(), Waiting { candidate, rank, stage, attempts: 0, awaits_since: None });
    }

    /// Requeues the unschedulable pods that these events may help, once their backoff has ended.
    pub(super) fn wake(&mut self, changes: ClusterEvents, now: Instant) {
        let may_help = |key: &&ObjectKey| match self.waiting.get(*key).map(|waiting| waiting.stage) {
            Some(Stage::Parked { retry_on, .. }) => retry_on.meet(changes),
            _ => false,
        };
        let called: Vec<ObjectKey> = self.unschedulable.iter().filter(may_help).cloned().collect();
        for key in called {
            let Some(Stage::Parked { not_before, .. }) = self.waiting.get(&key).map(|waiting| waiting.stage)
            else {
                continue;
            };
            if not_before <= now {
                self.activate(&key);
            } else {
                self.park(&key, not_before, not_before, ClusterEvents::default());
            }
        }
    }

    /// True when a pod is to be decided now.
    pub(super) fn has_active(&mut self, now: Instant) -> bool {
        while let Some((_, key)) = self.timers.first().filter(|(due, _)| *due <= now).cloned() {
            self.activate(&key);
        }
        !self.active.is_empty()
    }

    /// Takes up to `max` pods to decide; they are not returned again until their outcome is known.
    pub(super) fn take(&mut self, max: usize) -> Vec<Candidate> {
        let mut taken = Vec::new();
        while taken.len() < max {
            let Some((_, _, key)) = self.active.pop_first() else { break };
            let Some(waiting) = self.waiting.get_mut(&key) else { continue };
            waiting.stage = Stage::Deciding;
            waiting.attempts += 1;
            taken.push(waiting.candidate.clone());
        }
        taken
    }

    /// Marks the pod as unschedulable until a cluster event that may help it.
    pub(super) fn refused(&mut self, key: &ObjectKey, retry_on: ClusterEvents, now: Instant) {
        let not_before = now + self.backoff(key);
        self.park(key, not_before, now + PARKED_MAX, retry_on);
        if let Some(waiting) = self.waiting.get_mut(key) {
            waiting.awaits_since = None;
        }
    }

    /// The current state of the pod, if it is waiting as unschedulable.
    pub(super) fn refused_pod(&self, key: &ObjectKey) -> Option<Arc<Pod>> {
        let waiting = self.waiting.get(key)?;
        matches!(waiting.stage, Stage::Parked { .. }).then(|| waiting.candidate.pod.clone())
    }

    /// Retries the pod soon, after its decision could not be written.
    pub(super) fn failed(&mut self, key: &ObjectKey, now: Instant) {
        let due = now + self.backoff(key);
        self.park(key, due, due, ClusterEvents::default());
    }

    /// Marks the pod as waiting for its claims; it is retried at the next volume change. Returns whether it may stay
    /// assumed on its node until then.
    pub(super) fn awaits(&mut self, key: &ObjectKey, now: Instant) -> bool {
        let retry_on = ClusterEvents { volumes_change: true, ..ClusterEvents::default() };
        let Some(waiting) = self.waiting.get_mut(key) else { return true };
        let keeps_place = now < *waiting.awaits_since.get_or_insert(now) + AWAITED_MAX;
        if keeps_place {
            self.park(key, now, now + self.backoff(key), retry_on);
        } else {
            // Do not retry at once, or it would take the node back from pods that have been waiting for it.
            self.refused(key, retry_on, now);
        }
        keeps_place
    }

    /// The next time at which a pod is retried without a cluster event.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    fn backoff(&self, key: &ObjectKey) -> Duration {
        let attempts = self.waiting.get(key).map_or(1, |waiting| waiting.attempts);
        exponential(BACKOFF_FIRST, BACKOFF_MAX, attempts.max(1))
    }

    fn park(&mut self, key: &ObjectKey, not_before: Instant, timer: Instant, retry_on: ClusterEvents) {
        self.unpark(key);
        let Some(waiting) = self.waiting.get_mut(key) else { return };
        waiting.stage = Stage::Parked { not_before, timer, retry_on };
        self.timers.insert((timer, key.clone()));
        if retry_on != ClusterEvents::default() {
            self.unschedulable.insert(key.clone());
        }
    }

    fn activate(&mut self, key: &ObjectKey) {
        self.unpark(key);
        let Some(waiting) = self.waiting.get_mut(key) else { return };
        waiting.stage = Stage::Active;
        self.active.insert(waiting.rank.clone());
    }

    fn remove(&mut self, key: &ObjectKey) {
        self.unpark(key);
        let Some(waiting) = self.waiting.remove(key) else { return };
        self.active.remove(&waiting.rank);
    }

    fn unpark(&mut self, key: &ObjectKey) {
        if let Some(Stage::Parked { timer, .. }) = self.waiting.get(key).map(|waiting| waiting.stage) {
            self.timers.remove(&(timer, key.clone()));
            self.unschedulable.remove(key);
        }
    }
}

/// True for a pod that this scheduler has to find a node for.
fn waits(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let is_ours = spec.scheduler_name.as_deref().is_none_or(|name| name.is_empty() || name == SCHEDULER);
    let is_gated = spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty());
    is_ours && !is_gated && helpers::node_name(pod).is_none() && helpers::is_active(pod)
}

/// True when a decision about the old pod is not valid for the new one.
fn needs_new_decision(old: &Pod, new: &Pod) -> bool {
    let (old, new) = (&old.metadata, &new.metadata);
    old.uid != new.uid || old.generation != new.generation || old.labels != new.labels
}
