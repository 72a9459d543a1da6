//! Equivalence classes: pods with equal requirements share filter and score results within a pass.
//!
//! Load-independent results are computed once per pass, and the rest again only for nodes that changed.

use std::sync::Arc;

use crate::cache::SchedulerCache;
use crate::fit_error::{FitError, Rejection, RejectionCounts};
use crate::inter_pod_affinity::InterPodAffinity;
use crate::node::NodeState;
use crate::pod_counts::Presence;
use crate::requirements::PodRequirements;
use crate::sample;
use crate::score::{self, Raw, Scale};
use crate::topology_spread::TopologySpread;
use crate::volumes::{HOSTNAME, Needs};

/// A placement made in this pass, which affects later pods.
#[derive(Debug, Clone)]
pub(super) struct Move {
    pub(super) slot: usize,
    pub(super) pod: Arc<PodRequirements>,
}

/// A class of pods, in one pass.
#[derive(Debug)]
pub(super) struct Class {
    pub(super) requirements: Arc<PodRequirements>,
    /// Nodes that pass the load-independent filters, by slot.
    entries: Vec<Entry>,
    /// Rejection counts of the other nodes.
    unsuitable: RejectionCounts,
    unsuitable_count: usize,
    inter_pod_affinity: InterPodAffinity,
    spreading: TopologySpread,
    needs: Needs,
    /// The number of the pass's moves already applied.
    seen: usize,
    /// The error of the last pod that fit no node, and the number of moves at that time.
    refused: Option<(usize, FitError)>,
    /// If `entries` is only a sample: how many more pods may be placed with it.
    sample_uses: Option<usize>,
}

#[derive(Debug)]
struct Entry {
    slot: usize,
    affinity: i64,
    taints: i64,
    images: f64,
    /// The score of its load; `None` while there is no room.
    load: Option<f64>,
    /// `None` while the node is infeasible.
    raw: Option<Raw>,
}

impl Class {
    /// The class of pods with these requirements.
    pub(super) fn new(cache: &mut SchedulerCache, requirements: Arc<PodRequirements>, seen: usize) -> Class {
        let (mut entries, mut unsuitable_count) = (Vec::new(), 0);
        let mut unsuitable = RejectionCounts::among(cache.existing());
        let (needs, hopeless) = match cache.needs(&requirements) {
            Ok(needs) => (needs, None),
            Err(reason) => (Needs::default(), Some(reason)),
        };
        for (slot, node) in cache.nodes().iter().enumerate().filter(|(_, node)| node.exists()) {
            let suits = hopeless.clone().map_or_else(|| node.suits(&requirements), Err);
            match suits.and_then(|()| needs.met_by(node)) {
                Ok(()) => entries.push(Entry::of(cache, slot, node, &requirements)),
                Err(reason) => {
                    unsuitable.add(&[reason]);
                    unsuitable_count += 1;
                }
            }
        }
        let inter_pod_affinity = InterPodAffinity::new(cache, &requirements);
        let class = Class::over(cache, requirements, entries, inter_pod_affinity, needs, seen);
        Class { unsuitable, unsuitable_count, ..class }
    }

    /// The class over a [`sample`] of the feasible nodes without an untolerated `PreferNoSchedule` taint. It can place
    /// pods, but cannot explain why one fits nowhere. `None` if all nodes must be scored.
    pub(super) fn sample(
        cache: &mut SchedulerCache,
        requirements: &Arc<PodRequirements>,
        seen: usize,
        start: usize,
    ) -> Option<Class> {
        if cache.existing() <= sample::NODES || sample::needs_all_nodes(requirements) {
            return None;
        }
        let needs = cache.needs(requirements).ok()?;
        let inter_pod_affinity = InterPodAffinity::new(cache, requirements);
        if inter_pod_affinity.affects_score() {
            return None;
        }
        let is_feasible = |slot: &usize| {
            let node = &cache.nodes()[*slot];
            node.has_room(requirements)
                && node.suits(requirements).and_then(|()| needs.met_by(node)).is_ok()
                && inter_pod_affinity.obstacle(*slot).or_else(|| needs.obstacle(*slot)).is_none()
        };
        let mut entries: Vec<Entry> = sample::order(cache.nodes().len(), start)
            .filter(is_feasible)
            .map(|slot| Entry::of(cache, slot, &cache.nodes()[slot], requirements))
            .filter(|entry| entry.taints == 0)
            .take(sample::NODES)
            .collect();
        entries.sort_unstable_by_key(|entry| entry.slot);
        let class = Class::over(cache, requirements.clone(), entries, inter_pod_affinity, needs, seen);
        Some(Class { sample_uses: Some(sample::PODS), ..class })
    }

    fn over(
        cache: &mut SchedulerCache,
        requirements: Arc<PodRequirements>,
        entries: Vec<Entry>,
        inter_pod_affinity: InterPodAffinity,
        needs: Needs,
        seen: usize,
    ) -> Class {
        let suitable: Vec<usize> = entries.iter().map(|entry| entry.slot).collect();
        let mut class = Class {
            spreading: TopologySpread::new(cache, &requirements, &suitable),
            requirements,
            entries,
            unsuitable: RejectionCounts::among(cache.existing()),
            unsuitable_count: 0,
            inter_pod_affinity,
            needs,
            seen,
            refused: None,
            sample_uses: None,
        };
        class.weigh_all();
        class
    }

    /// Counts one more pod against a sample; false if that pod needs a new one. Always true of a class over all nodes.
    pub(super) fn take_use(&mut self) -> bool {
        let Some(uses) = self.sample_uses else { return true };
        self.sample_uses = Some(uses.saturating_sub(1));
        uses > 0 && self.entries.iter().any(|entry| entry.raw.is_some())
    }

    /// Applies the moves made since the last call.
    pub(super) fn follow(&mut self, cache: &SchedulerCache, moves: &[Move]) {
        let new = moves.get(self.seen..).unwrap_or_default();
        self.seen = moves.len();
        for Move { slot, pod } in new {
            self.shift(cache, *slot, pod, Presence::Stays, 1);
            if let Ok(position) = self.entries.binary_search_by_key(slot, |entry| entry.slot) {
                self.entries[position].load = load(&cache.nodes()[*slot], &self.requirements);
                self.entries[position].raw = self.raw(&self.entries[position]);
            }
        }
        // With these rules, one pod affects whole domains.
        let has_rules =
            self.inter_pod_affinity.has_rules() || self.spreading.has_rules() || self.needs.is_contended();
        if !new.is_empty() && has_rules {
            self.weigh_all();
        }
    }

    fn weigh_all(&mut self) {
        let raws: Vec<Option<Raw>> = self.entries.iter().map(|entry| self.raw(entry)).collect();
        for (entry, raw) in self.entries.iter_mut().zip(raws) {
            entry.raw = raw;
        }
    }

    /// The slot of the best feasible node; ties go to the first from `start` on.
    pub(super) fn best(&self, start: usize) -> Option<usize> {
        if self.entries.is_empty() {
            return None;
        }
        let scale = Scale::of(self.entries.iter().filter_map(|entry| entry.raw.as_ref()));
        let (before, after) = self.entries.split_at(start % self.entries.len());
        let mut best: Option<(f64, usize)> = None;
        for entry in after.iter().chain(before) {
            let Some(raw) = &entry.raw else { continue };
            let score = scale.score(raw);
            if best.is_none_or(|(best, _)| score > best) {
                best = Some((score, entry.slot));
            }
        }
        best.map(|(_, slot)| slot)
    }

    /// True when this node is feasible.
    pub(super) fn allows(&self, slot: usize) -> bool {
        let position = self.entries.binary_search_by_key(&slot, |entry| entry.slot);
        position.is_ok_and(|position| self.entries[position].raw.is_some())
    }

    /// `None` for an infeasible node.
    fn raw(&self, entry: &Entry) -> Option<Raw> {
        let (slot, load) = (entry.slot, entry.load?);
        let is_kept_out =
            self.spreading.obstacle(slot).is_some() || self.inter_pod_affinity.obstacle(slot).is_some();
        if is_kept_out || self.needs.obstacle(slot).is_some() {
            return None;
        }
        Some(Raw {
            alone: load + entry.images,
            affinity: entry.affinity,
            taints: entry.taints,
            pull: if self.inter_pod_affinity.affects_score() {
                self.inter_pod_affinity.pull(slot)
            } else {
                0
            },
            crowding: if self.spreading.affects_score() { self.spreading.crowding(slot) } else { Some(0.0) },
        })
    }

    /// The slots of the nodes that pass the load-independent filters.
    pub(super) fn slots(&self) -> Vec<usize> {
        self.entries.iter().map(|entry| entry.slot).collect()
    }

    /// The number of nodes that fail the load-independent filters.
    pub(super) fn unsuitable_count(&self) -> usize {
        self.unsuitable_count
    }

    /// Why a node that passes those filters is infeasible: all resource shortages, or else the first other reason.
    pub(super) fn obstacles(&self, cache: &SchedulerCache, slot: usize) -> Vec<Rejection> {
        let missing = cache.nodes()[slot].shortages(&self.requirements);
        if !missing.is_empty() {
            return missing;
        }
        let rule = self.spreading.obstacle(slot).or_else(|| self.inter_pod_affinity.obstacle(slot));
        let rule = rule.or_else(|| self.needs.obstacle(slot));
        rule.into_iter().collect()
    }

    /// The rejection reasons, counted over all nodes.
    pub(super) fn all_obstacles(&self, cache: &SchedulerCache) -> RejectionCounts {
        let mut all = self.unsuitable.clone();
        for entry in &self.entries {
            all.add(&self.obstacles(cache, entry.slot));
        }
        all
    }

    /// A sentence that names the node of such a pod's volume, if that node is down or deleted. `isopod why` looks for its start.
    pub(super) fn lost_volume(&self, cache: &SchedulerCache) -> Option<String> {
        let home = self.needs.home()?;
        let is_home =
            |node: &&NodeState| node.exists() && (*node.name == *home || node.label(HOSTNAME) == Some(home));
        let state = match cache.nodes().iter().find(is_home) {
            Some(node) => node.is_down().then_some("is not available")?,
            None => "does not exist",
        };
        Some(format!("The pod's volume is on node {home}, which {state}."))
    }

    /// The last pod's error, if no pod has been placed since.
    pub(super) fn cached_fit_error(&self, moves: usize) -> Option<FitError> {
        self.refused.as_ref().filter(|(then, _)| *then == moves).map(|(_, fit_error)| fit_error.clone())
    }

    /// Caches a pod's error.
    pub(super) fn cache_fit_error(&mut self, moves: usize, fit_error: &FitError) {
        self.refused = Some((moves, fit_error.clone()));
    }

    /// Simulates removing a pod from the node. [`Class::put_back`] undoes it.
    pub(super) fn take_away(
        &mut self,
        cache: &mut SchedulerCache,
        slot: usize,
        pod: &PodRequirements,
        presence: Presence,
    ) {
        cache.node_mut(slot).remove(pod);
        self.shift(cache, slot, pod, presence, -1);
    }

    /// Simulates adding a pod back to the node.
    pub(super) fn put_back(
        &mut self,
        cache: &mut SchedulerCache,
        slot: usize,
        pod: &PodRequirements,
        presence: Presence,
    ) {
        cache.node_mut(slot).add(pod);
        self.shift(cache, slot, pod, presence, 1);
    }

    fn shift(
        &mut self,
        cache: &SchedulerCache,
        slot: usize,
        pod: &PodRequirements,
        presence: Presence,
        number: i64,
    ) {
        self.needs.shift(&self.requirements, slot, pod, number);
        self.inter_pod_affinity.shift(cache, &self.requirements, slot, pod, number);
        self.spreading.shift(cache, slot, pod, presence, number);
    }
}

impl Entry {
    fn of(cache: &SchedulerCache, slot: usize, node: &NodeState, requirements: &PodRequirements) -> Entry {
        let (affinity, taints) = node.preference(requirements);
        #[expect(clippy::cast_precision_loss, reason = "sizes and counts are far below 2^52")]
        let found = requirements.images.iter().filter_map(|image| {
            let share = cache.nodes_with(image) as f64 / cache.existing().max(1) as f64;
            Some((node.image_bytes(image)? as f64, share))
        });
        let images = score::images(found, requirements.images.len());
        Entry { slot, affinity, taints, images, load: load(node, requirements), raw: None }
    }
}

fn load(node: &NodeState, requirements: &PodRequirements) -> Option<f64> {
    node.has_room(requirements).then(|| score::load(node, requirements))
}
