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
    /// When it runs.
    pub role: Role,
    /// What it does now.
    pub phase: Phase,
    /// How often it was started again.
    pub restarts: u32,
    /// How it ended the time before, for `lastState`.
    pub last: Option<Termination>,
    /// What `image:` was resolved to, once it was.
    pub image_id: String,
    /// The startup probe passed, or there is none.
    pub started: bool,
    /// The readiness probe passes, or there is none.
    pub ready: bool,
    /// Why it must be stopped and started again, when a probe says so.
    pub unhealthy: Option<String>,
    /// How long it has to stop then, where the probe says so itself.
    pub unhealthy_grace: Option<Duration>,
    /// It was told to run its `preStop` before its turn to stop.
    pub prepared: bool,
    /// What runs or is being started is of an image that the pod no longer names.
    pub outdated: bool,
    /// As what it ran when the agent last ended, if its runtime outlives the agent: to be found again.
    pub resumes: Option<Running>,
    /// It is known from an earlier life of the agent or an earlier sandbox, and was not tried to be started since.
    pub recalled: bool,
    /// Between an exit and the next start.
    pub crashes: Backoff,
    /// Between failures to get its image.
    pub pulls: Backoff,
}

/// When a container runs in the life of its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Once, to its end, before those after it.
    Init,
    /// From its turn among the init containers until the others have ended.
    Sidecar,
    /// With the others, once initialisation is done.
    Main,
    /// Once, from when it joined the pod.
    Ephemeral,
}

/// What a container does now.
#[derive(Clone, Debug, PartialEq)]
pub enum Phase {
    /// It has not run in this life of the agent; `blocked` says what keeps it from starting, if anything does.
    Waiting {
        /// The failure of the last try to start it.
        blocked: Option<Blocked>,
    },
    /// It is being brought up: image, environment, volumes, start.
    Starting {
        /// Since when.
        since: Timestamp,
    },
    /// It runs.
    Running(Running),
    /// It runs, and was asked to stop.
    Stopping {
        /// As what it runs.
        running: Running,
        /// When it was asked first.
        since: Timestamp,
        /// When it is ended by force.
        deadline: Timestamp,
    },
    /// It ended.
    Terminated(Termination),
}

/// Why a container could not be started, and when to try again.
#[derive(Clone, Debug, PartialEq)]
pub struct Blocked {
    /// The reason for `state.waiting`.
    pub reason: WaitingReason,
    /// Its message.
    pub message: String,
    /// When the try failed.
    pub since: Timestamp,
    /// Not before this.
    pub retry_at: Timestamp,
}

/// The reasons of `state.waiting` that a failed start leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingReason {
    /// The image could not be fetched.
    ErrImagePull,
    /// The registry of the image cannot be asked now.
    RegistryUnavailable,
    /// `imagePullPolicy: Never` and the image is not on the node.
    ErrImageNeverPull,
    /// Whether the image is on the node cannot be found out: the Docker daemon does not answer.
    ImageInspectError,
    /// `image:` is not a reference.
    InvalidImageName,
    /// Something that the container's configuration refers to is missing.
    CreateContainerConfigError,
    /// What was fetched cannot be run here.
    CreateContainerError,
    /// The runtime could not start it now.
    RunContainerError,
    /// It was made, but will not start as it is: its program is not there. Waits as `RunContainerError` for the next
    /// try, if its pod wants one.
    CannotRun,
    /// What the pod wanted done after the start failed, so that it was stopped again.
    PostStartHookError,
    /// A volume could not be made ready: like upstream, the container is still being created.
    ContainerCreating,
}

impl WaitingReason {
    /// Whether the image did not come, and is asked for again after a while.
    pub fn is_failed_pull(self) -> bool {
        matches!(self, Self::ErrImagePull | Self::RegistryUnavailable)
    }

    /// Whether the container was made, so that the try counts as a run that crashed.
    pub fn is_failed_run(self) -> bool {
        matches!(self, Self::CannotRun | Self::PostStartHookError)
    }

    /// As it stands in the API.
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

/// A container that runs.
#[derive(Clone, Debug, PartialEq)]
pub struct Running {
    /// `wasmtime://…`
    pub id: String,
    /// Since when.
    pub started_at: Timestamp,
}

/// How a container ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Termination {
    /// The id it ran under.
    pub id: String,
    /// 0 is success.
    pub exit_code: i32,
    /// `Completed`, `Error`, `OOMKilled`, …
    pub reason: String,
    /// What it left to say.
    pub message: String,
    /// When it was started.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Timestamp,
}

impl ContainerState {
    /// What the API says of it, in a pod that is seen for the first time.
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
            state.take_up(known, now);
        }
        state
    }

    fn take_up(&mut self, known: &ContainerStatus, now: Timestamp) {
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
                // Docker goes on without the agent.
                self.resumes = Some(Running { id, started_at: started_at.unwrap_or(now) });
                (self.started, self.ready) = (known.started == Some(true), known.ready);
                return;
            }
            self.phase = Phase::Terminated(Termination::lost(id, started_at, now));
        } else if let Some(last) = self.last.take_if(|last| self.role != Role::Init || last.exit_code != 0) {
            // It waited for its next start. An init container that did so after a success is yet to run again.
            self.phase = Phase::Terminated(last);
        }
    }

    /// Whether it may be running, but is yet to be found again.
    pub fn is_to_be_found(&self) -> bool {
        self.resumes.is_some() && matches!(self.phase, Phase::Waiting { .. })
    }

    /// As what it runs, for all that is known: one that is looked for runs until that fails.
    pub fn runs_as(&self) -> Option<&Running> {
        match &self.phase {
            Phase::Running(running) | Phase::Stopping { running, .. } => Some(running),
            Phase::Waiting { blocked: None } | Phase::Starting { .. } => self.resumes.as_ref(),
            Phase::Waiting { .. } | Phase::Terminated(_) => None,
        }
    }

    /// Whether it must end before its pod has ended.
    pub fn occupies(&self) -> bool {
        self.is_up() || matches!(self.phase, Phase::Starting { .. })
    }

    /// Whether it holds something of the runtime.
    pub fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Running(_) | Phase::Stopping { .. })
    }
}

impl Termination {
    /// Of a container that ran when the agent last ended, so that nobody saw how it ended.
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

    /// Of a container that was made and did not start.
    pub fn cannot_run(message: String, now: Timestamp) -> Self {
        let (id, reason) = (String::new(), "ContainerCannotRun".to_owned());
        Self { id, exit_code: 128, reason, message, started_at: None, finished_at: now }
    }

    /// Of a container that was stopped because its `postStart` failed.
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
