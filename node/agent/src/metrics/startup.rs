//! Pod startup latency as the Kubernetes SLO defines it: from creation until all containers run, excluding image
//! pulls and init containers.
//! <https://github.com/kubernetes/community/blob/master/sig-scalability/slos/pod_startup_latency.md>

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use isopod_node_pod::state::{Phase, PodState, Role, Slot};
use jiff::{SignedDuration, Timestamp};

/// From when to when.
type Span = (Timestamp, Timestamp);

/// When images were pulled for pods that have yet to start. A clone shares them.
#[derive(Clone, Default)]
pub(crate) struct Pulls(Arc<Mutex<HashMap<String, HashMap<Slot, Span>>>>);

impl Pulls {
    /// A container's image is pulled from now on. If that failed before, it goes on.
    pub(crate) fn begin(&self, uid: &str, slot: Slot, now: Timestamp) {
        self.lock().entry(uid.to_owned()).or_default().entry(slot).or_insert((now, now));
    }

    /// The container has its image, which may have been there all the time.
    pub(crate) fn end(&self, uid: &str, slot: Slot, now: Timestamp) {
        if let Some((_, end)) = self.lock().get_mut(uid).and_then(|pod| pod.get_mut(&slot)) {
            *end = now;
        }
    }

    /// Forgets the pod's.
    pub(crate) fn take(&self, uid: &str) -> Vec<Span> {
        self.lock().remove(uid).unwrap_or_default().into_values().collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, HashMap<Slot, Span>>> {
        // Never held while anything can panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How long the pod took to start, which it did `now`. A pod is made at a whole second, so that it may be one too much.
/// `None` if nobody says when it was made.
pub(crate) fn took(pod: &PodState, mut without: Vec<Span>, now: Timestamp) -> Option<Duration> {
    let made = pod.pod.metadata.creation_timestamp.as_ref()?.0;
    without.extend(pod.containers.iter().filter_map(|own| match &own.phase {
        Phase::Terminated(end) if own.role == Role::Init => Some((end.started_at?, end.finished_at)),
        _ => None,
    }));
    Some(outside(made, now, without))
}

/// The part of the time between two moments that lies in none of the spans.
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
            // Within each other, overlapping, and one after the other.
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
