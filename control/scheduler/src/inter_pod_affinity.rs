//! Inter-pod affinity and anti-affinity, as a filter and a score, including the rules of existing pods.

use std::sync::Arc;

use crate::cache::SchedulerCache;
use crate::fit_error::Rejection;
use crate::pod_counts::{AffinityRole, Presence, Subject, bonds};
use crate::requirements::PodRequirements;
use crate::terms::Query;
use crate::topology::PerDomain;

/// The rules between pods which want the same and those that are there.
#[derive(Debug, Default)]
pub(super) struct InterPodAffinity {
    near: Option<Near>,
    /// Pods to be apart from, by domain, for each term.
    apart: Vec<(Query, PerDomain)>,
    /// Pods that keep such pods away, by domain, for each topology.
    kept_away: Vec<(Arc<str>, PerDomain)>,
    /// How much better or worse off such pods are, by domain, for each topology.
    pull: Vec<(Arc<str>, PerDomain)>,
}

/// Pods that must be near. One counts if it is meant by every term.
#[derive(Debug)]
struct Near {
    subject: Subject,
    terms: Vec<PerDomain>,
    /// Such a pod may be the first of them.
    means_itself: bool,
}

impl InterPodAffinity {
    /// The rules for such pods.
    pub(super) fn new(cache: &mut SchedulerCache, requirements: &PodRequirements) -> InterPodAffinity {
        let mut rules = InterPodAffinity { near: near(cache, requirements), ..InterPodAffinity::default() };
        for term in &requirements.apart {
            let mut counts = PerDomain::over(cache.domains(&term.topology));
            counts.add_all(cache.count(&Subject::all(vec![term.query.clone()])), 1);
            rules.apart.push((term.query.clone(), counts));
        }
        for (term, weight) in &requirements.preferred {
            let domains = cache.domains(&term.topology);
            let counts = cache.count(&Subject::all(vec![term.query.clone()]));
            let pull = of_topology(&mut rules.pull, &term.topology, || PerDomain::over(domains));
            pull.add_all(counts, *weight);
        }
        let namespaces = cache.cluster_state().namespaces();
        for carried in cache.pod_counts().carried() {
            let term = &carried.term;
            if !term.query.matches(&requirements.namespace, &requirements.labels, namespaces) {
                continue;
            }
            let domains = || PerDomain::over(cache.known_domains(&term.topology));
            match carried.bond {
                AffinityRole::Apart => {
                    of_topology(&mut rules.kept_away, &term.topology, domains).add_all(&carried.counts, 1);
                }
                AffinityRole::Weighs(weight) => {
                    of_topology(&mut rules.pull, &term.topology, domains).add_all(&carried.counts, weight);
                }
            }
        }
        // A pod for which room is kept is none to be near yet; but who is made to leave for it must not come back.
        for (slot, pod) in cache.reservations() {
            pod.apart.iter().for_each(|term| drop(cache.domains(&term.topology)));
            rules.shift_apart(cache, requirements, slot, &pod, 1);
        }
        rules
    }

    /// A pod came to a node (`number` is 1) or left it (-1).
    pub(super) fn shift(
        &mut self,
        cache: &SchedulerCache,
        own: &PodRequirements,
        slot: usize,
        pod: &PodRequirements,
        number: i64,
    ) {
        let namespaces = cache.cluster_state().namespaces();
        let is_meant = |query: &Query| query.matches(&pod.namespace, &pod.labels, namespaces);
        if let Some(near) = &mut self.near
            && near.subject.holds(pod, Presence::Stays, namespaces)
        {
            near.terms.iter_mut().for_each(|counts| counts.add(slot, number));
        }
        self.shift_apart(cache, own, slot, pod, number);
        for (term, weight) in own.preferred.iter().filter(|(term, _)| is_meant(&term.query)) {
            let domains = || PerDomain::over(cache.known_domains(&term.topology));
            of_topology(&mut self.pull, &term.topology, domains).add(slot, number * weight);
        }
        for (bond, term) in bonds(pod) {
            if let AffinityRole::Weighs(weight) = bond
                && term.query.matches(&own.namespace, &own.labels, namespaces)
            {
                let domains = || PerDomain::over(cache.known_domains(&term.topology));
                of_topology(&mut self.pull, &term.topology, domains).add(slot, number * weight);
            }
        }
    }

    /// The part of that which keeps pods apart, in both directions.
    fn shift_apart(
        &mut self,
        cache: &SchedulerCache,
        own: &PodRequirements,
        slot: usize,
        pod: &PodRequirements,
        number: i64,
    ) {
        let namespaces = cache.cluster_state().namespaces();
        let is_meant =
            |query: &Query, pod: &PodRequirements| query.matches(&pod.namespace, &pod.labels, namespaces);
        for (_, counts) in self.apart.iter_mut().filter(|(query, _)| is_meant(query, pod)) {
            counts.add(slot, number);
        }
        for term in pod.apart.iter().filter(|term| is_meant(&term.query, own)) {
            let domains = || PerDomain::over(cache.known_domains(&term.topology));
            of_topology(&mut self.kept_away, &term.topology, domains).add(slot, number);
        }
    }

    /// Why a node cannot take such a pod.
    pub(super) fn obstacle(&self, slot: usize) -> Option<Rejection> {
        let any = |counts: &PerDomain| counts.at(slot).is_some_and(|count| count > 0);
        if self.near.as_ref().is_some_and(|near| !near.allows(slot)) {
            Some(Rejection::NotNear)
        } else if self.apart.iter().any(|(_, counts)| any(counts)) {
            Some(Rejection::NotApart)
        } else if self.kept_away.iter().any(|(_, counts)| any(counts)) {
            Some(Rejection::KeptAway)
        } else {
            None
        }
    }

    /// How much better or worse off such a pod is there than with nobody around.
    pub(super) fn pull(&self, slot: usize) -> i64 {
        self.pull.iter().filter_map(|(_, counts)| counts.at(slot)).sum()
    }

    /// True when it matters at all where other pods are.
    pub(super) fn has_rules(&self) -> bool {
        let has_obstacles = self.near.is_some() || !self.apart.is_empty() || !self.kept_away.is_empty();
        has_obstacles || self.has_wishes()
    }

    /// True when nodes differ in their score.
    pub(super) fn has_wishes(&self) -> bool {
        !self.pull.is_empty()
    }
}

fn near(cache: &mut SchedulerCache, requirements: &PodRequirements) -> Option<Near> {
    if requirements.near.is_empty() {
        return None;
    }
    let subject = Subject::all(requirements.near.iter().map(|term| term.query.clone()).collect());
    let means_itself = subject.holds(requirements, Presence::Stays, cache.cluster_state().namespaces());
    let mut terms = Vec::with_capacity(requirements.near.len());
    for term in &requirements.near {
        let mut counts = PerDomain::over(cache.domains(&term.topology));
        counts.add_all(cache.count(&subject), 1);
        terms.push(counts);
    }
    Some(Near { subject, terms, means_itself })
}

impl Near {
    fn allows(&self, slot: usize) -> bool {
        let counts: Option<Vec<i64>> = self.terms.iter().map(|counts| counts.at(slot)).collect();
        let Some(counts) = counts else { return false };
        let is_first = || self.means_itself && self.terms.iter().all(PerDomain::is_zero);
        counts.iter().all(|count| *count > 0) || is_first()
    }
}

fn of_topology<'a>(
    all: &'a mut Vec<(Arc<str>, PerDomain)>,
    topology: &Arc<str>,
    new: impl FnOnce() -> PerDomain,
) -> &'a mut PerDomain {
    let position = all.iter().position(|(known, _)| known == topology).unwrap_or_else(|| {
        all.push((topology.clone(), new()));
        all.len() - 1
    });
    &mut all[position].1
}
