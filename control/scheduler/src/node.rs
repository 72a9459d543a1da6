//! The scheduler's state of one node: its capacity and what its pods request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_reconcile::cache::ObjectKey;
use isopod_spec::component::OFFERED;
use isopod_spec::core::pod::host_ports::HostPort;
use isopod_spec::helpers::{self, StringMap};
use isopod_spec::quantity::Amount;
use isopod_spec::scheduling::resources::Resources;
use isopod_spec::scheduling::{affinity, taints};
use k8s_openapi::api::core::v1::{Node, Taint};

use crate::fit_error::Rejection;
use crate::requirements::PodRequirements;

/// The taint of a cordoned node.
const CORDON: &str = "node.kubernetes.io/unschedulable";

/// A node and its load.
#[derive(Debug, Clone)]
pub(super) struct NodeState {
    pub(super) name: Arc<str>,
    /// `None` while pods are bound to a node that does not exist.
    facts: Option<NodeInfo>,
    load: Load,
    /// The pods that are counted here.
    pub(super) pods: BTreeSet<ObjectKey>,
}

/// The fields of the Node object that scheduling uses.
#[derive(Debug, Clone, PartialEq)]
struct NodeInfo {
    labels: StringMap,
    taints: Vec<Taint>,
    is_unschedulable: bool,
    allocatable: Resources,
    pods_max: i64,
    /// It has a directory for volumes.
    makes_volumes: bool,
    /// Its runtime handlers. A node that reports none is assumed to have all.
    runtimes: Option<Vec<String>>,
    /// The interfaces that components may import. A node that reports none is assumed to offer all.
    offer: Option<Arc<str>>,
    /// Sizes of the images that it has, by each of their names.
    images: BTreeMap<String, i64>,
}

/// The resources that pods request.
#[derive(Debug, Clone, Default)]
struct Load {
    used: Resources,
    counted_cpu_milli: i128,
    counted_memory_bytes: i128,
    pods: i64,
    ports: Vec<HostPort>,
}

/// The requested fractions of CPU and memory, each from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Shares {
    pub(super) cpu: f64,
    pub(super) memory: f64,
}

impl NodeState {
    /// A node of which only the name is known.
    pub(super) fn new(name: Arc<str>) -> NodeState {
        NodeState { name, facts: None, load: Load::default(), pods: BTreeSet::new() }
    }

    /// Updates from the Node object; returns true if the change may matter to a pending pod.
    pub(super) fn observe(&mut self, node: Option<&Node>) -> bool {
        let mut facts = node.map(NodeInfo::of);
        if let (Some(new), Some(old)) = (&mut facts, &mut self.facts) {
            // Images affect only the score.
            std::mem::swap(&mut old.images, &mut new.images);
            let changed = old != new;
            std::mem::swap(&mut old.images, &mut new.images);
            self.facts = facts;
            return changed;
        }
        let changed = facts.is_some() != self.facts.is_some();
        self.facts = facts;
        changed
    }

    /// True when the Node object exists.
    pub(super) fn exists(&self) -> bool {
        self.facts.is_some()
    }

    /// True when neither a node nor pods are left.
    pub(super) fn is_gone(&self) -> bool {
        self.facts.is_none() && self.load.pods == 0
    }

    /// The value of a label.
    pub(super) fn label(&self, key: &str) -> Option<&str> {
        self.facts.as_ref()?.labels.get(key).map(String::as_str)
    }

    /// The images that it has, with their sizes in bytes.
    pub(super) fn images(&self) -> impl Iterator<Item = (&String, i64)> {
        self.facts.iter().flat_map(|facts| &facts.images).map(|(name, size)| (name, *size))
    }

    /// The interfaces that it offers to components, if reported.
    pub(super) fn offer(&self) -> Option<&Arc<str>> {
        self.facts.as_ref()?.offer.as_ref()
    }

    /// The size of an image that it has.
    pub(super) fn image_bytes(&self, image: &str) -> Option<i64> {
        self.facts.as_ref()?.images.get(image).copied()
    }

    /// Adds a pod's requests.
    pub(super) fn add(&mut self, requirements: &PodRequirements) {
        let load = &mut self.load;
        load.pods += 1;
        load.used.add(&requirements.request.stated);
        load.counted_cpu_milli += requirements.request.counted_cpu_milli;
        load.counted_memory_bytes += requirements.request.counted_memory_bytes;
        load.ports.extend(requirements.ports.iter().cloned());
    }

    /// The opposite of [`NodeState::add`].
    pub(super) fn remove(&mut self, requirements: &PodRequirements) {
        let load = &mut self.load;
        load.pods -= 1;
        load.used.subtract(&requirements.request.stated);
        load.counted_cpu_milli -= requirements.request.counted_cpu_milli;
        load.counted_memory_bytes -= requirements.request.counted_memory_bytes;
        for port in &requirements.ports {
            if let Some(position) = load.ports.iter().position(|taken| taken == port) {
                load.ports.swap_remove(position);
            }
        }
    }

    /// Runs the load-independent filters.
    pub(super) fn suits(&self, requirements: &PodRequirements) -> Result<(), Rejection> {
        let Some(facts) = &self.facts else { return Err(Rejection::Unschedulable) };
        if facts.is_unschedulable && !tolerates_cordon(requirements) {
            return Err(Rejection::Unschedulable);
        }
        if !self.is_tolerated(requirements) {
            return Err(Rejection::Tainted);
        }
        if !self.is_selected(requirements) {
            return Err(Rejection::NotSelected);
        }
        if let Some(short) = requirements.shortfalls.iter().find(|short| self.offer() == Some(&short.offer)) {
            return Err(Rejection::NotOffered(short.words.clone()));
        }
        match (&requirements.runtime, &facts.runtimes) {
            (Some(wanted), Some(own)) if !own.contains(&wanted.handler) => {
                Err(Rejection::NoRuntime(wanted.clone()))
            }
            _ => Ok(()),
        }
    }

    /// True when the pod tolerates its taints.
    pub(super) fn is_tolerated(&self, requirements: &PodRequirements) -> bool {
        let taints = self.facts.as_ref().map(|facts| facts.taints.as_slice()).unwrap_or_default();
        let mut repelling = taints.iter().filter(|taint| taints::repels(taint));
        repelling.all(|taint| taints::is_tolerated(taint, &requirements.tolerations))
    }

    /// Whether its taints say that it is not ready or unreachable.
    pub(super) fn is_down(&self) -> bool {
        let mut taints = self.facts.iter().flat_map(|facts| &facts.taints);
        taints.any(|taint| {
            matches!(&*taint.key, "node.kubernetes.io/not-ready" | "node.kubernetes.io/unreachable")
        })
    }

    /// True when it matches the pod's node selector and required node affinity.
    pub(super) fn is_selected(&self, requirements: &PodRequirements) -> bool {
        let (selector, wanted) = (&requirements.node_selector, requirements.node_affinity.as_ref());
        self.labels().is_some_and(|labels| affinity::admits(selector, wanted, &self.name, labels))
    }

    /// Its labels, if the Node object exists.
    pub(super) fn labels(&self) -> Option<&StringMap> {
        self.facts.as_ref().map(|facts| &facts.labels)
    }

    /// True when it can provision volumes.
    pub(super) fn makes_volumes(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| facts.makes_volumes)
    }

    /// True when there is room for the pod now. [`NodeState::shortages`] says what is missing.
    pub(super) fn has_room(&self, requirements: &PodRequirements) -> bool {
        let Some(facts) = &self.facts else { return false };
        let (all, asked, used) = (&facts.allocatable, &requirements.request.stated, &self.load.used);
        let fits = |asked: i128, used: i128, all: i128| asked == 0 || asked + used <= all;
        self.load.pods < facts.pods_max
            && fits(asked.cpu_milli, used.cpu_milli, all.cpu_milli)
            && fits(asked.memory_bytes, used.memory_bytes, all.memory_bytes)
            && fits(asked.storage_bytes, used.storage_bytes, all.storage_bytes)
            && (requirements.ports.is_empty() || !self.has_port_taken(requirements))
            && asked.other.iter().all(|(name, asked)| fits(*asked, used.of_other(name), all.of_other(name)))
    }

    /// All reasons why the pod does not fit.
    pub(super) fn shortages(&self, requirements: &PodRequirements) -> Vec<Rejection> {
        let Some(facts) = &self.facts else { return vec![Rejection::Unschedulable] };
        if self.has_port_taken(requirements) {
            return vec![Rejection::PortsTaken];
        }
        let (all, asked, used) = (&facts.allocatable, &requirements.request.stated, &self.load.used);
        let mut reasons = Vec::new();
        if self.load.pods >= facts.pods_max {
            reasons.push(Rejection::TooManyPods);
        }
        let mut compare = |name: &str, asked: i128, used: i128, all: i128| {
            if asked > 0 && asked > all {
                reasons.push(Rejection::NeverEnough(name.to_owned()));
            } else if asked > 0 && asked + used > all {
                reasons.push(Rejection::Insufficient(name.to_owned()));
            }
        };
        compare("cpu", asked.cpu_milli, used.cpu_milli, all.cpu_milli);
        compare("memory", asked.memory_bytes, used.memory_bytes, all.memory_bytes);
        compare("ephemeral-storage", asked.storage_bytes, used.storage_bytes, all.storage_bytes);
        for (name, asked) in &asked.other {
            compare(name, *asked, used.of_other(name), all.of_other(name));
        }
        reasons
    }

    fn has_port_taken(&self, requirements: &PodRequirements) -> bool {
        requirements.ports.iter().any(|port| self.load.ports.iter().any(|taken| taken.collides(port)))
    }

    /// The total weight of the pod's node preferences that it meets, and the number of untolerated `PreferNoSchedule`
    /// taints.
    pub(super) fn preference(&self, requirements: &PodRequirements) -> (i64, i64) {
        let Some(facts) = &self.facts else { return (0, 0) };
        let discouraging = taints::discouraging(&facts.taints, &requirements.tolerations);
        (affinity::preference(requirements.node_affinity.as_ref(), &self.name, &facts.labels), discouraging)
    }

    /// The requested fractions with the pod added, using defaults for containers without requests.
    pub(super) fn counted_with(&self, requirements: &PodRequirements) -> Shares {
        let cpu = self.load.counted_cpu_milli + requirements.request.counted_cpu_milli;
        self.shares(cpu, self.load.counted_memory_bytes + requirements.request.counted_memory_bytes)
    }

    /// The requested fractions with the pod added, without defaults.
    pub(super) fn stated_with(&self, requirements: &PodRequirements) -> Shares {
        let (used, asked) = (&self.load.used, &requirements.request.stated);
        self.shares(used.cpu_milli + asked.cpu_milli, used.memory_bytes + asked.memory_bytes)
    }

    fn shares(&self, cpu_milli: i128, memory_bytes: i128) -> Shares {
        let Some(facts) = &self.facts else { return Shares { cpu: 1.0, memory: 1.0 } };
        // Convert via 64 bits, which the CPU does natively; a node's capacity fits.
        #[expect(clippy::cast_precision_loss, reason = "amounts are far below 2^52")]
        let share =
            |used: i128, all: i128| if used >= all { 1.0 } else { used as i64 as f64 / all as i64 as f64 };
        let (cpu, memory) = (facts.allocatable.cpu_milli, facts.allocatable.memory_bytes);
        Shares { cpu: share(cpu_milli, cpu), memory: share(memory_bytes, memory) }
    }
}

fn tolerates_cordon(requirements: &PodRequirements) -> bool {
    let cordon = Taint { key: CORDON.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    taints::is_tolerated(&cordon, &requirements.tolerations)
}

impl NodeInfo {
    fn of(node: &Node) -> NodeInfo {
        let spec = node.spec.as_ref();
        let status = node.status.as_ref();
        let allocatable = status.and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
        let pods = allocatable.and_then(|amounts| amounts.get("pods"));
        let images = status.and_then(|status| status.images.as_ref()).into_iter().flatten();
        let runtimes = status.and_then(|status| status.runtime_handlers.as_ref());
        let named = images.flat_map(|image| {
            let size = image.size_bytes.unwrap_or(0);
            image.names.iter().flatten().map(move |name| (name.clone(), size))
        });
        NodeInfo {
            labels: node.metadata.labels.clone().unwrap_or_default(),
            taints: spec.and_then(|spec| spec.taints.clone()).unwrap_or_default(),
            is_unschedulable: spec.is_some_and(|spec| spec.unschedulable == Some(true)),
            allocatable: Resources::of(allocatable),
            pods_max: pods.and_then(|pods| Amount::parse(&pods.0).ok()).map_or(0, Amount::value),
            makes_volumes: helpers::annotation(&node.metadata, isopod_reconcile::volumes::DIRECTORY)
                .is_some(),
            runtimes: runtimes.map(|all| all.iter().filter_map(|one| one.name.clone()).collect()),
            offer: helpers::annotation(&node.metadata, OFFERED).map(Arc::from),
            images: named.collect(),
        }
    }
}
