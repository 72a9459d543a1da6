//! Handles the requests that arrive through the agent's handle: listing pods and evicting one.

use std::time::Duration;

use isopod_node_pod::state::Phase;
use isopod_spec::stats::PodReference;

use super::Agent;
use super::admission::AdmissionState;
use super::entry::Uid;
use crate::handle::{AgentRequest, PodSummary};

/// Grace period of a pod that is evicted under node pressure, as in the kubelet.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

impl Agent {
    pub(super) fn answer(&mut self, request: AgentRequest) {
        let answer = match request {
            AgentRequest::Pods(answer) => answer,
            AgentRequest::Evict { uid, signal, message, freed } => {
                let uid = Uid::from(uid);
                if let Some(entry) = self.pods.outline(&uid).filter(|entry| !entry.cleaned) {
                    entry.freed = Some(freed);
                }
                return self.evict(&uid, signal, message, Some(EVICTION_GRACE));
            }
        };
        let local = &self.starter.local;
        let carried = |address| local.traffic_of(address).map(|traffic| traffic.carried());
        let pods = self.pods.outlines().map(|entry| PodSummary {
            pod: PodReference {
                name: entry.name.name.clone(),
                namespace: entry.name.namespace.clone(),
                uid: entry.name.uid.clone(),
            },
            seen_at: entry.state.seen_at,
            running: entry.watched.iter().flatten().cloned().collect(),
            carried: entry.state.address.and_then(carried).unwrap_or_default(),
            exited: entry
                .state
                .containers
                .iter()
                .filter(|own| matches!(own.phase, Phase::Terminated(_)))
                .count(),
            priority: entry.priority,
            requested: match &entry.admission_state {
                AdmissionState::Takes(requested) => Some(requested.clone()),
                AdmissionState::Waits | AdmissionState::Out => None,
            },
        });
        // The caller may have dropped the receiver.
        let _ = answer.send(pods.collect());
    }
}
