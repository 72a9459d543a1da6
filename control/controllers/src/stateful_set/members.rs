//! A StatefulSet's pods by ordinal, and their health.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers::{self, Availability};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::Pod;

use super::{Version, claims};
use crate::pods;
use crate::revisions::REVISION_LABEL;

/// Pod label with its name, so that a Service can select a single pod.
const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// Pod label with its ordinal.
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// Maximum number of missing pods that one pass tracks and creates, since `replicas` may be two billion.
const MISSING_MAX: usize = 500;

/// A pod's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    /// It is running and has been ready for `minReadySeconds`.
    Healthy,
    /// It is missing, starting, not ready, or terminating.
    Unhealthy,
    /// It has finished unexpectedly.
    Ended,
}

/// An ordinal and its pod.
#[derive(Debug)]
pub(super) struct Slot {
    /// The position among the desired pods, from 0.
    pub(super) index: usize,
    /// The ordinal in the pod's name.
    pub(super) ordinal: i32,
    pub(super) pod: Option<Arc<Pod>>,
    pub(super) health: Health,
}

/// All pods of a set.
#[derive(Debug)]
pub(super) struct Members {
    /// The desired number of pods.
    pub(super) wanted: usize,
    /// One slot for each desired pod that exists, and for the first missing ones, in order.
    pub(super) slots: Vec<Slot>,
    /// Pods with ordinals outside the desired range, highest first.
    pub(super) surplus: Vec<Arc<Pod>>,
    /// The time until a ready pod becomes available.
    pub(super) again_after: Option<Duration>,
}

impl Members {
    pub(super) fn of(
        set: &StatefulSet,
        spec: &StatefulSetSpec,
        pods: Vec<Arc<Pod>>,
        now: Timestamp,
    ) -> Members {
        let first = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0);
        let numbers = first..first.saturating_add(spec.replicas.unwrap_or(1));
        let numbered = pods.into_iter().filter_map(|pod| Some((ordinal(set, &pod)?, Some(pod))));
        let (mut places, surplus): (BTreeMap<_, _>, BTreeMap<_, _>) =
            numbered.partition(|(ordinal, _)| numbers.contains(ordinal));
        let missing: Vec<i32> =
            numbers.clone().filter(|ordinal| !places.contains_key(ordinal)).take(MISSING_MAX).collect();
        places.extend(missing.into_iter().map(|ordinal| (ordinal, None)));
        let mut again_after = None;
        let slots = places.into_iter().map(|(ordinal, pod)| {
            let (health, wait) = pod.as_ref().map_or((Health::Unhealthy, None), |pod| health(pod, spec, now));
            again_after = helpers::sooner(again_after, wait);
            Slot { index: (first..ordinal).len(), ordinal, pod, health }
        });
        let slots = slots.collect();
        Members {
            wanted: numbers.len(),
            slots,
            surplus: surplus.into_values().rev().flatten().collect(),
            again_after,
        }
    }

    /// All pods, including surplus ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.slots.iter().filter_map(|slot| slot.pod.as_ref()).chain(&self.surplus)
    }
}

fn health(pod: &Pod, spec: &StatefulSetSpec, now: Timestamp) -> (Health, Option<Duration>) {
    if helpers::is_terminating(&pod.metadata) {
        return (Health::Unhealthy, None);
    }
    if helpers::is_finished(pod) {
        return (Health::Ended, None);
    }
    match helpers::availability(pod, helpers::seconds(spec.min_ready_seconds), now) {
        Availability::Available => (Health::Healthy, None),
        Availability::After(wait) => (Health::Unhealthy, Some(wait)),
        Availability::NotReady => (Health::Unhealthy, None),
    }
}

/// The ordinal in the pod's name, if the prefix is the set's name.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let (parent, number) = helpers::name(&pod.metadata).rsplit_once('-')?;
    let ordinal: i32 = number.parse().ok()?;
    (parent == helpers::name(&set.metadata) && ordinal.to_string() == number).then_some(ordinal)
}

/// Builds the pod with this ordinal.
pub(super) fn new_pod(set: &StatefulSet, ordinal: i32, version: &Version) -> Pod {
    let mut pod = pods::from_template(version.template.clone(), set);
    let name = format!("{}-{ordinal}", helpers::name(&set.metadata));
    let labels = pod.metadata.labels.get_or_insert_default();
    for (label, value) in [
        (NAME_LABEL, name.clone()),
        (INDEX_LABEL, ordinal.to_string()),
        (REVISION_LABEL, version.name.clone()),
    ] {
        labels.insert(label.to_owned(), value);
    }
    pod.metadata.generate_name = None;
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(name.clone());
    spec.subdomain =
        set.spec.as_ref().and_then(|spec| spec.service_name.clone()).filter(|name| !name.is_empty());
    pod.metadata.name = Some(name);
    claims::mount(set, &mut pod, ordinal);
    pod
}
