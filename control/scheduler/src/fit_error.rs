//! Describes why a pod fits no node, in Kubernetes' wording, and which cluster events could change that.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_spec::node::runtime_class::DOCKER;

use crate::requirements::Runtime;

/// Why a node is infeasible for a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Rejection {
    Unschedulable,
    Tainted,
    NotSelected,
    NoRuntime(Runtime),
    /// The node lacks these imports of an image.
    NotOffered(Arc<str>),
    PortsTaken,
    TooManyPods,
    Insufficient(String),
    /// The node's total allocatable amount is too small.
    NeverEnough(String),
    /// The node lacks the topology label of a spread constraint.
    OutsideTopology,
    Skewed,
    NotNear,
    NotApart,
    /// An existing pod's anti-affinity excludes the pod.
    KeptAway,
    /// There is no such claim.
    ClaimMissing(String),
    /// The ephemeral claim has not been created yet.
    ClaimNotMade(String),
    /// The claim is being deleted.
    ClaimLeaves(String),
    /// The claim is unbound and uses immediate binding.
    ClaimUnbound,
    /// Another pod uses the `ReadWriteOncePod` claim.
    ClaimInUse,
    /// A pod on another node uses the `ReadWriteOnce` claim.
    ClaimOnOtherNode,
    /// The volume of a claim is gone.
    VolumeMissing(String),
    /// The node does not match the volume's node affinity.
    VolumeElsewhere,
    /// No volume matches the claim, and none can be provisioned.
    NoVolume,
}

impl Rejection {
    /// The reason as worded in an event.
    pub(super) fn words(&self) -> String {
        let words = match self {
            Rejection::Unschedulable => "node(s) were unschedulable",
            Rejection::Tainted => "node(s) had untolerated taint(s)",
            Rejection::NotSelected => "node(s) didn't match Pod's node affinity/selector",
            Rejection::NoRuntime(Runtime { handler, needed_by }) => {
                let what = if handler == DOCKER {
                    "Docker".to_owned()
                } else {
                    format!("runtime handler {handler:?}")
                };
                return format!("node(s) had no {what}, which {needed_by} needs");
            }
            Rejection::NotOffered(what) => return format!("node(s) didn't offer {what}"),
            Rejection::PortsTaken => "node(s) didn't have free ports for the requested pod ports",
            Rejection::TooManyPods => "Too many pods",
            Rejection::Insufficient(resource) | Rejection::NeverEnough(resource) => {
                return format!("Insufficient {resource}");
            }
            Rejection::OutsideTopology => {
                "node(s) didn't match pod topology spread constraints (missing required label)"
            }
            Rejection::Skewed => "node(s) didn't match pod topology spread constraints",
            Rejection::NotNear => "node(s) didn't match pod affinity rules",
            Rejection::NotApart => "node(s) didn't match pod anti-affinity rules",
            Rejection::KeptAway => "node(s) didn't satisfy existing pods anti-affinity rules",
            Rejection::ClaimMissing(name) => return format!("persistentvolumeclaim \"{name}\" not found"),
            Rejection::ClaimNotMade(name) => {
                return format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
                );
            }
            Rejection::ClaimLeaves(name) => {
                return format!("persistentvolumeclaim \"{name}\" is being deleted");
            }
            Rejection::VolumeMissing(name) => {
                return format!("node(s) unavailable due to PersistentVolume \"{name}\" not found");
            }
            Rejection::ClaimUnbound => "pod has unbound immediate PersistentVolumeClaims",
            Rejection::ClaimInUse => {
                "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode"
            }
            Rejection::ClaimOnOtherNode => {
                "node(s) cannot use a ReadWriteOnce volume that a pod on another node holds"
            }
            Rejection::VolumeElsewhere => "node(s) didn't match PersistentVolume's node affinity",
            Rejection::NoVolume => "node(s) didn't find available persistent volumes to bind",
        };
        words.to_owned()
    }

    /// True when preempting other pods could resolve it.
    pub(super) fn is_resolvable(&self) -> bool {
        match self {
            Rejection::PortsTaken
            | Rejection::TooManyPods
            | Rejection::Insufficient(_)
            | Rejection::Skewed
            | Rejection::NotApart
            | Rejection::KeptAway
            | Rejection::ClaimOnOtherNode
            | Rejection::ClaimInUse => true,
            Rejection::Unschedulable
            | Rejection::Tainted
            | Rejection::NotSelected
            | Rejection::NoRuntime(_)
            | Rejection::NotOffered(_)
            | Rejection::NeverEnough(_)
            | Rejection::OutsideTopology
            | Rejection::NotNear
            | Rejection::ClaimMissing(_)
            | Rejection::ClaimNotMade(_)
            | Rejection::ClaimLeaves(_)
            | Rejection::ClaimUnbound
            | Rejection::VolumeMissing(_)
            | Rejection::VolumeElsewhere
            | Rejection::NoVolume => false,
        }
    }

    fn retry_on(&self) -> ClusterEvents {
        let pods_come = matches!(self, Rejection::NotNear | Rejection::Skewed);
        let volumes_change = matches!(
            self,
            Rejection::ClaimMissing(_)
                | Rejection::ClaimNotMade(_)
                | Rejection::ClaimLeaves(_)
                | Rejection::ClaimUnbound
                | Rejection::VolumeMissing(_)
                | Rejection::VolumeElsewhere
                | Rejection::NoVolume
        );
        let pods_leave = self.is_resolvable();
        ClusterEvents { nodes_change: true, pods_leave, pods_come, volumes_change }
    }
}

/// A set of cluster change types: those that occurred, or those that may help an unschedulable pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ClusterEvents {
    pub(super) nodes_change: bool,
    pub(super) pods_leave: bool,
    pub(super) pods_come: bool,
    pub(super) volumes_change: bool,
}

impl ClusterEvents {
    /// All change types.
    pub(super) const ANY: ClusterEvents =
        ClusterEvents { nodes_change: true, pods_leave: true, pods_come: true, volumes_change: true };

    /// True when the two sets intersect.
    pub(super) fn meet(self, other: ClusterEvents) -> bool {
        (self.nodes_change && other.nodes_change)
            || (self.pods_leave && other.pods_leave)
            || (self.pods_come && other.pods_come)
            || (self.volumes_change && other.volumes_change)
    }

    /// The union.
    pub(super) fn or(self, other: ClusterEvents) -> ClusterEvents {
        ClusterEvents {
            nodes_change: self.nodes_change || other.nodes_change,
            pods_leave: self.pods_leave || other.pods_leave,
            pods_come: self.pods_come || other.pods_come,
            volumes_change: self.volumes_change || other.volumes_change,
        }
    }
}

/// The number of nodes per rejection reason.
#[derive(Debug, Clone, Default)]
pub(super) struct RejectionCounts {
    nodes: usize,
    reasons: BTreeMap<Rejection, usize>,
}

impl RejectionCounts {
    /// Empty counts for a cluster of `nodes` nodes.
    pub(super) fn among(nodes: usize) -> RejectionCounts {
        RejectionCounts { nodes, reasons: BTreeMap::new() }
    }

    /// Counts one node with these reasons.
    pub(super) fn add(&mut self, reasons: &[Rejection]) {
        for reason in reasons {
            *self.reasons.entry(reason.clone()).or_default() += 1;
        }
    }

    /// `0/3 nodes are available: …`
    pub(super) fn message(&self) -> String {
        if self.nodes == 0 {
            return "no nodes available to schedule pods".to_owned();
        }
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for (reason, count) in &self.reasons {
            *counts.entry(reason.words()).or_default() += count;
        }
        listed(self.nodes, &counts)
    }

    /// The cluster events that could make a node feasible.
    pub(super) fn retry_on(&self) -> ClusterEvents {
        let nodes = ClusterEvents { nodes_change: true, ..ClusterEvents::default() };
        self.reasons.keys().map(Rejection::retry_on).fold(nodes, ClusterEvents::or)
    }
}

/// Counted reasons why no node is available, in the order of their text.
pub(super) fn listed(nodes: usize, counts: &BTreeMap<String, usize>) -> String {
    let mut reasons: Vec<String> = counts.iter().map(|(words, count)| format!("{count} {words}")).collect();
    reasons.sort();
    format!("0/{nodes} nodes are available: {}.", reasons.join(", "))
}

/// Why a pod is unschedulable, and when to retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FitError {
    pub(super) message: Arc<str>,
    pub(super) retry_on: ClusterEvents,
}
