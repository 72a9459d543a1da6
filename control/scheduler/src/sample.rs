//! Chooses the nodes that are scored in a large cluster, so that the cost of a pod does not grow with the nodes.

use crate::requirements::PodRequirements;

/// Feasible nodes in a sample, which is also the least that kube-scheduler scores. Smaller clusters are scored whole.
pub(super) const NODES: usize = 100;
/// Pods that share a sample, so that each still has a choice among nodes that got none of the others.
pub(super) const PODS: usize = 25;

/// Whether the pod states a preference that only a few nodes may meet, which a sample would miss.
pub(super) fn needs_all_nodes(requirements: &PodRequirements) -> bool {
    let affinity = requirements.node_affinity.as_ref();
    let preferred =
        affinity.and_then(|own| own.preferred_during_scheduling_ignored_during_execution.as_ref());
    preferred.is_some_and(|terms| !terms.is_empty())
        || !requirements.preferred.is_empty()
        || !requirements.spread.is_empty()
}

/// Every slot once, in the order in which the pod with this running number tries them.
///
/// Adjacent slots often belong to one zone or pool. A stride near the golden ratio makes every run of the order cover the
/// slots evenly.
pub(super) fn order(slots: usize, pod: usize) -> impl Iterator<Item = usize> {
    let stride = (slots * 618 / 1000..slots).find(|stride| gcd(*stride, slots) == 1).unwrap_or(1);
    let first = pod.checked_rem(slots).unwrap_or(0) * (NODES / PODS);
    (first..first + slots).map(move |step| step * stride % slots)
}

fn gcd(a: usize, b: usize) -> usize {
    if b == 0 { a } else { gcd(b, a % b) }
}
