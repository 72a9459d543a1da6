//! A pod's scheduling requirements, computed once per pod.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use isopod_reconcile::cache::ObjectKey;
use isopod_reconcile::volumes::claim_of;
use isopod_spec::core::pod::host_ports::{self, HostPort};
use isopod_spec::helpers::{self, StringMap};
use isopod_spec::node::runtime_class::{self, DOCKER};
use isopod_spec::scheduling::resources::Request;
use k8s_openapi::api::core::v1::{Affinity, NodeAffinity, Pod, PodSpec, Toleration};

use crate::terms::{Spread, Term};

/// A runtime that a node must have.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Runtime {
    /// Its name in a node's status.
    pub(super) handler: String,
    /// The part of the pod that needs it: its RuntimeClass, or an image.
    pub(super) needed_by: String,
}

/// Pods of one template have equal requirements, so they share filter and score results.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PodRequirements {
    /// The uid of the pod's controller.
    pub(super) owner: Option<Arc<str>>,
    pub(super) namespace: Arc<str>,
    pub(super) labels: StringMap,
    pub(super) priority: i32,
    /// It never preempts other pods.
    pub(super) never_preempts: bool,
    pub(super) request: Request,
    pub(super) ports: BTreeSet<HostPort>,
    pub(super) node_selector: StringMap,
    pub(super) node_affinity: Option<NodeAffinity>,
    pub(super) tolerations: Vec<Toleration>,
    pub(super) images: Vec<String>,
    pub(super) runtime_class: Option<String>,
    /// Not read from the pod, but set by [`resolve_runtimes`].
    pub(super) runtime: Option<Runtime>,
    /// Not read from the pod, but set by [`crate::imports::compare`].
    pub(super) shortfalls: Vec<Shortfall>,
    pub(super) claims: Vec<ClaimName>,
    pub(super) spread: Vec<Spread>,
    /// Pods that must be in the same domain.
    pub(super) near: Vec<Term>,
    /// Pods that must not be in the same domain.
    pub(super) apart: Vec<Term>,
    /// Pods that should be in the same domain, or, with a negative weight, should not.
    pub(super) preferred: Vec<(Term, i64)>,
}

impl PodRequirements {
    /// Reads the requirements from a pod.
    pub(super) fn of(pod: &Pod) -> PodRequirements {
        let namespace: Arc<str> = helpers::namespace(&pod.metadata).into();
        let labels = pod.metadata.labels.clone().unwrap_or_default();
        let owner = helpers::controller_of(&pod.metadata).map(|owner| Arc::from(owner.uid.as_str()));
        let Some(spec) = &pod.spec else {
            return PodRequirements { owner, namespace, labels, ..PodRequirements::default() };
        };
        let affinity = spec.affinity.as_ref();
        let spread = spec.topology_spread_constraints.iter().flatten();
        let mut requirements = PodRequirements {
            priority: spec.priority.unwrap_or(0),
            never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
            request: Request::of(pod),
            ports: host_ports::of(spec),
            node_selector: spec.node_selector.clone().unwrap_or_default(),
            node_affinity: affinity.and_then(|affinity| affinity.node_affinity.clone()),
            tolerations: spec.tolerations.clone().unwrap_or_default(),
            images: images(spec),
            runtime_class: runtime_class::of(spec).map(str::to_owned),
            claims: claims_of(pod),
            spread: spread.map(|constraint| Spread::of(constraint, &namespace, &labels)).collect(),
            owner,
            namespace,
            labels,
            ..PodRequirements::default()
        };
        if let Some(affinity) = affinity {
            requirements.add_terms(affinity);
        }
        requirements
    }

    fn add_terms(&mut self, affinity: &Affinity) {
        let (near, apart) = (affinity.pod_affinity.as_ref(), affinity.pod_anti_affinity.as_ref());
        let term = |term: &_| Term::of(term, &self.namespace, &self.labels);
        let required =
            near.and_then(|near| near.required_during_scheduling_ignored_during_execution.as_ref());
        let must_near = required.into_iter().flatten().map(term).collect();
        let required =
            apart.and_then(|apart| apart.required_during_scheduling_ignored_during_execution.as_ref());
        let must_apart = required.into_iter().flatten().map(term).collect();
        let wished = near.and_then(|near| near.preferred_during_scheduling_ignored_during_execution.as_ref());
        let wished = wished.into_iter().flatten().map(|wish| (wish, i64::from(wish.weight)));
        let shunned =
            apart.and_then(|apart| apart.preferred_during_scheduling_ignored_during_execution.as_ref());
        let shunned = shunned.into_iter().flatten().map(|wish| (wish, -i64::from(wish.weight)));
        let preferred =
            wished.chain(shunned).map(|(wish, weight)| (term(&wish.pod_affinity_term), weight)).collect();
        (self.near, self.apart, self.preferred) = (must_near, must_apart, preferred);
    }

    /// Every topology that its rules name.
    pub(super) fn topologies(&self) -> impl Iterator<Item = &Arc<str>> {
        let terms = self.near.iter().chain(&self.apart).chain(self.preferred.iter().map(|(term, _)| term));
        terms.chain(self.spread.iter().map(|spread| &spread.term)).map(|term| &term.topology)
    }
}

/// The containers' images, each with a tag, as nodes list them in their status.
fn images(spec: &PodSpec) -> Vec<String> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let named = containers.filter_map(|container| container.image.as_deref());
    named.map(with_tag).collect()
}

fn with_tag(image: &str) -> String {
    let last = image.rsplit_once('/').map_or(image, |(_, last)| last);
    if last.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}

/// Adds the runtime requirement: the handler of the pod's RuntimeClass, or Docker if its images need it. Pods with
/// equal requirements share one lookup.
pub(super) fn resolve_runtimes(
    pods: &mut [Candidate],
    handler_of: impl Fn(&str) -> Option<String>,
    needs_docker: impl Fn(&str) -> bool,
) {
    let mut known: Vec<(Arc<PodRequirements>, Arc<PodRequirements>)> = Vec::new();
    for pod in pods {
        if let Some((_, requirements)) =
            known.iter().rev().find(|(before, _)| Arc::ptr_eq(before, &pod.requirements))
        {
            pod.requirements = requirements.clone();
            continue;
        }
        let before = pod.requirements.clone();
        let of_class = before.runtime_class.as_ref().and_then(|class| {
            let handler = runtime_class::runtime(&handler_of(class)?).to_owned();
            Some(Runtime { handler, needed_by: format!("runtimeClassName {class:?}") })
        });
        let runtime = of_class.or_else(|| {
            let image = before.images.iter().find(|image| needs_docker(image))?;
            Some(Runtime { handler: DOCKER.to_owned(), needed_by: format!("image {image:?}") })
        });
        if runtime != before.runtime {
            pod.requirements = Arc::new(PodRequirements { runtime, ..PodRequirements::clone(&before) });
        }
        known.push((before, pod.requirements.clone()));
    }
}

/// Recently computed requirements. Most pods arrive in groups with equal requirements, which share one copy.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<Arc<PodRequirements>>);

/// Capacity of [`Recent`].
const RECENT_MAX: usize = 32;

impl Recent {
    /// The pod's requirements, shared with a recent pod if they are equal.
    pub(super) fn of(&mut self, pod: &Pod) -> Arc<PodRequirements> {
        let requirements = PodRequirements::of(pod);
        if let Some(known) = self.0.iter().find(|known| ***known == requirements) {
            return known.clone();
        }
        let requirements = Arc::new(requirements);
        self.0.truncate(RECENT_MAX - 1);
        self.0.push_front(requirements.clone());
        requirements
    }
}

/// A pod without a node.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) key: ObjectKey,
    pub(crate) pod: Arc<Pod>,
    pub(crate) requirements: Arc<PodRequirements>,
}

/// A node's set of interfaces that is insufficient for an image.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Shortfall {
    pub(crate) offer: Arc<str>,
    /// What is missing, and for which image.
    pub(crate) words: Arc<str>,
}

/// A claim that a pod uses, by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimName {
    pub(crate) name: String,
    /// It belongs to an ephemeral volume of the pod.
    pub(crate) is_ephemeral: bool,
}

/// The claims of a pod.
pub(crate) fn claims_of(pod: &Pod) -> Vec<ClaimName> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| {
        Some(ClaimName { name: claim_of(pod, volume)?, is_ephemeral: volume.ephemeral.is_some() })
    });
    // Two volumes may name the same claim.
    let mut seen = BTreeSet::new();
    claims.filter(|claim| seen.insert(claim.name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_named_as_nodes_name_them() {
        for (given, expected) in [
            ("web", "web:latest"),
            ("registry.local:5000/web", "registry.local:5000/web:latest"),
            ("registry.local/web:v1", "registry.local/web:v1"),
            ("web@sha256:00", "web@sha256:00"),
        ] {
            assert_eq!(with_tag(given), expected);
        }
    }

    #[test]
    fn pods_that_want_the_same_share_it() {
        let mut recent = Recent::default();
        let (plain, mut other) = (Pod::default(), Pod::default());
        other.metadata.namespace = Some("ns".into());
        let first = recent.of(&plain);
        assert!(Arc::ptr_eq(&first, &recent.of(&plain)));
        assert!(!Arc::ptr_eq(&first, &recent.of(&other)));
    }
}
