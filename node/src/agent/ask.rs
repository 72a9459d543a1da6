//! What others may ask the loop: which pods there are and what of them runs, and that one of them ends.

use std::sync::Arc;
use std::time::Duration;

use isopod_spec::scheduling::resources::Resources;
use isopod_spec::stats::PodReference;
use jiff::Timestamp;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Agent;
use super::admission::Standing;
use super::entry::Uid;
use super::pod::Phase;
use crate::traffic::Carried;
use crate::usage::Watched;

/// Questions that wait for the loop; who asks more waits in turn.
const QUESTIONS: usize = 8;

/// A pod as the agent knows it at the moment, as far as that can be told without looking at the pod itself: most of
/// them idle, and are packed.
pub(crate) struct Known {
    pub(crate) pod: PodReference,
    /// When the agent saw it first.
    pub(crate) seen_at: Timestamp,
    pub(crate) running: Vec<Arc<Watched>>,
    /// What it has received and sent.
    pub(crate) carried: Carried,
    /// Containers that have ended.
    pub(crate) exited: usize,
    pub(crate) priority: i32,
    /// What it asked for, from when the node took it until it begins to end.
    pub(crate) requested: Option<Resources>,
}

/// What the loop is asked.
pub(crate) enum Question {
    /// All pods.
    Pods(oneshot::Sender<Vec<Known>>),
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

/// How long a pod has to stop for which the node has no room, as with the kubelet.
const EVICTION_GRACE: Duration = Duration::from_secs(1);

/// Asks the loop.
#[derive(Clone)]
pub struct Ask(mpsc::Sender<Question>);

/// The loop's end of it.
pub struct Asked(pub(crate) mpsc::Receiver<Question>);

/// Both ends.
pub fn questions() -> (Ask, Asked) {
    let (sender, receiver) = mpsc::channel(QUESTIONS);
    (Ask(sender), Asked(receiver))
}

impl Ask {
    /// All pods; `None` if the loop has ended.
    pub(crate) async fn pods(&self) -> Option<Vec<Known>> {
        let (answer, answered) = oneshot::channel();
        self.0.send(Question::Pods(answer)).await.ok()?;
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
        let _ = self.0.send(Question::Evict { uid, signal, message, freed }).await;
        token
    }
}

impl Agent {
    pub(super) fn answer(&mut self, question: Question) {
        let answer = match question {
            Question::Pods(answer) => answer,
            Question::Evict { uid, signal, message, freed } => {
                let uid = Uid::from(uid);
                if let Some(entry) = self.pods.outline(&uid).filter(|entry| !entry.cleaned) {
                    entry.freed = Some(freed);
                }
                return self.evict(&uid, signal, message, Some(EVICTION_GRACE));
            }
        };
        let local = &self.starter.local;
        let carried = |address| local.traffic_of(address).map(|traffic| traffic.carried());
        let pods = self.pods.outlines().map(|entry| Known {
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
            requested: match &entry.standing {
                Standing::Takes(requested) => Some(requested.clone()),
                Standing::Waits | Standing::Out => None,
            },
        });
        // Whoever asked may have gone.
        let _ = answer.send(pods.collect());
    }
}
