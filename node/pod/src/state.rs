//! The agent's state of one pod: the object as last seen, and the state of each container. It is plain data, so that
//! plans and statuses are pure functions of it.

mod container;
mod restart;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use isopod_spec::core::pod::ephemeral::as_container;
use isopod_spec::core::pod::resources::effective;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec, PodStatus};

pub use self::container::{Blocked, ContainerState, Phase, Role, Running, Termination, WaitingReason};

/// A pod bound to this node.
#[derive(Clone, Debug)]
pub struct PodState {
    /// The object as last seen, without the fields that the agent does not use.
    pub pod: Arc<Pod>,
    /// The address of the pod, once it has one; kept until the object is gone.
    pub address: Option<IpAddr>,
    /// When this node accepted the pod; preserved across restarts of the agent.
    pub start_time: Timestamp,
    /// When this process first saw the pod.
    pub seen_at: Timestamp,
    /// Init containers in order, then the main containers, then the ephemeral ones.
    pub containers: Vec<ContainerState>,
    /// The deadline of a graceful deletion; `None` if none was requested. Counted from when this node saw the deletion,
    /// so that the clocks of the API and the node may differ.
    pub deletion_deadline: Option<Timestamp>,
    /// The end of the grace period that all its containers share, once it has begun. A deletion has its own deadline.
    pub grace_ends: Option<Timestamp>,
    /// The deadline set by the node's shutdown. It caps every grace period.
    pub node_ends: Option<Timestamp>,
    /// Why the pod as a whole failed (deadline, eviction): its containers are stopped and never started again.
    pub failure: Option<Failure>,
    /// The API holds a final phase, so no container is started again.
    pub finished: bool,
    /// The object is gone from the API; only its containers remain to be stopped.
    pub removed: bool,
}

/// Which container of a pod: an index into [`PodState::containers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot(pub usize);

/// Why a pod as a whole failed.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// The cause.
    pub cause: Cause,
    /// For `status.message`.
    pub message: String,
    /// Caps the grace period of its containers, regardless of the pod's spec.
    pub grace: Option<Duration>,
}

/// The cause of a pod's failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It exceeded its active deadline.
    DeadlineExceeded,
    /// The node ran low on a resource, or the pod exceeded a limit.
    Evicted,
    /// The node is shutting down.
    Terminated,
    /// The node was already shutting down when the pod arrived.
    NodeShutdown,
    /// Another pod uses a host port that it needs.
    NodePorts,
    /// It is for another operating system.
    PodOsNotSupported,
    /// Its node selector or affinity does not match this node.
    NodeAffinity,
    /// It does not tolerate a `NoExecute` taint.
    TaintToleration,
    /// The node has reached its pod limit.
    OutOfPods,
    /// It requests more CPU than is left.
    OutOfCpu,
    /// It requests more memory than is left.
    OutOfMemory,
    /// It requests more ephemeral storage than is left.
    OutOfStorage,
}

impl Cause {
    /// For `status.reason`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DeadlineExceeded => "DeadlineExceeded",
            Self::Evicted => "Evicted",
            Self::Terminated => "Terminated",
            Self::NodeShutdown => "NodeShutdown",
            Self::NodePorts => "NodePorts",
            Self::PodOsNotSupported => "PodOSNotSupported",
            Self::NodeAffinity => "NodeAffinity",
            Self::TaintToleration => "TaintToleration",
            Self::OutOfPods => "OutOfpods",
            Self::OutOfCpu => "OutOfcpu",
            Self::OutOfMemory => "OutOfmemory",
            Self::OutOfStorage => "OutOfephemeral-storage",
        }
    }

    /// Whether this is an external disruption, so that the pod gets the `DisruptionTarget` condition.
    pub fn is_disruption(self) -> bool {
        matches!(self, Self::Evicted | Self::Terminated)
    }
}

impl PodState {
    /// The state of a pod that is seen for the first time. A container that the API reports as running ran under an
    /// earlier agent process and, unless it runs in Docker, ended with it.
    pub fn first_seen(pod: Arc<Pod>, now: Timestamp) -> Self {
        let empty = PodStatus::default();
        let status = pod.status.as_ref().unwrap_or(&empty);
        let mut containers: Vec<_> = each_name(spec(&pod))
            .map(|(name, role)| ContainerState::recall(name, role, status, now))
            .collect();
        // Most pods have one container, but `collect` allocates for four.
        containers.shrink_to_fit();
        let finished = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        Self {
            address: status.pod_ip.as_deref().and_then(|ip| ip.parse().ok()),
            start_time: status.start_time.as_ref().map_or(now, |time| time.0),
            seen_at: now,
            containers,
            deletion_deadline: deletion_deadline(&pod, now),
            grace_ends: None,
            node_ends: None,
            failure: None,
            finished,
            removed: false,
            pod,
        }
    }

    /// Replaces the pod object and returns the old one. Ephemeral containers may have been added.
    pub fn replace(&mut self, pod: Arc<Pod>, now: Timestamp) -> Arc<Pod> {
        let joined = each_name(spec(&pod)).skip(self.containers.len());
        let joined =
            joined.map(|(name, role)| ContainerState::recall(name, role, &PodStatus::default(), now));
        self.containers.extend(joined);
        if pod.metadata.deletion_timestamp != self.pod.metadata.deletion_timestamp {
            // A second deletion can only shorten the first.
            let deadline = deletion_deadline(&pod, now);
            self.deletion_deadline = [self.deletion_deadline, deadline].into_iter().flatten().min();
        }
        std::mem::replace(&mut self.pod, pod)
    }

    /// Makes the init containers run again before the main containers, if those will be restarted at all.
    pub fn initialize_again(&mut self) {
        if self.is_ending() || self.restart_policy() == RestartPolicy::Never || self.mains_are_done() {
            return;
        }
        for container in self.containers.iter_mut().filter(|container| container.role == Role::Init) {
            if let Phase::Terminated(end) = &container.phase {
                container.last = Some(end.clone());
                container.phase = Phase::Waiting { blocked: None };
            }
        }
    }

    /// Whether this container waits for init containers or sidecars once more when the pod has a new sandbox.
    pub fn follows_inits(&self, slot: Slot) -> bool {
        self.restart_policy() != RestartPolicy::Never
            && self.container(slot).role != Role::Ephemeral
            && self.containers.iter().any(|container| matches!(container.role, Role::Init | Role::Sidecar))
    }

    /// Restarts the grace period of a deletion in progress.
    pub fn restart_deletion(&mut self, now: Timestamp) {
        self.deletion_deadline = deletion_deadline(&self.pod, now);
    }

    /// The container's state.
    pub fn container(&self, slot: Slot) -> &ContainerState {
        &self.containers[slot.0]
    }

    /// The container's mutable state.
    pub fn container_mut(&mut self, slot: Slot) -> &mut ContainerState {
        &mut self.containers[slot.0]
    }

    /// The container as the pod declares it, with its part of the pod-level resources.
    pub fn declared(&self, slot: Slot) -> Cow<'_, Container> {
        let spec = spec(&self.pod);
        let mut declared = match each_container(spec).nth(slot.0) {
            Some((container, _)) => Cow::Borrowed(container),
            None => Cow::Owned(as_container(self.ephemeral(slot).expect("each slot is declared"))),
        };
        if spec.resources.is_some() {
            let resources = effective(spec, &declared);
            declared.to_mut().resources = Some(resources);
        }
        declared
    }

    /// The ephemeral container as the pod declares it; `None` for others.
    fn ephemeral(&self, slot: Slot) -> Option<&EphemeralContainer> {
        let spec = spec(&self.pod);
        let others = spec.containers.len() + spec.init_containers.as_ref().map_or(0, Vec::len);
        spec.ephemeral_containers.as_ref()?.get(slot.0.checked_sub(others)?)
    }

    /// The container whose processes this ephemeral container shares.
    pub fn target(&self, slot: Slot) -> Option<TargetContainer> {
        let name = self.ephemeral(slot)?.target_container_name.clone().filter(|name| !name.is_empty())?;
        let target = self.containers.iter().find(|container| container.name == name);
        let id = target.and_then(|target| match &target.phase {
            Phase::Running(running) => Some(running.id.clone()),
            _ => None,
        });
        Some(TargetContainer { name, id })
    }

    /// All containers in order, with their slots.
    pub fn slots(&self) -> impl Iterator<Item = (Slot, &ContainerState)> {
        self.containers.iter().enumerate().map(|(index, state)| (Slot(index), state))
    }

    /// The pod's restart policy.
    pub fn restart_policy(&self) -> RestartPolicy {
        match spec(&self.pod).restart_policy.as_deref() {
            Some("Never") => RestartPolicy::Never,
            Some("OnFailure") => RestartPolicy::OnFailure,
            _ => RestartPolicy::Always,
        }
    }

    /// Whether a container without a policy or rules of its own is started again after this exit code.
    pub fn restarts(&self, role: Role, exit_code: i32) -> bool {
        match (role, self.restart_policy()) {
            (Role::Sidecar, _) | (Role::Main, RestartPolicy::Always) => true,
            (Role::Ephemeral, _) | (_, RestartPolicy::Never) => false,
            (Role::Init, _) | (Role::Main, RestartPolicy::OnFailure) => exit_code != 0,
        }
    }

    /// Whether such a container is not started again, even when it was interrupted.
    pub fn runs_once(&self, role: Role) -> bool {
        !self.restarts(role, 1)
    }

    /// Marks as lost the single-run containers that ran without this being reported to the API. `ran` takes a
    /// container's name.
    pub fn lose_untold(&mut self, ran: impl Fn(&str) -> bool) {
        for index in 0..self.containers.len() {
            let container = &self.containers[index];
            let waits = matches!(container.phase, Phase::Waiting { .. }) && container.resumes.is_none();
            if waits && self.is_single_run(container) && ran(&container.name) {
                let container = &mut self.containers[index];
                container.phase = Phase::Terminated(Termination::lost(String::new(), None, self.seen_at));
                container.recalled = true;
            }
        }
    }

    /// Whether the pod is terminating for any reason, so that no more containers are started.
    pub fn is_ending(&self) -> bool {
        self.removed || self.finished || self.failure.is_some() || self.deletion_deadline.is_some()
    }

    /// The grace period of its containers when the cause is not a deletion.
    pub fn grace(&self) -> Duration {
        let seconds = spec(&self.pod).termination_grace_period_seconds.unwrap_or(30);
        let own = Duration::from_secs(u64::try_from(seconds).unwrap_or(1));
        self.failure.as_ref().and_then(|failure| failure.grace).map_or(own, |most| own.min(most))
    }

    /// The end of a grace period that begins `now`, or of the one in progress if that is sooner.
    pub fn end_of_grace(&self, now: Timestamp) -> Timestamp {
        let fresh = now.saturating_add(self.grace()).unwrap_or(Timestamp::MAX);
        self.grace_ends.map_or(fresh, |ends| ends.clamp(now, fresh))
    }

    /// Starts the pod's grace period. Containers that are stopped later get only the remainder.
    pub fn begin_grace(&mut self, now: Timestamp) {
        self.grace_ends = Some(self.end_of_grace(now));
    }

    /// Whether any of its containers may be running.
    pub fn is_busy(&self) -> bool {
        self.containers.iter().any(|container| container.occupies() || container.is_to_be_found())
    }

    /// Whether all main containers have ended and will not be restarted.
    pub fn mains_are_done(&self) -> bool {
        self.containers.iter().filter(|container| container.role == Role::Main).all(|container| {
            matches!(&container.phase, Phase::Terminated(end) if !self.restarts_after(container, end.exit_code))
        })
    }

    /// Whether all init containers have succeeded and all sidecars have started.
    pub fn is_initialized(&self) -> bool {
        self.containers.iter().all(|container| match container.role {
            Role::Init => matches!(&container.phase, Phase::Terminated(end) if end.exit_code == 0),
            Role::Sidecar => container.is_up() && container.started,
            Role::Main | Role::Ephemeral => true,
        })
    }
}

/// The target of an ephemeral container.
#[derive(Clone, Debug, PartialEq)]
pub struct TargetContainer {
    /// Its name.
    pub name: String,
    /// Its container ID, if it is running.
    pub id: Option<String>,
}

/// The value of `spec.restartPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartPolicy {
    /// Restart after any exit code.
    Always,
    /// Restart after a non-zero exit code.
    OnFailure,
    /// Never restart.
    Never,
}

fn deletion_deadline(pod: &Pod, now: Timestamp) -> Option<Timestamp> {
    let asked = pod.metadata.deletion_timestamp.as_ref()?;
    let seconds = pod.metadata.deletion_grace_period_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    Some(
        seconds
            .map_or(asked.0, |seconds| now.saturating_add(Duration::from_secs(seconds)).unwrap_or(asked.0)),
    )
}

/// The pod's spec; a pod that is bound to a node always has one.
pub fn spec(pod: &Pod) -> &PodSpec {
    pod.spec.as_ref().expect("a pod is only accepted with its spec")
}

/// Init containers in order, then the others.
pub fn each_container(spec: &PodSpec) -> impl Iterator<Item = (&Container, Role)> {
    let inits = spec.init_containers.iter().flatten().map(|container| {
        let sidecar = container.restart_policy.as_deref() == Some("Always");
        (container, if sidecar { Role::Sidecar } else { Role::Init })
    });
    inits.chain(spec.containers.iter().map(|container| (container, Role::Main)))
}

/// The names of [`each_container`], followed by those of the ephemeral containers.
fn each_name(spec: &PodSpec) -> impl Iterator<Item = (&str, Role)> {
    let ephemeral =
        spec.ephemeral_containers.iter().flatten().map(|own| (own.name.as_str(), Role::Ephemeral));
    each_container(spec).map(|(container, role)| (container.name.as_str(), role)).chain(ephemeral)
}
