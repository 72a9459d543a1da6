//! The scheduler cache: all nodes and their pods, updated incrementally.
//!
//! A pod counts on its node from when it is assumed until it finishes or is deleted. A pod that waits for preemption
//! has its resources reserved.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use isopod_reconcile::cache::{Change, Delta, LabelIndex, ObjectKey};
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::cluster_state::ClusterState;
use crate::fit_error::{ClusterEvents, Rejection};
use crate::imports::Offers;
use crate::node::NodeState;
use crate::pod_counts::{BySlot, PodCounts, Presence, Subject};
use crate::requirements::{Candidate, PodRequirements, Recent};
use crate::topology::{Domains, Topologies};
use crate::volumes::{Needs, Volumes};

/// The nodes. Each keeps its slot for as long as the Node or any of its pods exists.
#[derive(Debug, Default)]
pub(super) struct SchedulerCache {
    nodes: Vec<NodeState>,
    index: HashMap<Arc<str>, usize>,
    free: Vec<usize>,
    existing: usize,
    placed: HashMap<ObjectKey, Placed>,
    placed_by_label: LabelIndex,
    /// How many pods there are of each priority.
    priorities: BTreeMap<i32, usize>,
    reserved: BTreeMap<ObjectKey, Reservation>,
    /// How many nodes have each image.
    images: HashMap<String, usize>,
    offers: Offers,
    topologies: Topologies,
    pod_counts: PodCounts,
    cluster_state: ClusterState,
    volumes: Volumes,
    /// The number of placed or nominated pods that use each claim, per node.
    users: HashMap<ObjectKey, crate::volumes::Users>,
    recent: Recent,
}

/// A pod that counts on a node.
#[derive(Debug, Clone)]
pub(super) struct Placed {
    pub(super) pod: Arc<Pod>,
    pub(super) requirements: Arc<PodRequirements>,
    slot: usize,
    /// The binding is being written, or waits for claims; the store does not show it yet.
    is_assumed: bool,
    pub(super) presence: Presence,
    /// It was chosen as a preemption victim; the store may not show that yet.
    is_victim: bool,
}

impl Placed {
    /// True when it is being preempted.
    pub(super) fn is_preempted(&self) -> bool {
        let reason = || helpers::pod_condition(&self.pod, DISRUPTED)?.reason.as_deref();
        self.is_victim || (self.presence == Presence::Leaves && reason() == Some(PREEMPTED))
    }
}

/// Resources reserved for a nominated pod.
#[derive(Debug)]
pub(super) struct Reservation {
    slot: usize,
    requirements: Arc<PodRequirements>,
    /// The nomination has been written to the store.
    is_written: bool,
}

impl SchedulerCache {
    /// All nodes by slot, those without a Node object included.
    pub(super) fn nodes(&self) -> &[NodeState] {
        &self.nodes
    }

    /// A mutable node, for trial changes that are later undone.
    pub(super) fn node_mut(&mut self, slot: usize) -> &mut NodeState {
        &mut self.nodes[slot]
    }

    /// The number of Node objects.
    pub(super) fn existing(&self) -> usize {
        self.existing
    }

    /// The other state that affects scheduling.
    pub(super) fn cluster_state(&self) -> &ClusterState {
        &self.cluster_state
    }

    /// How many nodes have the image.
    pub(super) fn nodes_with(&self, image: &str) -> usize {
        self.images.get(image).copied().unwrap_or(0)
    }

    /// The interfaces that nodes offer to components.
    pub(super) fn offers(&self) -> &Offers {
        &self.offers
    }

    /// The pods on a node, in the order of their keys.
    pub(super) fn pods_on(&self, slot: usize) -> impl Iterator<Item = (&ObjectKey, &Placed)> {
        self.nodes[slot].pods.iter().filter_map(|key| Some((key, self.placed.get(key)?)))
    }

    /// The reservations, as (slot, requirements).
    pub(super) fn reservations(&self) -> Vec<(usize, Arc<PodRequirements>)> {
        self.reserved.values().map(|kept| (kept.slot, Arc::clone(&kept.requirements))).collect()
    }

    /// True when some pod has a lower priority.
    pub(super) fn has_below(&self, priority: i32) -> bool {
        self.priorities.range(..priority).next().is_some()
    }

    /// The domains of a topology.
    pub(super) fn domains(&mut self, topology: &Arc<str>) -> Domains {
        self.topologies.prepare(topology, &self.nodes);
        self.topologies.get(topology)
    }

    /// The domains of a topology that a placed pod names.
    pub(super) fn known_domains(&self, topology: &str) -> Domains {
        self.topologies.get(topology)
    }

    /// The number of matching pods on each node.
    pub(super) fn count(&mut self, subject: &Subject) -> &BySlot {
        let candidates = || -> Vec<&Placed> {
            match subject.queries.iter().find_map(|query| query.candidates(&self.placed_by_label)) {
                Some(keys) => keys.into_iter().filter_map(|key| self.placed.get(key)).collect(),
                None => self.placed.values().collect(),
            }
        };
        // Evaluated only if the counts are not cached.
        let pods = std::iter::once_with(candidates)
            .flatten()
            .map(|placed| (placed.slot, &*placed.requirements, placed.presence));
        self.pod_counts.of(subject, pods, self.cluster_state.namespaces())
    }

    /// All counts.
    pub(super) fn pod_counts(&self) -> &PodCounts {
        &self.pod_counts
    }

    /// Evicts cached counts that are unused.
    pub(super) fn evict_unused(&mut self) {
        self.pod_counts.evict_unused();
    }

    /// Records a change of another kind; returns true if it may help a pending pod.
    pub(super) fn observe_other(&mut self, change: &Change) -> bool {
        let has_relabelled = self.cluster_state.observe(change);
        if has_relabelled {
            self.pod_counts.forget_by_namespace();
        }
        has_relabelled
    }

    /// Records a change of a claim, volume or class; returns true if it is one.
    pub(super) fn observe_volumes(&mut self, change: &Change) -> bool {
        self.volumes.observe(change)
    }

    /// The node constraints from the claims of pods with these requirements.
    pub(super) fn needs(&self, requirements: &PodRequirements) -> Result<Needs, Rejection> {
        self.volumes.needs(requirements, |claim| self.users.get(claim).cloned().unwrap_or_default())
    }

    fn count_users(&mut self, slot: usize, requirements: &PodRequirements, number: i64) {
        for claim in &requirements.claims {
            let key = ObjectKey::new(&requirements.namespace, &claim.name);
            let users = self.users.entry(key.clone()).or_default();
            users.shift(slot, number);
            if users.total() == 0 {
                self.users.remove(&key);
            }
        }
    }

    /// Records a node change; returns true if it may help a pending pod.
    pub(super) fn observe_node(&mut self, change: &Delta<Node>) -> bool {
        let slot = self.slot(change.key.name());
        self.count_stock(slot, |count| *count = count.saturating_sub(1));
        let existed = self.nodes[slot].exists();
        let matters = self.nodes[slot].observe(change.new.as_deref());
        self.count_stock(slot, |count| *count += 1);
        self.images.retain(|_, count| *count > 0);
        self.offers.retain(|_, count| *count > 0);
        match (existed, change.new.is_some()) {
            (false, true) => self.existing += 1,
            (true, false) => self.existing -= 1,
            _ => {}
        }
        self.topologies.observe(slot, &self.nodes[slot]);
        self.drop_if_gone(slot);
        // A deleted node matters too: it may have been the last of a domain that limited the skew.
        matters
    }

    /// Counts the offer and the images of a node.
    fn count_stock(&mut self, slot: usize, count: fn(&mut usize)) {
        if let Some(offer) = self.nodes[slot].offer() {
            count(self.offers.entry(offer.clone()).or_default());
        }
        for (image, _) in self.nodes[slot].images() {
            count(self.images.entry(image.clone()).or_default());
        }
    }

    /// Records a pod change, and returns the cluster events that it causes.
    pub(super) fn observe_pod(&mut self, change: &Delta<Pod>) -> ClusterEvents {
        let living = change.new.as_ref().filter(|pod| !helpers::is_finished(pod));
        let Some((pod, node)) = living.and_then(|pod| Some((pod, helpers::node_name(pod)?))) else {
            let is_awaited =
                living.is_some_and(|pod| helpers::is_active(pod) && self.is_assumed(&change.key, pod));
            if is_awaited {
                return ClusterEvents::default();
            }
            let was_kept = self.reserved.contains_key(&change.key);
            self.observe_nomination(&change.key, living);
            let is_freed = was_kept && !self.reserved.contains_key(&change.key);
            return ClusterEvents {
                pods_leave: self.forget(&change.key) || is_freed,
                ..ClusterEvents::default()
            };
        };
        self.unreserve(&change.key);
        let (mut presence, mut is_victim) = (Presence::of(pod), false);
        if let Some(placed) = self.placed.get_mut(&change.key)
            && *self.nodes[placed.slot].name == *node
            && placed.pod.metadata.uid == pod.metadata.uid
        {
            let was_assumed = std::mem::take(&mut placed.is_assumed);
            is_victim = placed.is_victim;
            if is_victim {
                presence = Presence::Leaves;
            }
            if (was_assumed || has_same_requirements(&placed.pod, pod)) && placed.presence == presence {
                placed.pod = pod.clone();
                return ClusterEvents { pods_come: was_assumed, ..ClusterEvents::default() };
            }
        }
        let was_there = self.forget(&change.key);
        let (slot, requirements) = (self.slot(node), self.recent.of(pod));
        let pod = pod.clone();
        self.place(&change.key, Placed { pod, requirements, slot, is_assumed: false, presence, is_victim });
        ClusterEvents { pods_leave: was_there, pods_come: true, ..ClusterEvents::default() }
    }

    /// Syncs the pod's reservation with the nominated node in its status.
    fn observe_nomination(&mut self, key: &ObjectKey, pod: Option<&Arc<Pod>>) {
        let nominated = pod.and_then(|pod| pod.status.as_ref()?.nominated_node_name.as_deref());
        let nominated = nominated.filter(|node| !node.is_empty());
        if let (Some(_), Some(known)) = (pod, self.reserved.get_mut(key)) {
            let is_here = |node: &str| *self.nodes[known.slot].name == *node;
            if nominated.is_some_and(is_here) {
                known.is_written = true;
                return;
            }
            if nominated.is_none() && !known.is_written {
                // A recent nomination has not been written yet.
                return;
            }
        }
        self.unreserve(key);
        if let (Some(pod), Some(node)) = (pod, nominated) {
            let (slot, requirements) = (self.slot(node), self.recent.of(pod));
            self.add_reservation(key, Reservation { slot, requirements, is_written: true });
        }
    }

    /// Counts a pod on the node that was chosen for it.
    pub(super) fn assume(
        &mut self,
        key: &ObjectKey,
        pod: &Arc<Pod>,
        slot: usize,
        requirements: Arc<PodRequirements>,
    ) {
        // Forgetting the pod may free its old slot, but not the chosen one, which has a Node.
        self.forget(key);
        let (pod, presence) = (pod.clone(), Presence::Stays);
        self.place(key, Placed { pod, requirements, slot, is_assumed: true, presence, is_victim: false });
    }

    /// The slot on which a pod counts while it waits for its claims.
    pub(super) fn held_by(&self, pod: &Candidate) -> Option<usize> {
        if pod.requirements.claims.is_empty() {
            return None;
        }
        self.placed.get(&pod.key).filter(|placed| placed.is_assumed).map(|placed| placed.slot)
    }

    /// Undoes an assumed placement.
    pub(super) fn unassume(&mut self, key: &ObjectKey) {
        if self.placed.get(key).is_some_and(|placed| placed.is_assumed) {
            self.forget(key);
        }
        if self.reserved.get(key).is_some_and(|reservation| !reservation.is_written) {
            self.unreserve(key);
        }
    }

    /// Marks the pod as a preemption victim.
    pub(super) fn mark_victim(&mut self, key: &ObjectKey) {
        self.replace(key, |placed| (placed.presence, placed.is_victim) = (Presence::Leaves, true));
    }

    /// Unmarks a preemption victim.
    pub(super) fn spare(&mut self, key: &ObjectKey) {
        self.replace(key, |placed| {
            placed.is_victim = false;
            placed.presence = Presence::of(&placed.pod);
        });
    }

    fn replace(&mut self, key: &ObjectKey, change: impl FnOnce(&mut Placed)) {
        let Some(mut placed) = self.placed.get(key).cloned() else { return };
        self.take_out(key);
        change(&mut placed);
        self.place(key, placed);
    }

    /// Reserves resources on a node.
    pub(super) fn reserve(&mut self, key: &ObjectKey, slot: usize, requirements: Arc<PodRequirements>) {
        self.unreserve(key);
        self.add_reservation(key, Reservation { slot, requirements, is_written: false });
    }

    fn add_reservation(&mut self, key: &ObjectKey, reservation: Reservation) {
        self.nodes[reservation.slot].add(&reservation.requirements);
        self.count_users(reservation.slot, &reservation.requirements, 1);
        self.reserved.insert(key.clone(), reservation);
    }

    /// Cancels a reservation, and returns its slot.
    pub(super) fn unreserve(&mut self, key: &ObjectKey) -> Option<usize> {
        self.take_reservation(key).map(|reservation| reservation.slot)
    }

    fn take_reservation(&mut self, key: &ObjectKey) -> Option<Reservation> {
        let reservation = self.reserved.remove(key)?;
        self.nodes[reservation.slot].remove(&reservation.requirements);
        self.count_users(reservation.slot, &reservation.requirements, -1);
        self.drop_if_gone(reservation.slot);
        Some(reservation)
    }

    /// Removes the reservations of lower-priority pods, to be restored by [`SchedulerCache::reserve_again`].
    pub(super) fn unreserve_below(&mut self, priority: i32) -> Vec<(ObjectKey, Reservation)> {
        // Skip slots without a Node, which would be freed with their last reservation.
        let is_meant =
            |kept: &Reservation| kept.requirements.priority < priority && self.nodes[kept.slot].exists();
        let lower = self.reserved.iter().filter(|(_, kept)| is_meant(kept));
        let lower: Vec<ObjectKey> = lower.map(|(key, _)| key.clone()).collect();
        lower.into_iter().filter_map(|key| self.take_reservation(&key).map(|kept| (key, kept))).collect()
    }

    /// Restores reservations, except on the node that is `taken`.
    pub(super) fn reserve_again(&mut self, lower: Vec<(ObjectKey, Reservation)>, taken: Option<&str>) {
        for (key, reservation) in lower {
            if taken != Some(&*self.nodes[reservation.slot].name) {
                self.add_reservation(&key, reservation);
            }
        }
    }

    fn is_assumed(&self, key: &ObjectKey, pod: &Pod) -> bool {
        let placed = self.placed.get(key);
        placed.is_some_and(|placed| placed.is_assumed && placed.pod.metadata.uid == pod.metadata.uid)
    }

    fn place(&mut self, key: &ObjectKey, placed: Placed) {
        let requirements = &placed.requirements;
        for topology in requirements.topologies() {
            self.topologies.prepare(topology, &self.nodes);
        }
        self.nodes[placed.slot].add(requirements);
        self.nodes[placed.slot].pods.insert(key.clone());
        *self.priorities.entry(requirements.priority).or_default() += 1;
        self.pod_counts.add(placed.slot, requirements, placed.presence, self.cluster_state.namespaces());
        self.count_users(placed.slot, &placed.requirements, 1);
        self.placed_by_label.set_labels(key, None, Some(&placed.requirements.labels));
        self.placed.insert(key.clone(), placed);
    }

    /// True when the pod counted on a node.
    fn forget(&mut self, key: &ObjectKey) -> bool {
        let slot = self.take_out(key);
        slot.into_iter().for_each(|slot| self.drop_if_gone(slot));
        slot.is_some()
    }

    fn take_out(&mut self, key: &ObjectKey) -> Option<usize> {
        let Placed { slot, requirements, presence, .. } = self.placed.remove(key)?;
        self.placed_by_label.set_labels(key, Some(&requirements.labels), None);
        self.nodes[slot].remove(&requirements);
        self.nodes[slot].pods.remove(key);
        if let Some(count) = self.priorities.get_mut(&requirements.priority) {
            *count -= 1;
            if *count == 0 {
                self.priorities.remove(&requirements.priority);
            }
        }
        self.pod_counts.remove(slot, &requirements, presence, self.cluster_state.namespaces());
        self.count_users(slot, &requirements, -1);
        Some(slot)
    }

    fn slot(&mut self, name: &str) -> usize {
        if let Some(slot) = self.index.get(name) {
            return *slot;
        }
        let name: Arc<str> = Arc::from(name);
        let node = NodeState::new(name.clone());
        let slot = self.free.pop().unwrap_or(self.nodes.len());
        if slot == self.nodes.len() {
            self.nodes.push(node);
        } else {
            self.nodes[slot] = node;
        }
        self.index.insert(name, slot);
        slot
    }

    fn drop_if_gone(&mut self, slot: usize) {
        let node = &self.nodes[slot];
        if node.is_gone() && self.index.remove(&node.name).is_some() {
            self.free.push(slot);
        }
    }
}

/// True when the requirements computed for the old pod are valid for the new one.
fn has_same_requirements(old: &Pod, new: &Pod) -> bool {
    old.metadata.generation == new.metadata.generation && old.metadata.labels == new.metadata.labels
}

/// The condition of an evicted pod ...
pub(crate) const DISRUPTED: &str = "DisruptionTarget";

/// ... and its reason for a preemption.
pub(crate) const PREEMPTED: &str = "PreemptionByScheduler";
