//! Topology spread constraints, as a filter and a score.

use std::collections::BTreeSet;

use crate::cache::SchedulerCache;
use crate::fit_error::Rejection;
use crate::node::NodeState;
use crate::pod_counts::{Presence, Subject};
use crate::requirements::PodRequirements;
use crate::terms::{Enforcement, Inclusion, Spread, Term};
use crate::topology::PerDomain;

/// The minimum pod count used when there is no eligible domain.
const NO_DOMAIN: i64 = i32::MAX as i64;

/// The spread constraints of one class of pods.
#[derive(Debug, Default)]
pub(super) struct TopologySpread {
    must: Vec<Rule>,
    should: Vec<Rule>,
    /// Nodes that lack the topology label of an explicit constraint get the lowest score.
    needs_all: bool,
}

#[derive(Debug)]
struct Rule {
    subject: Subject,
    max_skew: i64,
    min_domains: i64,
    /// 1 if the pod matches its own selector, otherwise 0.
    own: i64,
    /// Matching pods per domain, on eligible nodes.
    counts: PerDomain,
    is_compared: Vec<bool>,
    /// Empty unless the constraint is required: a score does not depend on `least`.
    domains: BTreeSet<usize>,
    least: i64,
    /// How much a pod weighs in the score: more where there are more domains.
    weight: f64,
}

impl TopologySpread {
    /// Builds the rules for pods with these requirements. `suitable` lists the nodes that pass the load-independent
    /// filters.
    pub(super) fn new(
        cache: &mut SchedulerCache,
        requirements: &PodRequirements,
        suitable: &[usize],
    ) -> TopologySpread {
        let needs_all = !requirements.spread.is_empty();
        let usual;
        let spread = if needs_all {
            &requirements.spread
        } else {
            usual = cache.cluster_state().default_spread(requirements);
            &usual
        };
        let of = |force: Enforcement| -> Vec<&Spread> {
            spread.iter().filter(|spread| spread.force == force).collect()
        };
        let (must, should) = (of(Enforcement::Must), of(Enforcement::Should));
        let mut rules = |spreads: &[&Spread], needs_all: bool| -> Vec<Rule> {
            let topologies: Vec<&Term> =
                spreads.iter().map(|spread| &spread.term).filter(|_| needs_all).collect();
            spreads.iter().map(|spread| Rule::new(cache, requirements, spread, &topologies)).collect()
        };
        let (must, mut should) = (rules(&must, true), rules(&should, needs_all));
        weigh(&mut should, suitable, needs_all);
        TopologySpread { must, should, needs_all }
    }

    /// Records that a pod was added to a node (`number` is 1) or removed from it (-1).
    pub(super) fn shift(
        &mut self,
        cache: &SchedulerCache,
        slot: usize,
        pod: &PodRequirements,
        presence: Presence,
        number: i64,
    ) {
        for rule in self.must.iter_mut().chain(&mut self.should) {
            let is_compared = rule.is_compared.get(slot).copied().unwrap_or(false);
            if is_compared && rule.subject.holds(pod, presence, cache.cluster_state().namespaces()) {
                rule.counts.add(slot, number);
                rule.find_least();
            }
        }
    }

    /// Why these rules make a node infeasible.
    pub(super) fn obstacle(&self, slot: usize) -> Option<Rejection> {
        self.must.iter().find_map(|rule| match rule.counts.at(slot) {
            None => Some(Rejection::OutsideTopology),
            Some(count) if count + rule.own - rule.least > rule.max_skew => Some(Rejection::Skewed),
            Some(_) => None,
        })
    }

    /// True when the placement of other pods matters.
    pub(super) fn has_rules(&self) -> bool {
        !self.must.is_empty() || self.affects_score()
    }

    /// True when these rules affect the score.
    pub(super) fn affects_score(&self) -> bool {
        !self.should.is_empty()
    }

    /// A node's spread score, higher for fuller domains; `None` if it lacks the topology label of an explicit
    /// constraint.
    pub(super) fn crowding(&self, slot: usize) -> Option<f64> {
        let mut sum = 0.0;
        for rule in &self.should {
            match rule.counts.at(slot) {
                Some(count) => sum += crowding(count, rule.weight, rule.max_skew),
                None if self.needs_all => return None,
                None => {}
            }
        }
        Some(sum)
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts of pods are far below 2^52")]
fn crowding(count: i64, weight: f64, max_skew: i64) -> f64 {
    count as f64 * weight + (max_skew - 1) as f64
}

/// Kubernetes' weight of a topology: the logarithm of its domains, so that large ones are not outweighed.
fn weigh(rules: &mut [Rule], suitable: &[usize], needs_all: bool) {
    let is_outside = |slot: &usize| rules.iter().any(|rule| rule.counts.domain(*slot).is_none());
    let inside: Vec<usize> =
        suitable.iter().copied().filter(|slot| !(needs_all && is_outside(slot))).collect();
    for rule in rules {
        let domains: BTreeSet<usize> = inside.iter().filter_map(|slot| rule.counts.domain(*slot)).collect();
        #[expect(clippy::cast_precision_loss, reason = "numbers of domains are far below 2^52")]
        let size = domains.len() as f64;
        rule.weight = (size + 2.0).ln();
    }
}

impl Rule {
    fn new(
        cache: &mut SchedulerCache,
        requirements: &PodRequirements,
        spread: &Spread,
        topologies: &[&Term],
    ) -> Rule {
        let query = &spread.term.query;
        let namespaces = cache.cluster_state().namespaces();
        let own = i64::from(query.matches(&requirements.namespace, &requirements.labels, namespaces));
        let subject = Subject::staying(query.clone());
        let mut counts = PerDomain::over(cache.domains(&spread.term.topology));
        let is_inside = |node: &NodeState| topologies.iter().all(|term| node.label(&term.topology).is_some());
        let compares = |node: &NodeState| {
            node.exists()
                && is_inside(node)
                && (spread.affinity == Inclusion::Ignore || node.is_selected(requirements))
                && (spread.taints == Inclusion::Ignore || node.is_tolerated(requirements))
        };
        let is_compared: Vec<bool> = cache.nodes().iter().map(compares).collect();
        let compared = is_compared.iter().enumerate().filter(|(_, is_compared)| **is_compared);
        let domains = match spread.force {
            Enforcement::Must => compared.filter_map(|(slot, _)| counts.domain(slot)).collect(),
            Enforcement::Should => BTreeSet::new(),
        };
        for (slot, count) in cache.count(&subject).iter().enumerate() {
            if *count > 0 && is_compared.get(slot) == Some(&true) {
                counts.add(slot, i64::from(*count));
            }
        }
        let (max_skew, min_domains) = (spread.max_skew, spread.min_domains);
        let mut rule =
            Rule { subject, max_skew, min_domains, own, counts, is_compared, domains, least: 0, weight: 0.0 };
        rule.find_least();
        rule
    }

    fn find_least(&mut self) {
        let least = self.domains.iter().map(|domain| self.counts.of(*domain)).min();
        let has_few = i64::try_from(self.domains.len()).unwrap_or(i64::MAX) < self.min_domains;
        self.least = if has_few { 0 } else { least.unwrap_or(NO_DOMAIN) };
    }
}
