//! Removes a pod's volumes and network when it has terminated, and everything else when its object is deleted. Failed
//! removals in the Docker daemon are retried.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use isopod_docker::DockerError;
use isopod_node_pod::identity::pod_ref;
use isopod_node_pod::state::{Cause, RestartPolicy};
use k8s_openapi::api::core::v1::Pod;

use super::entry::{Entry, Uid};
use super::{Agent, Outcome};
use crate::start::Starter;

/// A removal that the daemon did not do is asked for again after this.
const RETRY: Duration = Duration::from_secs(3);

/// What is to go from the Docker daemon.
pub(super) enum Removal {
    /// Of a pod that has ended: its network.
    Ended(Arc<Pod>),
    /// Of one that was evicted: its containers too, for what they wrote takes room. The node has their logs.
    Evicted(Arc<Pod>, Uid),
    /// Of one whose object is gone: all.
    Gone(Uid),
}

impl Removal {
    async fn run(&self, starter: &Starter) -> Result<(), DockerError> {
        let Some(docker) = &starter.docker else { return Ok(()) };
        match self {
            Self::Ended(pod) => docker.end_sandbox(pod).await,
            Self::Evicted(pod, uid) => {
                docker.end_sandbox(pod).await?;
                docker.remove_pod(uid).await
            }
            Self::Gone(uid) => docker.remove_pod(uid).await,
        }
    }
}

impl Entry {
    /// By this life of the agent, or an earlier one.
    fn is_evicted(&self) -> bool {
        self.state.failure.as_ref().is_some_and(|failure| failure.cause == Cause::Evicted)
            || self.written.reason.as_deref() == Some(Cause::Evicted.as_str())
    }

    /// Whether it needs its volumes no more. A node that is short cannot wait for the API, unless only what would be
    /// removed tells the next life of the agent that a container has had its one run.
    fn is_done_with(&self) -> bool {
        let is_told = self.state.restart_policy() != RestartPolicy::Never
            || self.written.phase.as_deref() == Some("Running");
        !self.state.is_busy() && (self.has_final_phase() || (self.is_evicted() && is_told))
    }
}

impl Agent {
    /// Removes the volumes and the network of a pod that has ended: its object may stay for long, with its logs.
    pub(super) fn clean(&mut self, uid: &Uid) {
        let Some(entry) = self.pods.get_mut(uid) else { return };
        if !entry.is_done_with() || std::mem::replace(&mut entry.cleaned, true) {
            return;
        }
        self.starter.sources.forget(uid);
        let (starter, pod, uid) = (self.starter.clone(), entry.state.pod.clone(), uid.clone());
        let removal =
            if entry.is_evicted() { Removal::Evicted(pod, uid.clone()) } else { Removal::Ended(pod) };
        let freed = entry.freed.take();
        self.clear(async move {
            let removed = removal.run(&starter).await;
            if let Err(error) = &removed {
                tracing::warn!(%error, "failed to remove containers of terminated pod; retrying");
            }
            let cleaned = move || {
                starter.images.release(&uid);
                starter.volumes.remove_pod(&uid)
            };
            let cleaned = tokio::task::spawn_blocking(cleaned).await;
            if let Err(error) = cleaned.map_err(io::Error::other).flatten() {
                tracing::warn!(%error, "failed to remove volumes of terminated pod");
            }
            drop(freed);
            removed.is_err().then_some(removal)
        });
    }

    /// Lets go of a pod whose object is gone, and removes all that it had.
    pub(super) fn forget(&mut self, uid: &Uid) {
        let Some(mut entry) = self.pods.remove(uid) else { return };
        self.timers.shift(uid, entry.wake_at, None);
        if let Some(address) = entry.state.address {
            self.addresses.release(address);
            self.starter.local.release(address);
            self.starter.policy.remove_pod(address);
        }
        self.starter.work.forget(&entry.state.pod);
        self.starter.sources.forget(uid);
        let (starter, pod) = (self.starter.clone(), pod_ref(&entry.state.pod));
        let (turns, removal) = (self.cleanings.clone(), Removal::Gone(uid.clone()));
        let freed = entry.freed.take();
        self.clear(async move {
            let _turn = turns.acquire().await.expect("the semaphore is never closed");
            let removed = removal.run(&starter).await;
            if let Err(error) = &removed {
                tracing::warn!(pod = pod.name, namespace = pod.namespace, %error, "failed to remove containers of deleted pod; retrying");
            }
            let of = pod.clone();
            let cleaned = move || {
                starter.images.release(&of.uid);
                starter.logs.remove_pod(&of).and_then(|()| starter.volumes.remove_pod(&of.uid))
            };
            let cleaned = tokio::task::spawn_blocking(cleaned).await.map_err(io::Error::other).flatten();
            if let Err(error) = cleaned {
                tracing::warn!(pod = pod.name, namespace = pod.namespace, %error, "failed to remove files of deleted pod");
            }
            drop(freed);
            removed.is_err().then_some(removal)
        });
    }

    /// Tidies by `work`, which returns what the daemon did not do.
    fn clear(&mut self, work: impl Future<Output = Option<Removal>> + Send + 'static) {
        self.tidying += 1;
        self.tasks.spawn(async move { Outcome::Cleared(work.await) });
    }

    /// Goes on with what is `left`. That counts as tidying no more: a node that ends does not wait for the daemon.
    pub(super) fn cleared(&mut self, left: Option<Removal>) {
        self.tidying -= 1;
        let Some(removal) = left else { return };
        let starter = self.starter.clone();
        self.tasks.spawn(async move {
            loop {
                tokio::time::sleep(RETRY).await;
                match removal.run(&starter).await {
                    Ok(()) => return Outcome::CaughtUp,
                    Err(error) => tracing::debug!(%error, "failed to remove containers of pod; retrying"),
                }
            }
        });
    }
}
