//! The scheduling queue: active pods, pods in back-off, and unschedulable pods that wait for a cluster event.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::cache::{Delta, ObjectKey};
use isopod_spec::backoff::exponential;
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use crate::fit_error::ClusterEvents;
use crate::requirements::{Candidate, Recent};

/// The scheduler that pods name when they name none.
pub(super) const SCHEDULER: &str = "default-scheduler";
/// Wait after the first refusal; each further one doubles it ...
const BACKOFF_FIRST: Duration = Duration::from_secs(1);
/// ... up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A refused pod is tried again after this even if nothing seems to have changed.
const PARKED_MAX: Duration = Duration::from_secs(300);
/// A pod keeps its place for so long while its claims are not bound: they may never be.
pub(super) const AWAITED_MAX: Duration = Duration::from_secs(600);

/// The waiting pods.
#[derive(Debug, Default)]
pub(super) struct Pending {
    waiting: HashMap<ObjectKey, Waiting>,
    active: BTreeSet<Rank>,
    timers: BTreeSet<(Instant, ObjectKey)>,
    /// Refused pods that wait for a change of the cluster.
    hoping: BTreeSet<ObjectKey>,
    arrivals: u64,
    recent: Recent,
}

#[derive(Debug)]
struct Waiting {
    candidate: Candidate,
    rank: Rank,
    stage: Stage,
    attempts: u32,
    /// When it first had a node, but for its claims.
    awaits_since: Option<Instant>,
}

impl Waiting {
    /// True when the pod has other labels only, and was refused for what has nothing to do with other pods.
    fn stays_refused(&self, old: &Pod, new: &Pod) -> bool {
        let Stage::Parked { retry_on, .. } = self.stage else { return false };
        old.metadata.generation == new.metadata.generation && !retry_on.pods_leave && !retry_on.pods_come
    }
}

/// Higher priority first, then who came first.
type Rank = (Reverse<i32>, u64, ObjectKey);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// To be decided in the next pass.
    Active,
    /// Decided; the decision is being written.
    Deciding,
    /// Refused, not to be tried before the first time, and to be tried at the second.
    Parked { not_before: Instant, timer: Instant, retry_on: ClusterEvents },
}

impl Pending {
    /// Takes over a change of a pod.
    pub(super) fn observe(&mut self, change: &Delta<Pod>) {
        let Some(pod) = change.new.as_ref().filter(|pod| waits(pod)) else {
            self.remove(&change.key);
            return;
        };
        if let Some(waiting) = self.waiting.get_mut(&change.key) {
            let old = std::mem::replace(&mut waiting.candidate.pod, pod.clone());
            if !asks_anew(&old, pod) {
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

    /// The cluster changed in such ways: refused pods whom that may help are tried again once their backoff is over.
    pub(super) fn wake(&mut self, changes: ClusterEvents, now: Instant) {
        let may_help = |key: &&ObjectKey| match self.waiting.get(*key).map(|waiting| waiting.stage) {
            Some(Stage::Parked { retry_on, .. }) => retry_on.meet(changes),
            _ => false,
        };
        let called: Vec<ObjectKey> = self.hoping.iter().filter(may_help).cloned().collect();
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

    /// The next pods to decide, at most so many; they are out of the way until their decision is known.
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

    /// No node could take the pod: it waits for a change of the cluster that may help.
    pub(super) fn refused(&mut self, key: &ObjectKey, retry_on: ClusterEvents, now: Instant) {
        let not_before = now + self.backoff(key);
        self.park(key, not_before, now + PARKED_MAX, retry_on);
        if let Some(waiting) = self.waiting.get_mut(key) {
            waiting.awaits_since = None;
        }
    }

    /// The pod of this name as it is now, while it waits because no node could take it.
    pub(super) fn refused_pod(&self, key: &ObjectKey) -> Option<Arc<Pod>> {
        let waiting = self.waiting.get(key)?;
        matches!(waiting.stage, Stage::Parked { .. }).then(|| waiting.candidate.pod.clone())
    }

    /// The decision could not be written: the pod is tried again soon.
    pub(super) fn failed(&mut self, key: &ObjectKey, now: Instant) {
        let due = now + self.backoff(key);
        self.park(key, due, due, ClusterEvents::default());
    }

    /// The pod has a node once its claims are bound: it is tried again at the next change of a volume. Says whether it may keep
    /// its place until then.
    pub(super) fn awaits(&mut self, key: &ObjectKey, now: Instant) -> bool {
        let retry_on = ClusterEvents { volumes_change: true, ..ClusterEvents::default() };
        let Some(waiting) = self.waiting.get_mut(key) else { return true };
        let keeps_place = now < *waiting.awaits_since.get_or_insert(now) + AWAITED_MAX;
        if keeps_place {
            self.park(key, now, now + self.backoff(key), retry_on);
        } else {
            // Not again at once: it would take the place back, and from those that have come to it meanwhile.
            self.refused(key, retry_on, now);
        }
        keeps_place
    }

    /// When a pod has to be tried although nothing changes.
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
            self.hoping.insert(key.clone());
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
            self.hoping.remove(key);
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

/// True when a decision about the old pod says nothing about the new one.
fn asks_anew(old: &Pod, new: &Pod) -> bool {
    let (old, new) = (&old.metadata, &new.metadata);
    old.uid != new.uid || old.generation != new.generation || old.labels != new.labels
}
