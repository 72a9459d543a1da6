//! Preemption: chooses a node and the lower-priority pods to evict from it.
//!
//! On each node all lower-priority pods are removed, then as many as possible are restored: first those whose
//! disruption budget is exhausted, then by priority. The node with the least loss wins. Terminating pods count like
//! others, since they may never finish, but are not evicted again.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_reconcile::cache::ObjectKey;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::cache::{Placed, SchedulerCache};
use crate::class::Class;
use crate::fit_error::Rejection;
use crate::pod_counts::Presence;

/// Preemption is evaluated on a tenth of the nodes, but on at least this many.
const TRIED_MIN: usize = 100;
const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// The chosen node and its victims.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) slot: usize,
    /// Empty when enough pods are terminating already.
    pub(super) victims: Vec<Victim>,
}

/// A pod to preempt.
#[derive(Debug, Clone)]
pub(super) struct Victim {
    pub(super) key: ObjectKey,
    pub(super) pod: Arc<Pod>,
}

/// The cost of preempting on a node; the lowest wins. In order: violated budgets, the highest priority, the sum of
/// priorities, the number of pods, and the latest start of the most important victim.
type Loss = (usize, i32, i64, usize, Reverse<Option<Timestamp>>);

/// Finds the node with the lowest cost, or returns the number of nodes per reason why preemption does not help.
pub(super) fn find(cache: &mut SchedulerCache, class: &mut Class) -> Result<Plan, BTreeMap<String, usize>> {
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    let mut count = |words: &str, number: usize| {
        if number > 0 {
            *reasons.entry(words.to_owned()).or_default() += number;
        }
    };
    count(NOT_HELPFUL, class.unsuitable_count());
    let mut left = TRIED_MIN.max(cache.existing() / 10);
    let mut best: Option<(Loss, Plan)> = None;
    for slot in class.slots() {
        if !class.obstacles(cache, slot).iter().all(Rejection::is_resolvable) {
            count(NOT_HELPFUL, 1);
            continue;
        }
        match victims(cache, class, slot) {
            Ok((loss, victims)) => {
                if best.as_ref().is_none_or(|(least, _)| loss < *least) {
                    best = Some((loss, Plan { slot, victims }));
                }
                left -= 1;
                if left == 0 {
                    break;
                }
            }
            Err(words) => words.iter().for_each(|words| count(words, 1)),
        }
    }
    best.map(|(_, plan)| plan).ok_or(reasons)
}

/// The victims on this node, or why preemption would not help.
fn victims(
    cache: &mut SchedulerCache,
    class: &mut Class,
    slot: usize,
) -> Result<(Loss, Vec<Victim>), Vec<String>> {
    let priority = class.requirements.priority;
    if !cache.has_below(priority) {
        return Err(vec![NO_VICTIMS.to_owned()]);
    }
    let lower = cache.pods_on(slot).filter(|(_, placed)| placed.requirements.priority < priority);
    let mut lower: Vec<(ObjectKey, Placed)> =
        lower.map(|(key, placed)| (key.clone(), placed.clone())).collect();
    if lower.is_empty() {
        return Err(vec![NO_VICTIMS.to_owned()]);
    }
    lower.sort_by_key(|(key, placed)| {
        (Reverse(placed.requirements.priority), started(&placed.pod), key.clone())
    });
    for (_, placed) in &lower {
        class.take_away(cache, slot, &placed.requirements, placed.presence);
    }
    let obstacles = class.obstacles(cache, slot);
    let chosen =
        if obstacles.is_empty() { choose(cache, class, slot, &lower) } else { Chosen::none_of(&lower) };
    for (_, placed) in lower.iter().zip(&chosen.stays).filter(|(_, stays)| !**stays).map(|(pod, _)| pod) {
        class.put_back(cache, slot, &placed.requirements, placed.presence);
    }
    if !obstacles.is_empty() {
        return Err(obstacles.iter().map(Rejection::words).collect());
    }
    let leaving = lower.into_iter().zip(chosen.stays).filter(|(_, stays)| !stays).map(|(pod, _)| pod);
    let mut leaving: Vec<(ObjectKey, Placed)> = leaving.collect();
    let loss = loss(chosen.violations, &leaving);
    leaving.retain(|(_, placed)| placed.presence == Presence::Stays);
    Ok((loss, leaving.into_iter().map(|(key, placed)| Victim { key, pod: placed.pod }).collect()))
}

/// Which pods can stay, and the number of budget violations among the victims.
struct Chosen {
    stays: Vec<bool>,
    violations: usize,
}

impl Chosen {
    fn none_of(pods: &[(ObjectKey, Placed)]) -> Chosen {
        Chosen { stays: vec![false; pods.len()], violations: 0 }
    }
}

/// Restores as many pods as fit alongside the new one. They are ordered by importance.
fn choose(
    cache: &mut SchedulerCache,
    class: &mut Class,
    slot: usize,
    lower: &[(ObjectKey, Placed)],
) -> Chosen {
    let pods: Vec<Arc<Pod>> = lower.iter().map(|(_, placed)| placed.pod.clone()).collect();
    let violates = cache.cluster_state().violations(&pods);
    let mut chosen = Chosen::none_of(lower);
    let order =
        |wanted: bool| (0..lower.len()).filter(|index| violates[*index] == wanted).collect::<Vec<_>>();
    for index in order(true).into_iter().chain(order(false)) {
        let placed = &lower[index].1;
        class.put_back(cache, slot, &placed.requirements, placed.presence);
        if class.obstacles(cache, slot).is_empty() {
            chosen.stays[index] = true;
        } else {
            class.take_away(cache, slot, &placed.requirements, placed.presence);
            chosen.violations += usize::from(violates[index]);
        }
    }
    chosen
}

fn loss(violations: usize, leaving: &[(ObjectKey, Placed)]) -> Loss {
    let highest = leaving.iter().map(|(_, placed)| placed.requirements.priority).max().unwrap_or(i32::MIN);
    // Every victim has a positive weight, whatever its priority.
    let weight = |placed: &Placed| i64::from(placed.requirements.priority) - i64::from(i32::MIN) + 1;
    let sum = leaving.iter().map(|(_, placed)| weight(placed)).sum();
    let most_important = leaving.iter().filter(|(_, placed)| placed.requirements.priority == highest);
    let earliest = most_important.filter_map(|(_, placed)| started(&placed.pod)).min();
    (violations, highest, sum, leaving.len(), Reverse(earliest))
}

/// The pod's start time, or its creation time until its node reports one.
fn started(pod: &Pod) -> Option<Timestamp> {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    started.or(pod.metadata.creation_timestamp.as_ref()).map(|time| time.0)
}
