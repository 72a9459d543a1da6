//! Starts one container: resolves its image, picks the runtime, and reports a failure as the container's waiting
//! reason.

mod bindings;
mod bundle;
mod compile;
mod docker;
mod ports;
mod prepare;
pub(crate) mod resources;
mod spin;
mod wasm;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use isopod_capabilities::key_value::BuiltInStores;
use isopod_docker::Docker;
use isopod_images::{ImageError, Images, Ready};
use isopod_node_client::events::{Events, Kind};
use isopod_node_net::local::{LocalPods, Outbound, Registration};
use isopod_node_net::port_relay::PortRelay;
use isopod_node_pod::consoles::Consoles;
use isopod_node_pod::env::Host;
use isopod_node_pod::exec::Exec;
use isopod_node_pod::logs::Logs;
use isopod_node_pod::state::{Role, Slot, TargetContainer, WaitingReason};
use isopod_node_policy::Enforcer;
use isopod_node_volumes::sources::Sources;
use isopod_node_volumes::{VolumeError, Volumes};
use isopod_wasm::Runtime;
use k8s_openapi::api::core::v1::{Container as Declared, Pod};
use tokio::sync::{Semaphore, mpsc, watch};

use self::compile::Preparing;
use self::docker::Source;
pub use self::ports::ports;
use crate::hooks;
use crate::metrics::AgentMetrics;
use crate::probe::Target;
use crate::services::Services;
use crate::supervise::{DesiredState, Observation, Report};
use crate::workload::Workload;

/// Maximum number of concurrent starts after the image is ready; more would only compete for the same cores.
const CONCURRENT_STARTS: usize = 32;
/// Grace period of a container whose `postStart` hook failed.
const HOOK_GRACE: std::time::Duration = std::time::Duration::from_secs(2);
/// How long a container waits for the proxy to open its listeners.
const PROXY_READY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// The components needed to start containers, shared by all starts.
pub struct Starter {
    /// Runs WebAssembly containers.
    pub runtime: Runtime,
    /// Runs other containers, if the machine has Docker.
    pub docker: Option<Docker>,
    /// The image store.
    pub images: Images,
    /// Provides the ConfigMaps and Secrets that pods refer to.
    pub sources: Sources,
    /// Provides service links.
    pub services: Services,
    /// Prepares volumes.
    pub volumes: Volumes,
    /// Stores container logs.
    pub logs: Logs,
    /// The table in which handlers are registered.
    pub local: LocalPods,
    /// Handles outbound traffic.
    pub outbound: Arc<dyn Outbound>,
    /// The endpoints for attach and exec.
    pub consoles: Consoles,
    /// Records events.
    pub events: Events,
    /// The machine.
    pub host: Host,
    /// The agent's metrics.
    pub work: AgentMetrics,
    /// The network policy enforcer, which is notified of pod addresses.
    pub(crate) policy: Enforcer,
    preparing: Preparing,
    built_in_stores: Option<Arc<dyn BuiltInStores>>,
    turns: Semaphore,
}

/// A request to start one container.
#[derive(Clone)]
pub struct Request {
    /// The pod as last seen.
    pub pod: Arc<Pod>,
    /// The container's spec.
    pub declared: Declared,
    /// The container's position in the pod.
    pub slot: Slot,
    /// The container's role in the pod.
    pub role: Role,
    /// The pod's address.
    pub address: IpAddr,
    /// The number of earlier starts.
    pub restart: u32,
    /// Whether the container must run at most once.
    pub once: bool,
    /// The container's id when the agent last exited, if its runtime outlives the agent.
    pub resumes: Option<String>,
    /// The number of sandboxes that preceded the one in which the init containers ran, if they must run again in a new
    /// one.
    pub renewals: Option<u32>,
    /// The container whose process namespace it shares.
    pub beside: Option<TargetContainer>,
    /// Signals that the start should be cancelled.
    pub(crate) stopped: watch::Receiver<DesiredState>,
    /// Receives the progress of the start.
    pub(crate) reports: mpsc::Sender<Report>,
}

impl Request {
    /// Sets or clears the container's waiting message.
    async fn report_progress(&self, message: Option<String>) {
        let found = Observation::Progress(message);
        // The channel closes only when the agent stops.
        self.reports
            .send(Report { uid: self.uid().into(), slot: self.slot, id: String::new(), found })
            .await
            .ok();
    }

    fn uid(&self) -> &str {
        self.pod.metadata.uid.as_deref().unwrap_or_default()
    }

    /// Awaits `work`, or returns `None` if the start is cancelled first. `work` must be cancel-safe.
    async fn unless_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = stopped.wait_for(|order| order.stop().is_some()) => None,
        }
    }
}

/// A started container.
pub struct Started {
    /// The container.
    pub container: Workload,
    /// For `imageID`; empty if it is known already.
    pub image_id: String,
    /// The handler registrations; the container serves its ports while they are held.
    pub registrations: Vec<Registration>,
    /// The port relays, open while they are held.
    pub open_ports: Vec<PortRelay>,
}

/// Why a container did not start.
#[derive(Clone, Debug)]
pub struct StartError {
    /// The reason in `state.waiting`.
    pub reason: WaitingReason,
    /// The message in `state.waiting`.
    pub message: String,
}

impl Starter {
    /// Creates a starter from its components.
    #[allow(clippy::too_many_arguments, reason = "each part is a field of its own, given once by the wiring")]
    pub fn new(
        runtime: Runtime,
        images: Images,
        sources: Sources,
        services: Services,
        volumes: Volumes,
        logs: Logs,
        local: LocalPods,
        outbound: Arc<dyn Outbound>,
        events: Events,
        host: Host,
    ) -> Self {
        let turns = Semaphore::new(CONCURRENT_STARTS);
        let (docker, consoles) = (None, Consoles::default());
        Self {
            runtime,
            docker,
            images,
            sources,
            services,
            volumes,
            logs,
            local,
            outbound,
            consoles,
            events,
            host,
            work: AgentMetrics::default(),
            policy: Enforcer::default(),
            preparing: Preparing::default(),
            built_in_stores: None,
            turns,
        }
    }

    /// Enables images that are not WebAssembly.
    pub fn with_docker(mut self, docker: Option<Docker>) -> Self {
        self.docker = docker;
        self
    }

    /// Enables attach and exec.
    pub fn with_consoles(mut self, consoles: Consoles) -> Self {
        self.consoles = consoles;
        self
    }

    /// Registers pods with `policy`, and checks clients of their host ports against it.
    pub fn with_policy(mut self, policy: Enforcer) -> Self {
        self.policy = policy;
        self
    }

    /// Records metrics in `work`.
    pub fn with_work(mut self, work: AgentMetrics) -> Self {
        self.work = work;
        self
    }

    /// Starts the container.
    pub async fn start(&self, request: &Request) -> Result<Started, StartError> {
        let began = Instant::now();
        let started = self.try_start(request).await;
        self.work.container_started(began.elapsed(), started.is_ok());
        if let Err(refused) = &started {
            self.report_start_error(request, refused);
        }
        started
    }

    async fn try_start(&self, request: &Request) -> Result<Started, StartError> {
        // Thousands of starts may wait here, so large futures are boxed and allocated only while they run.
        if let Some(found) = Box::pin(self.found(request)).await? {
            return Ok(found);
        }
        // Pulls may take minutes and can be cancelled, since nothing of the container exists yet.
        let given_up = || StartError { reason: WaitingReason::ContainerCreating, message: String::new() };
        let pulled =
            Box::pin(request.unless_stopped(self.volumes.pull(&request.pod, &request.declared))).await;
        pulled.ok_or_else(given_up)?.map_err(|error| self.not_mounted(request, &error))?;
        let source = Box::pin(request.unless_stopped(self.source(request))).await.ok_or_else(given_up)??;
        self.work.pulled(request.uid(), request.slot);
        match source {
            Source::Wasm(ready) => {
                self.images.hold(request.uid(), &ready.image);
                self.report_pulled(request, &ready);
                let artifacts = Box::pin(request.unless_stopped(self.artifacts(request, &ready.image))).await;
                let artifacts = artifacts.ok_or_else(given_up)??;
                let turn = self.turns.acquire().await.expect("the semaphore is never closed");
                Box::pin(self.start_wasm(request, &ready.image, artifacts, turn)).await
            }
            Source::Docker(image) => Box::pin(self.start_docker(request, &image)).await,
        }
    }

    /// Whether all start permits are in use, so that starts take longer than usual.
    pub(crate) fn is_busy(&self) -> bool {
        self.turns.available_permits() == 0
    }

    fn report_pulled(&self, request: &Request, ready: &Ready) {
        let name = request.declared.image.as_deref().unwrap_or_default();
        let pulled_message = match ready.pulled_in {
            None => format!("Container image \"{name}\" already present on machine"),
            Some(time) => {
                let time = format!("{}ms", time.as_millis());
                let size = ready.image.size;
                format!(
                    "Successfully pulled image \"{name}\" in {time} ({time} including waiting). Image size: {size} bytes."
                )
            }
        };
        self.emit_event(request, Kind::Normal, "Pulled", pulled_message);
    }

    fn not_mounted(&self, request: &Request, error: &VolumeError) -> StartError {
        self.events.pod(&request.pod, None, Kind::Warning, "FailedMount", error.to_string());
        StartError { reason: WaitingReason::ContainerCreating, message: String::new() }
    }

    /// Runs the `postStart` hook. A stop request interrupts it, and the container is then stopped as usual.
    async fn after_start(&self, request: &Request, exec: Option<Exec>) -> Result<(), StartError> {
        let target =
            Target { local: self.local.clone(), address: request.address, from: self.host.address, exec };
        let done = request.unless_stopped(hooks::after_start(&request.declared, &target)).await;
        done.unwrap_or(Ok(())).map_err(|error| {
            let message = format!("PostStartHook failed: {error}");
            self.emit_event(request, Kind::Warning, "FailedPostStartHook", message.clone());
            StartError { reason: WaitingReason::PostStartHookError, message }
        })
    }

    fn report_start_error(&self, request: &Request, refused: &StartError) {
        let StartError { reason, message } = refused;
        let image = request.declared.image.as_deref().unwrap_or_default();
        let said = match reason {
            WaitingReason::ErrImagePull | WaitingReason::RegistryUnavailable => {
                let failed = format!("Failed to pull image \"{image}\": {message}");
                self.emit_event(request, Kind::Warning, "Failed", failed);
                format!("Error: {}", reason.as_str())
            }
            WaitingReason::InvalidImageName => {
                let failed = format!("Failed to apply default image tag \"{image}\": {message}");
                self.emit_event(request, Kind::Warning, "InspectFailed", failed);
                "Error: InvalidImageName".to_owned()
            }
            WaitingReason::ImageInspectError => {
                self.emit_event(request, Kind::Warning, "InspectFailed", message.clone());
                "Error: ImageInspectError".to_owned()
            }
            WaitingReason::ErrImageNeverPull => {
                self.emit_event(request, Kind::Warning, "ErrImageNeverPull", message.clone());
                "Error: ErrImageNeverPull".to_owned()
            }
            // The event was emitted where the error occurred.
            WaitingReason::ContainerCreating | WaitingReason::PostStartHookError => return,
            WaitingReason::CreateContainerConfigError
            | WaitingReason::CreateContainerError
            | WaitingReason::RunContainerError
            | WaitingReason::CannotRun => format!("Error: {message}"),
        };
        self.emit_event(request, Kind::Warning, "Failed", said);
    }

    fn emit_event(&self, request: &Request, kind: Kind, reason: &'static str, message: String) {
        self.events.pod(&request.pod, Some((&request.declared.name, request.role)), kind, reason, message);
    }
}

fn refused_image(error: &ImageError) -> StartError {
    let reason = match error {
        ImageError::InvalidName { .. } => WaitingReason::InvalidImageName,
        ImageError::NeverPull { .. } => WaitingReason::ErrImageNeverPull,
        ImageError::Unavailable { .. } => WaitingReason::RegistryUnavailable,
        ImageError::NotWasm { .. } | ImageError::Layout { .. } => WaitingReason::CreateContainerError,
        ImageError::NotFound { .. }
        | ImageError::Denied { .. }
        | ImageError::Registry { .. }
        | ImageError::Untrue { .. }
        | ImageError::TooLarge { .. }
        | ImageError::Disk { .. } => WaitingReason::ErrImagePull,
    };
    StartError { reason, message: error.to_string() }
}
