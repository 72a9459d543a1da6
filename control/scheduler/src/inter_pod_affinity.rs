//! Inter-pod affinity and anti-affinity, as a filter and a score, including the rules of existing pods.

use std::sync::Arc;

use crate::cache::SchedulerCache;
use crate::fit_error::Rejection;
use crate::pod_counts::{AffinityRole, Presence, Subject, affinity_roles};
use crate::requirements::PodRequirements;
use crate::terms::Query;
use crate::topology::PerDomain;

/// The affinity rules between one class of pods and the existing pods.
#[derive(Debug, Default)]
pub(super) struct InterPodAffinity {
    near: Option<Near>,
    /// For each required anti-affinity term, the matching pods per domain.
    apart: Vec<(Query, PerDomain)>,
    /// For each topology, the pods per domain whose anti-affinity excludes this class.
    kept_away: Vec<(Arc<str>, PerDomain)>,
    /// For each topology, the affinity score per domain.
    pull: Vec<(Arc<str>, PerDomain)>,
}

/// Required pod affinity. A pod counts only if it matches every term.
#[derive(Debug)]
struct Near {
    subject: Subject,
    terms: Vec<PerDomain>,
    /// The pod matches its own terms, so it may be the first such pod.
    matches_itself: bool,
}

impl InterPodAffinity {
    /// Builds the rules for pods with these requirements.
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
        for existing in cache.pod_counts().existing_rules() {
            let term = &existing.term;
            if !term.query.matches(&requirements.namespace, &requirements.labels, namespaces) {
                continue;
            }
            let domains = || PerDomain::over(cache.known_domains(&term.topology));
            match existing.role {
                AffinityRole::Apart => {
                    of_topology(&mut rules.kept_away, &term.topology, domains).add_all(&existing.counts, 1);
                }
                AffinityRole::Weighs(weight) => {
                    of_topology(&mut rules.pull, &term.topology, domains).add_all(&existing.counts, weight);
                }
            }
        }
        // A nominated pod does not satisfy affinity yet. Anti-affinity does apply, so that pods evicted for it do not
        // return.
        for (slot, pod) in cache.reservations() {
            pod.apart.iter().for_each(|term| drop(cache.domains(&term.topology)));
            rules.shift_apart(cache, requirements, slot, &pod, 1);
        }
        rules
    }

    /// Records that a pod was added to a node (`number` is 1) or removed from it (-1).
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
        for (role, term) in affinity_roles(pod) {
            if let AffinityRole::Weighs(weight) = role
                && term.query.matches(&own.namespace, &own.labels, namespaces)
            {
                let domains = || PerDomain::over(cache.known_domains(&term.topology));
                of_topology(&mut self.pull, &term.topology, domains).add(slot, number * weight);
            }
        }
    }

    /// The anti-affinity part of `shift`, in both directions.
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

    /// Why these rules make a node infeasible.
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

    /// The node's raw affinity score; zero without matching pods.
    pub(super) fn pull(&self, slot: usize) -> i64 {
        self.pull.iter().filter_map(|(_, counts)| counts.at(slot)).sum()
    }

    /// True when the placement of other pods matters.
    pub(super) fn has_rules(&self) -> bool {
        let has_obstacles = self.near.is_some() || !self.apart.is_empty() || !self.kept_away.is_empty();
        has_obstacles || self.affects_score()
    }

    /// True when these rules affect the score.
    pub(super) fn affects_score(&self) -> bool {
        !self.pull.is_empty()
    }
}

fn near(cache: &mut SchedulerCache, requirements: &PodRequirements) -> Option<Near> {
    if requirements.near.is_empty() {
        return None;
    }
    let subject = Subject::all(requirements.near.iter().map(|term| term.query.clone()).collect());
    let matches_itself = subject.holds(requirements, Presence::Stays, cache.cluster_state().namespaces());
    let mut terms = Vec::with_capacity(requirements.near.len());
    for term in &requirements.near {
        let mut counts = PerDomain::over(cache.domains(&term.topology));
        counts.add_all(cache.count(&subject), 1);
        terms.push(counts);
    }
    Some(Near { subject, terms, matches_itself })
}

impl Near {
    fn allows(&self, slot: usize) -> bool {
        let counts: Option<Vec<i64>> = self.terms.iter().map(|counts| counts.at(slot)).collect();
        let Some(counts) = counts else { return false };
        let is_first = || self.matches_itself && self.terms.iter().all(PerDomain::is_zero);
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
