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

/// Retry delay for a failed Docker removal.
const RETRY: Duration = Duration::from_secs(3);

/// The Docker resources of a pod to remove.
pub(super) enum Removal {
    /// A terminated pod: its network.
    Ended(Arc<Pod>),
    /// An evicted pod: its containers too, because their writable layers use disk space. The node retains their logs.
    Evicted(Arc<Pod>, Uid),
    /// A deleted pod: everything.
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
    /// Whether the pod was evicted, by this run of the agent or an earlier one.
    fn is_evicted(&self) -> bool {
        self.state.failure.as_ref().is_some_and(|failure| failure.cause == Cause::Evicted)
            || self.written.reason.as_deref() == Some(Cause::Evicted.as_str())
    }

    /// Whether the pod's volumes can be removed. An eviction does not wait for the API, unless the run markers in the
    /// volumes are the only record that a container with `restartPolicy: Never` has run.
    fn is_done_with(&self) -> bool {
        let is_recorded = self.state.restart_policy() != RestartPolicy::Never
            || self.written.phase.as_deref() == Some("Running");
        !self.state.is_busy() && (self.has_final_phase() || (self.is_evicted() && is_recorded))
    }
}

impl Agent {
    /// Removes the volumes and network of a terminated pod. Its object and logs may remain for a long time.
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

    /// Drops a deleted pod and removes all its resources.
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
        let (turns, removal) = (self.cleanups.clone(), Removal::Gone(uid.clone()));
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

    /// Runs a cleanup task; `work` returns the Docker removal if that failed.
    fn clear(&mut self, work: impl Future<Output = Option<Removal>> + Send + 'static) {
        self.pending_cleanups += 1;
        self.tasks.spawn(async move { Outcome::Cleared(work.await) });
    }

    /// Retries the failed removal `left`. Retries do not count as pending cleanup, so shutdown does not wait for
    /// Docker.
    pub(super) fn cleared(&mut self, left: Option<Removal>) {
        self.pending_cleanups -= 1;
        let Some(removal) = left else { return };
        let starter = self.starter.clone();
        self.tasks.spawn(async move {
            loop {
                tokio::time::sleep(RETRY).await;
                match removal.run(&starter).await {
                    Ok(()) => return Outcome::RemovalRetried,
                    Err(error) => tracing::debug!(%error, "failed to remove containers of pod; retrying"),
                }
            }
        });
    }
}
