//! Pod startup latency as the Kubernetes SLO defines it: from creation until all containers run, excluding image
//! pulls and init containers.
//! <https://github.com/kubernetes/community/blob/master/sig-scalability/slos/pod_startup_latency.md>

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use isopod_node_pod::state::{Phase, PodState, Role, Slot};
use jiff::{SignedDuration, Timestamp};

/// A start and an end time.
type Span = (Timestamp, Timestamp);

/// The image pull times of pods that have not started yet. Clones share the data.
#[derive(Clone, Default)]
pub(crate) struct Pulls(Arc<Mutex<HashMap<String, HashMap<Slot, Span>>>>);

impl Pulls {
    /// Records the start of a pull. A retry extends the span of the first attempt.
    pub(crate) fn begin(&self, uid: &str, slot: Slot, now: Timestamp) {
        self.lock().entry(uid.to_owned()).or_default().entry(slot).or_insert((now, now));
    }

    /// Records the end of a pull. Does nothing if the image was already present.
    pub(crate) fn end(&self, uid: &str, slot: Slot, now: Timestamp) {
        if let Some((_, end)) = self.lock().get_mut(uid).and_then(|pod| pod.get_mut(&slot)) {
            *end = now;
        }
    }

    /// Removes and returns the pod's spans.
    pub(crate) fn take(&self, uid: &str) -> Vec<Span> {
        self.lock().remove(uid).unwrap_or_default().into_values().collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, HashMap<Slot, Span>>> {
        // Never held while anything can panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The startup latency of a pod that started at `now`. Creation timestamps have a precision of one second, so it may be
/// up to a second too high. `None` without a creation timestamp.
pub(crate) fn took(pod: &PodState, mut without: Vec<Span>, now: Timestamp) -> Option<Duration> {
    let made = pod.pod.metadata.creation_timestamp.as_ref()?.0;
    without.extend(pod.containers.iter().filter_map(|own| match &own.phase {
        Phase::Terminated(end) if own.role == Role::Init => Some((end.started_at?, end.finished_at)),
        _ => None,
    }));
    Some(outside(made, now, without))
}

/// The time between `from` and `to` that no span covers.
fn outside(from: Timestamp, to: Timestamp, mut spans: Vec<Span>) -> Duration {
    spans.sort_unstable();
    let (mut outside, mut at) = (SignedDuration::ZERO, from);
    for (begin, end) in spans.into_iter().chain([(to, to)]) {
        outside += begin.min(to).duration_since(at).max(SignedDuration::ZERO);
        at = at.max(end);
    }
    outside.try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happens_at_once_is_left_out_once() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        for (spans, want) in [
            (vec![], 10),
            (vec![(12, 14)], 8),
            // Nested, overlapping and disjoint.
            (vec![(12, 18), (13, 14)], 4),
            (vec![(15, 17), (12, 16)], 5),
            (vec![(17, 18), (12, 13)], 8),
            // Clocks may differ.
            (vec![(5, 12), (19, 30)], 7),
            (vec![(0, 30)], 0),
            (vec![(25, 30)], 10),
        ] {
            let given = spans.iter().map(|(begin, end)| (at(*begin), at(*end))).collect();
            assert_eq!(outside(at(10), at(20), given), Duration::from_secs(want), "{spans:?}");
        }
        assert_eq!(outside(at(20), at(10), vec![]), Duration::ZERO);
    }
}
