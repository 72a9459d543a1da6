//! The state of one container, from its first start attempt to its termination.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, PodStatus};

use crate::backoff::Backoff;

/// One container of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct ContainerState {
    /// Its name.
    pub name: String,
    /// Its role in the pod's lifecycle.
    pub role: Role,
    /// Its current phase.
    pub phase: Phase,
    /// The restart count.
    pub restarts: u32,
    /// Its previous termination, for `lastState`.
    pub last: Option<Termination>,
    /// The ID that `image:` resolved to; empty until then.
    pub image_id: String,
    /// The startup probe passed, or there is none.
    pub started: bool,
    /// The readiness probe passes, or there is none.
    pub ready: bool,
    /// Why a failed probe requires a restart, if one does.
    pub unhealthy: Option<String>,
    /// The grace period for that restart, if the probe sets its own.
    pub unhealthy_grace: Option<Duration>,
    /// Its `preStop` hook was started before its turn to stop.
    pub prepared: bool,
    /// It is running or starting with an image that has since been replaced in the pod's spec.
    pub outdated: bool,
    /// The container that was running when the agent last stopped, if its runtime outlives the agent. It must be
    /// reattached.
    pub resumes: Option<Running>,
    /// Its state is from an earlier agent process or an earlier sandbox, and no start has been attempted since.
    pub recalled: bool,
    /// The back-off between an exit and the next start.
    pub crashes: Backoff,
    /// The back-off between failed image pulls.
    pub pulls: Backoff,
}

/// A container's role in the lifecycle of its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Runs once, to completion, before the containers after it.
    Init,
    /// Runs from its turn among the init containers until the main containers have ended.
    Sidecar,
    /// Runs with the other main containers, after initialization.
    Main,
    /// Runs once, when it is added to the pod.
    Ephemeral,
}

/// The current phase of a container.
#[derive(Clone, Debug, PartialEq)]
pub enum Phase {
    /// It has not run in this agent process; `blocked` holds what prevents its start, if anything.
    Waiting {
        /// The failure of the last start attempt.
        blocked: Option<Blocked>,
    },
    /// It is being started: image, environment, volumes, then the runtime.
    Starting {
        /// When the attempt began.
        since: Timestamp,
    },
    /// It is running.
    Running(Running),
    /// It is running, and a stop has been requested.
    Stopping {
        /// The running container.
        running: Running,
        /// When the stop was first requested.
        since: Timestamp,
        /// When it is killed.
        deadline: Timestamp,
    },
    /// It has terminated.
    Terminated(Termination),
}

/// Why a container could not be started, and when to try again.
#[derive(Clone, Debug, PartialEq)]
pub struct Blocked {
    /// The reason for `state.waiting`.
    pub reason: WaitingReason,
    /// Its message.
    pub message: String,
    /// When the attempt failed.
    pub since: Timestamp,
    /// The earliest time of the next attempt.
    pub retry_at: Timestamp,
}

/// The reasons of `state.waiting` that a failed start leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingReason {
    /// The image could not be fetched.
    ErrImagePull,
    /// The image's registry is unreachable.
    RegistryUnavailable,
    /// `imagePullPolicy: Never` and the image is not on the node.
    ErrImageNeverPull,
    /// The Docker daemon does not respond, so it is unknown whether the image is on the node.
    ImageInspectError,
    /// `image:` is not a reference.
    InvalidImageName,
    /// Something that the container's configuration refers to is missing.
    CreateContainerConfigError,
    /// The fetched image cannot run on this node.
    CreateContainerError,
    /// The runtime could not start it now.
    RunContainerError,
    /// It was created but cannot start, because its program is missing. Reported as `RunContainerError` until the next
    /// attempt, if the restart policy allows one.
    CannotRun,
    /// Its `postStart` hook failed, so it was stopped.
    PostStartHookError,
    /// A volume could not be prepared. As upstream, the container counts as still being created.
    ContainerCreating,
}

impl WaitingReason {
    /// Whether the image pull failed and will be retried after a delay.
    pub fn is_failed_pull(self) -> bool {
        matches!(self, Self::ErrImagePull | Self::RegistryUnavailable)
    }

    /// Whether the container was created, so that the attempt counts as a crashed run.
    pub fn is_failed_run(self) -> bool {
        matches!(self, Self::CannotRun | Self::PostStartHookError)
    }

    /// The reason as it appears in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ErrImagePull => "ErrImagePull",
            Self::RegistryUnavailable => "RegistryUnavailable",
            Self::ErrImageNeverPull => "ErrImageNeverPull",
            Self::ImageInspectError => "ImageInspectError",
            Self::InvalidImageName => "InvalidImageName",
            Self::CreateContainerConfigError => "CreateContainerConfigError",
            Self::CreateContainerError => "CreateContainerError",
            Self::RunContainerError | Self::CannotRun => "RunContainerError",
            Self::PostStartHookError => "PostStartHookError",
            Self::ContainerCreating => "ContainerCreating",
        }
    }
}

/// A running container.
#[derive(Clone, Debug, PartialEq)]
pub struct Running {
    /// The container ID, such as `wasmtime://…`.
    pub id: String,
    /// When it started.
    pub started_at: Timestamp,
}

/// How a container ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Termination {
    /// The container ID.
    pub id: String,
    /// 0 is success.
    pub exit_code: i32,
    /// `Completed`, `Error`, `OOMKilled`, …
    pub reason: String,
    /// The termination message.
    pub message: String,
    /// When it was started.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Timestamp,
}

impl ContainerState {
    /// Restores a container's state from the API's status, for a pod that is seen for the first time.
    pub(super) fn recall(name: &str, role: Role, status: &PodStatus, now: Timestamp) -> Self {
        let known = match role {
            Role::Main => &status.container_statuses,
            Role::Init | Role::Sidecar => &status.init_container_statuses,
            Role::Ephemeral => &status.ephemeral_container_statuses,
        };
        let known = known.iter().flatten().find(|known| known.name == name);
        let mut state = Self {
            name: name.to_owned(),
            role,
            phase: Phase::Waiting { blocked: None },
            restarts: 0,
            last: None,
            image_id: String::new(),
            started: false,
            ready: false,
            unhealthy: None,
            unhealthy_grace: None,
            prepared: false,
            outdated: false,
            resumes: None,
            recalled: known.is_some(),
            crashes: Backoff::default(),
            pulls: Backoff::default(),
        };
        if let Some(known) = known {
            state.restore(known, now);
        }
        state
    }

    fn restore(&mut self, known: &ContainerStatus, now: Timestamp) {
        self.restarts = u32::try_from(known.restart_count).unwrap_or(0);
        self.image_id.clone_from(&known.image_id);
        let ended = |terminated: &ContainerStateTerminated| Termination::recall(terminated, now);
        self.last = known.last_state.as_ref().and_then(|last| last.terminated.as_ref()).map(ended);
        let Some(state) = &known.state else { return };
        if let Some(terminated) = &state.terminated {
            self.phase = Phase::Terminated(ended(terminated));
        } else if let Some(running) = &state.running {
            let id = known.container_id.clone().unwrap_or_default();
            let started_at = running.started_at.as_ref().map(|time| time.0);
            if id.starts_with("docker://") {
                // Docker containers keep running without the agent.
                self.resumes = Some(Running { id, started_at: started_at.unwrap_or(now) });
                (self.started, self.ready) = (known.started == Some(true), known.ready);
                return;
            }
            self.phase = Phase::Terminated(Termination::lost(id, started_at, now));
        } else if let Some(last) = self.last.take_if(|last| self.role != Role::Init || last.exit_code != 0) {
            // It was waiting for a restart. An init container that was waiting after a success still has to run again.
            self.phase = Phase::Terminated(last);
        }
    }

    /// Whether it may be running, but has not been reattached yet.
    pub fn is_to_be_found(&self) -> bool {
        self.resumes.is_some() && matches!(self.phase, Phase::Waiting { .. })
    }

    /// The running container, as far as is known. One that awaits reattachment counts as running until that fails.
    pub fn runs_as(&self) -> Option<&Running> {
        match &self.phase {
            Phase::Running(running) | Phase::Stopping { running, .. } => Some(running),
            Phase::Waiting { blocked: None } | Phase::Starting { .. } => self.resumes.as_ref(),
            Phase::Waiting { .. } | Phase::Terminated(_) => None,
        }
    }

    /// Whether it is starting, running or stopping, so that its pod cannot end yet.
    pub fn occupies(&self) -> bool {
        self.is_up() || matches!(self.phase, Phase::Starting { .. })
    }

    /// Whether it is running or stopping, and so holds resources of the runtime.
    pub fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Running(_) | Phase::Stopping { .. })
    }
}

impl Termination {
    /// The termination of a container that was running when the agent last stopped, so that its exit was not observed.
    pub(super) fn lost(id: String, started_at: Option<Timestamp>, now: Timestamp) -> Self {
        Self {
            id,
            exit_code: 137,
            reason: "ContainerStatusUnknown".to_owned(),
            message: "The container was terminated when the node agent last stopped".to_owned(),
            started_at,
            finished_at: now,
        }
    }

    /// The termination of a container that was created but did not start.
    pub fn cannot_run(message: String, now: Timestamp) -> Self {
        let (id, reason) = (String::new(), "ContainerCannotRun".to_owned());
        Self { id, exit_code: 128, reason, message, started_at: None, finished_at: now }
    }

    /// The termination of a container that was stopped because its `postStart` hook failed.
    pub fn after_hook(message: String, now: Timestamp) -> Self {
        Self { exit_code: 137, reason: "Error".to_owned(), ..Self::cannot_run(message, now) }
    }

    fn recall(terminated: &ContainerStateTerminated, now: Timestamp) -> Self {
        Self {
            id: terminated.container_id.clone().unwrap_or_default(),
            exit_code: terminated.exit_code,
            reason: terminated.reason.clone().unwrap_or_default(),
            message: terminated.message.clone().unwrap_or_default(),
            started_at: terminated.started_at.as_ref().map(|time| time.0),
            finished_at: terminated.finished_at.as_ref().map_or(now, |time| time.0),
        }
    }
}
