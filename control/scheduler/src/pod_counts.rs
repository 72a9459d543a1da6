//! Incrementally updated counts of the pods on each node that match a rule, which avoid scanning all pods.

use isopod_spec::helpers;
use k8s_openapi::api::core::v1::Pod;

use crate::requirements::PodRequirements;
use crate::terms::{Namespaces, Query, Term};

/// Counts indexed by node slot.
pub(super) type BySlot = Vec<u32>;

/// Above this many groups, those not recently used are evicted. Every added or removed pod is matched against each
/// group, whereas the label index rebuilds a group from only its own pods.
const GROUPS_MAX: usize = 128;

/// Which pods are counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Subject {
    /// A pod must match all of these.
    pub(super) queries: Vec<Query>,
    /// Whether terminating pods count.
    pub(super) leaving: Leaving,
}

/// Whether a pod is terminating.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// Not terminating.
    Stays,
    /// Terminating.
    Leaves,
}

impl Presence {
    /// Reads it from the pod.
    pub(super) fn of(pod: &Pod) -> Presence {
        if helpers::is_terminating(&pod.metadata) { Presence::Leaves } else { Presence::Stays }
    }
}

/// Whether terminating pods are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leaving {
    /// They are counted.
    Counts,
    /// They are excluded.
    IsLeftOut,
}

impl Subject {
    /// The pods that match affinity terms, including terminating ones.
    pub(super) fn all(queries: Vec<Query>) -> Subject {
        Subject { queries, leaving: Leaving::Counts }
    }

    /// The pods that match a spread constraint, excluding terminating ones.
    pub(super) fn staying(query: Query) -> Subject {
        Subject { queries: vec![query], leaving: Leaving::IsLeftOut }
    }

    /// True when such a pod is counted.
    pub(super) fn holds(&self, pod: &PodRequirements, presence: Presence, namespaces: &Namespaces) -> bool {
        !(presence == Presence::Leaves && self.leaving == Leaving::IsLeftOut)
            && self.queries.iter().all(|query| query.matches(&pod.namespace, &pod.labels, namespaces))
    }
}

/// The effect of an existing pod's affinity term on incoming pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AffinityRole {
    /// They must not be placed in the same domain.
    Apart,
    /// This weight is added to their score in that domain.
    Weighs(i64),
}

/// The score weight of an existing pod's required affinity: Kubernetes' default.
const REQUIRED_WEIGHT: i64 = 1;

/// A pod's affinity terms and their roles.
pub(super) fn affinity_roles(requirements: &PodRequirements) -> impl Iterator<Item = (AffinityRole, &Term)> {
    let apart = requirements.apart.iter().map(|term| (AffinityRole::Apart, term));
    let near = requirements.near.iter().map(|term| (AffinityRole::Weighs(REQUIRED_WEIGHT), term));
    apart
        .chain(near)
        .chain(requirements.preferred.iter().map(|(term, weight)| (AffinityRole::Weighs(*weight), term)))
}

#[derive(Debug)]
struct Group {
    subject: Subject,
    counts: BySlot,
    was_asked: bool,
}

/// An affinity rule of existing pods, and the number of pods with it on each node.
#[derive(Debug)]
pub(super) struct ExistingRule {
    pub(super) role: AffinityRole,
    pub(super) term: Term,
    pub(super) counts: BySlot,
    pods: usize,
}

/// All counts.
#[derive(Debug, Default)]
pub(super) struct PodCounts {
    groups: Vec<Group>,
    existing_rules: Vec<ExistingRule>,
}

impl PodCounts {
    /// Adds a pod to the counts.
    pub(super) fn add(
        &mut self,
        slot: usize,
        pod: &PodRequirements,
        presence: Presence,
        namespaces: &Namespaces,
    ) {
        for group in self.groups.iter_mut().filter(|group| group.subject.holds(pod, presence, namespaces)) {
            *at(&mut group.counts, slot) += 1;
        }
        for (role, term) in affinity_roles(pod) {
            let known =
                self.existing_rules.iter().position(|known| known.role == role && known.term == *term);
            let position = known.unwrap_or_else(|| {
                self.existing_rules.push(ExistingRule {
                    role,
                    term: term.clone(),
                    counts: Vec::new(),
                    pods: 0,
                });
                self.existing_rules.len() - 1
            });
            let rule = &mut self.existing_rules[position];
            rule.pods += 1;
            *at(&mut rule.counts, slot) += 1;
        }
    }

    /// Removes a previously added pod from the counts.
    pub(super) fn remove(
        &mut self,
        slot: usize,
        pod: &PodRequirements,
        presence: Presence,
        namespaces: &Namespaces,
    ) {
        for group in self.groups.iter_mut().filter(|group| group.subject.holds(pod, presence, namespaces)) {
            *at(&mut group.counts, slot) -= 1;
        }
        for (role, term) in affinity_roles(pod) {
            let known =
                self.existing_rules.iter().position(|known| known.role == role && known.term == *term);
            let Some(position) = known else { continue };
            let rule = &mut self.existing_rules[position];
            rule.pods -= 1;
            *at(&mut rule.counts, slot) -= 1;
            if rule.pods == 0 {
                self.existing_rules.swap_remove(position);
            }
        }
    }

    /// The number of matching pods on each node. On a cache miss, they are counted from `pods`.
    pub(super) fn of<'a>(
        &mut self,
        subject: &Subject,
        pods: impl Iterator<Item = (usize, &'a PodRequirements, Presence)>,
        namespaces: &Namespaces,
    ) -> &BySlot {
        let known = self.groups.iter().position(|group| group.subject == *subject);
        let position = known.unwrap_or_else(|| {
            let mut counts = BySlot::new();
            for (slot, _, _) in pods.filter(|(_, pod, presence)| subject.holds(pod, *presence, namespaces)) {
                *at(&mut counts, slot) += 1;
            }
            self.groups.push(Group { subject: subject.clone(), counts, was_asked: false });
            self.groups.len() - 1
        });
        let group = &mut self.groups[position];
        group.was_asked = true;
        &group.counts
    }

    /// The affinity rules of existing pods.
    pub(super) fn existing_rules(&self) -> &[ExistingRule] {
        &self.existing_rules
    }

    /// When there are too many groups, evicts those unused since the last eviction.
    pub(super) fn evict_unused(&mut self) {
        if self.groups.len() > GROUPS_MAX {
            self.groups.retain_mut(|group| std::mem::take(&mut group.was_asked));
        }
    }

    /// Evicts the counts that depend on namespace labels, after those have changed.
    pub(super) fn forget_by_namespace(&mut self) {
        self.groups.retain(|group| !group.subject.queries.iter().any(Query::uses_namespace_labels));
    }
}

fn at(counts: &mut BySlot, slot: usize) -> &mut u32 {
    if counts.len() <= slot {
        counts.resize(slot + 1, 0);
    }
    &mut counts[slot]
}
