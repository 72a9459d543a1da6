//! After a restart with a hand-over, holds back the status of pods that were ready until they run again.
//!
//! WebAssembly containers end with the process. Reporting that would remove them from their Services, and the connections
//! that waited during the restart would find no endpoint.

use std::collections::HashMap;
use std::time::Duration;

use isopod_node_pod::state::{Phase, Role};
use jiff::Timestamp;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Agent;
use super::entry::Uid;

/// The longest wait for all pods together. It covers a recompilation by a new release.
pub const RESUME_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a pod that runs again may take to pass its probes. All traffic of the node waits for it meanwhile.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracks the pods that have not resumed yet.
pub(super) struct Resume {
    /// The deadline for each pod. `None` until the first list is complete.
    waiting: Option<HashMap<Uid, Timestamp>>,
    _done: DropGuard,
}

impl Agent {
    /// If `is_resuming`, the first statuses are held back. `done` is cancelled when that is over.
    pub fn with_resume(self, is_resuming: bool, done: CancellationToken) -> Self {
        let resume = Resume { waiting: None, _done: done.drop_guard() };
        Self { resume: is_resuming.then_some(resume), ..self }
    }

    /// Records the pods to wait for, after the first list and before any pod is reconciled.
    pub(super) fn begin_resume(&mut self, now: Timestamp) {
        let Some(Resume { waiting: waiting @ None, .. }) = &mut self.resume else { return };
        let ready = self.pods.iter_mut().filter(|(_, entry)| {
            let mut conditions = entry.written.conditions.iter().flatten();
            conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
        });
        *waiting = Some(ready.map(|(uid, _)| (uid.clone(), now + RESUME_TIMEOUT)).collect());
    }

    /// Whether the pod's status is still held back.
    pub(super) fn is_resuming(&mut self, uid: &Uid, now: Timestamp) -> bool {
        let Some(waiting) = self.resume.as_mut().and_then(|resume| resume.waiting.as_mut()) else {
            return false;
        };
        let (Some(until), Some(entry)) = (waiting.get_mut(uid), self.pods.get_mut(uid)) else { return false };
        let serving =
            || entry.state.containers.iter().filter(|it| matches!(it.role, Role::Main | Role::Sidecar));
        let is_up = serving().all(|container| container.is_up());
        if is_up {
            *until = (*until).min(now + PROBE_TIMEOUT);
        }
        let is_back = is_up && serving().all(|container| container.started && container.ready);
        let cannot_return = serving().any(|container| match &container.phase {
            Phase::Waiting { blocked } => blocked.is_some(),
            Phase::Terminated(end) => !entry.state.restarts(container.role, end.exit_code),
            _ => false,
        });
        let until = *until;
        if is_back || cannot_return || entry.state.is_ending() || now >= until {
            waiting.remove(uid);
            return false;
        }
        self.wake(uid, until);
        true
    }

    /// Ends the wait if no pod is left to wait for.
    pub(super) fn end_resume(&mut self) {
        self.resume.take_if(|resume| resume.waiting.as_ref().is_some_and(HashMap::is_empty));
    }
}
