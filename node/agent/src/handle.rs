//! The handle through which other tasks list the agent's pods or request an eviction.

use std::sync::Arc;

use isopod_node_net::traffic::TrafficTotals;
use isopod_spec::scheduling::resources::Resources;
use isopod_spec::stats::PodReference;
use jiff::Timestamp;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::sample::TrackedContainer;

/// Questions that wait for the loop; who asks more waits in turn.
const QUESTIONS: usize = 8;

/// A pod as the agent knows it at the moment, as far as that can be told without looking at the pod itself: most of
/// them idle, and are packed.
pub struct PodSummary {
    /// Its name and uid.
    pub pod: PodReference,
    /// When the agent saw it first.
    pub seen_at: Timestamp,
    /// Its running containers.
    pub running: Vec<Arc<TrackedContainer>>,
    /// What it has received and sent.
    pub carried: TrafficTotals,
    /// Containers that have ended.
    pub exited: usize,
    /// Its scheduling priority.
    pub priority: i32,
    /// What it asked for, from when the node took it until it begins to end.
    pub requested: Option<Resources>,
}

/// What the loop is asked.
pub enum AgentRequest {
    /// All pods.
    Pods(oneshot::Sender<Vec<PodSummary>>),
    /// To end a pod, for the node is short of something.
    Evict {
        /// Its uid.
        uid: String,
        /// What the node is short of, in the kubelet's word.
        signal: &'static str,
        /// Why.
        message: String,
        /// To be dropped once the pod has given back what it took.
        freed: DropGuard,
    },
}

/// Asks the loop.
#[derive(Clone)]
pub struct AgentHandle(mpsc::Sender<AgentRequest>);

/// The loop's end of it.
pub struct AgentInbox(pub mpsc::Receiver<AgentRequest>);

/// Both ends.
pub fn channel() -> (AgentHandle, AgentInbox) {
    let (sender, receiver) = mpsc::channel(QUESTIONS);
    (AgentHandle(sender), AgentInbox(receiver))
}

impl AgentHandle {
    /// All pods; `None` if the loop has ended.
    pub async fn pods(&self) -> Option<Vec<PodSummary>> {
        let (answer, answered) = oneshot::channel();
        self.0.send(AgentRequest::Pods(answer)).await.ok()?;
        answered.await.ok()
    }

    /// Ends a pod. The token is cancelled once the pod has given back what it took.
    pub(crate) async fn evict(
        &self,
        uid: String,
        signal: &'static str,
        message: String,
    ) -> CancellationToken {
        let token = CancellationToken::new();
        let freed = token.clone().drop_guard();
        // If the loop has ended, so will the pod.
        let _ = self.0.send(AgentRequest::Evict { uid, signal, message, freed }).await;
        token
    }
}
