//! Decides from probes, heartbeats and pod statuses whether one node is unresponsive.

use std::collections::HashMap;
use std::time::Duration;

use isopod_reconcile::cache::ObjectKey;
use tokio::time::Instant;

/// The pause between probes of a node that is suspected, or that has left a pod unacknowledged for this long.
const URGENT: Duration = Duration::from_millis(200);
/// How long a node whose probes fail has to acknowledge a pod.
const ACKNOWLEDGE: Duration = Duration::from_secs(2);
/// A working node is never silent for this long: it renews its Lease every 10 s, and holds a first pod status back for at
/// most 10 s.
const SILENCE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    /// Ends with a response to a probe, or a write by the node.
    NoResponse,
    /// Ends only with a write by the node: it may respond to probes while it cannot reach the API.
    NoAcknowledgement,
}

#[derive(Debug)]
pub(super) struct Health {
    pub(super) suspicion: Option<Suspicion>,
    pub(super) is_probing: bool,
    /// Its woken pods that have no status yet, and since when.
    pub(super) waiting: HashMap<ObjectKey, Instant>,
    probed_at: Option<Instant>,
    is_failing: bool,
    heard_at: Instant,
    acknowledged_at: Instant,
}

impl Health {
    pub(super) fn new(now: Instant) -> Health {
        Health {
            suspicion: None,
            is_probing: false,
            waiting: HashMap::new(),
            probed_at: None,
            is_failing: false,
            heard_at: now,
            acknowledged_at: now,
        }
    }

    /// Records a write by the node to the API.
    pub(super) fn heard(&mut self, now: Instant) {
        (self.suspicion, self.heard_at) = (None, now);
    }

    /// Records that the node has written a pod's first status.
    pub(super) fn acknowledged(&mut self, now: Instant) {
        self.heard(now);
        self.acknowledged_at = now;
    }

    pub(super) fn probed(&mut self, has_responded: bool, now: Instant) {
        // A node that keeps writing while probes fail works through another member.
        let is_news = !self.is_failing || now >= self.heard_at + SILENCE;
        if has_responded {
            self.suspicion.take_if(|suspicion| *suspicion == Suspicion::NoResponse);
        } else if is_news {
            self.suspicion.get_or_insert(Suspicion::NoResponse);
        }
        (self.is_failing, self.is_probing, self.probed_at) = (!has_responded, false, Some(now));
    }

    /// How long its oldest waiting pod has seen no acknowledgement of any pod.
    fn waited(&self, now: Instant) -> Duration {
        self.waiting.values().min().map_or(Duration::ZERO, |since| now - self.acknowledged_at.max(*since))
    }

    pub(super) fn check_pods(&mut self, now: Instant) {
        if self.waited(now) >= if self.is_failing { ACKNOWLEDGE } else { SILENCE } {
            self.suspicion.get_or_insert(Suspicion::NoAcknowledgement);
        }
    }

    /// Whether a probe is due. `period` applies unless a probe is urgent; with `None`, only urgent probes are due.
    pub(super) fn wants_probe(&self, period: Option<Duration>, now: Instant) -> bool {
        let is_urgent = self.suspicion == Some(Suspicion::NoResponse) || self.waited(now) >= URGENT;
        let pause = if is_urgent { Some(URGENT) } else { period };
        !self.is_probing && pause.is_some_and(|pause| self.probed_at.is_none_or(|at| now >= at + pause))
    }
}

#[cfg(test)]
mod tests {
    use super::Suspicion::{NoAcknowledgement, NoResponse};
    use super::*;

    #[test]
    fn suspicion_follows_probes_heartbeats_and_acknowledgements() {
        for (events, expected) in [
            ("fail@1", Some(NoResponse)),
            ("fail@1 respond@2", None),
            ("fail@1 renew@2 fail@4", None),
            ("fail@1 renew@2 fail@17", Some(NoResponse)),
            ("fail@1 renew@2 bind@3 fail@4", None),
            ("fail@1 renew@2 bind@3 fail@5", Some(NoAcknowledgement)),
            ("bind@1 respond@15", None),
            ("bind@1 renew@10 respond@16 respond@17", Some(NoAcknowledgement)),
            ("bind@1 acknowledge@10 respond@17", None),
        ] {
            let start = Instant::now();
            let mut health = Health::new(start);
            for (event, second) in events.split(' ').filter_map(|event| event.split_once('@')) {
                let now = start + Duration::from_secs(second.parse().unwrap());
                match event {
                    "renew" => health.heard(now),
                    "acknowledge" => health.acknowledged(now),
                    "bind" => _ = health.waiting.insert(ObjectKey::new("default", "p"), now),
                    probe => health.probed(probe == "respond", now),
                }
                health.check_pods(now);
            }
            assert_eq!(health.suspicion, expected, "{events}");
        }
    }

    #[test]
    fn a_waiting_pod_brings_the_next_probe_forward() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut health = Health::new(start);
        health.probed(true, start);
        assert!(!health.wants_probe(Some(2 * second), start + second));
        assert!(health.wants_probe(Some(2 * second), start + 2 * second));
        health.waiting.insert(ObjectKey::new("default", "p"), start);
        assert!(health.wants_probe(None, start + second));
    }
}
