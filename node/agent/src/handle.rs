//! The handle through which other tasks list the agent's pods or request an eviction.

use std::sync::Arc;

use isopod_node_net::traffic::TrafficTotals;
use isopod_spec::scheduling::resources::Resources;
use isopod_spec::stats::PodReference;
use jiff::Timestamp;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::sample::TrackedContainer;

/// Capacity of the request channel; senders wait when it is full.
const REQUEST_CAPACITY: usize = 8;

/// The agent's current view of a pod, limited to data that is available without unpacking it.
pub struct PodSummary {
    /// The pod's name and UID.
    pub pod: PodReference,
    /// When the agent first saw the pod.
    pub seen_at: Timestamp,
    /// Its running containers.
    pub running: Vec<Arc<TrackedContainer>>,
    /// The pod's network traffic.
    pub carried: TrafficTotals,
    /// The number of terminated containers.
    pub exited: usize,
    /// Its scheduling priority.
    pub priority: i32,
    /// The pod's resource requests, from admission until it starts terminating.
    pub requested: Option<Resources>,
}

/// A request to the agent's loop.
pub enum AgentRequest {
    /// Lists all pods.
    Pods(oneshot::Sender<Vec<PodSummary>>),
    /// Evicts a pod because of node pressure.
    Evict {
        /// The pod's UID.
        uid: String,
        /// The kubelet's name of the eviction signal.
        signal: &'static str,
        /// The message for the pod's status.
        message: String,
        /// Dropped once the pod's resources are released.
        freed: DropGuard,
    },
}

/// Sends requests to the agent's loop.
#[derive(Clone)]
pub struct AgentHandle(mpsc::Sender<AgentRequest>);

/// The receiving end of an [`AgentHandle`].
pub struct AgentInbox(pub mpsc::Receiver<AgentRequest>);

/// Creates a handle and its inbox.
pub fn channel() -> (AgentHandle, AgentInbox) {
    let (sender, receiver) = mpsc::channel(REQUEST_CAPACITY);
    (AgentHandle(sender), AgentInbox(receiver))
}

impl AgentHandle {
    /// Lists all pods; `None` if the loop has exited.
    pub async fn pods(&self) -> Option<Vec<PodSummary>> {
        let (answer, answered) = oneshot::channel();
        self.0.send(AgentRequest::Pods(answer)).await.ok()?;
        answered.await.ok()
    }

    /// Evicts a pod. The token is cancelled once the pod's resources are released.
    pub(crate) async fn evict(
        &self,
        uid: String,
        signal: &'static str,
        message: String,
    ) -> CancellationToken {
        let token = CancellationToken::new();
        let freed = token.clone().drop_guard();
        // If the loop has exited, the pod is stopping anyway.
        let _ = self.0.send(AgentRequest::Evict { uid, signal, message, freed }).await;
        token
    }
}
