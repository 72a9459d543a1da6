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

/// Containers brought up at a time, once they have their image; more would only take turns on the same cores.
const CONCURRENT_STARTS: usize = 32;
/// A container whose hook failed has this long to end.
const HOOK_GRACE: std::time::Duration = std::time::Duration::from_secs(2);
/// How long a container waits for the proxy to open its listeners.
const PROXY_READY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// All that a container needs to be brought up. Shared by all starts.
pub struct Starter {
    /// Runs it.
    pub runtime: Runtime,
    /// Runs what is not WebAssembly, where this machine has it.
    pub docker: Option<Docker>,
    /// Gives its component.
    pub images: Images,
    /// Gives the ConfigMaps and Secrets it refers to.
    pub sources: Sources,
    /// Tells it of Services.
    pub services: Services,
    /// Gives its folders.
    pub volumes: Volumes,
    /// Keeps what it says.
    pub logs: Logs,
    /// Where its handler is registered.
    pub local: LocalPods,
    /// Its way out.
    pub outbound: Arc<dyn Outbound>,
    /// Where clients connect to it.
    pub consoles: Consoles,
    /// Where its start is told.
    pub events: Events,
    /// The machine.
    pub host: Host,
    /// Counts what is done.
    pub work: AgentMetrics,
    /// Learns which pod has which address.
    pub(crate) policy: Enforcer,
    preparing: Preparing,
    built_in_stores: Option<Arc<dyn BuiltInStores>>,
    turns: Semaphore,
}

/// Which container, of which pod.
#[derive(Clone)]
pub struct Request {
    /// The pod as last seen.
    pub pod: Arc<Pod>,
    /// The container in it.
    pub declared: Declared,
    /// Its place.
    pub slot: Slot,
    /// What it is in the pod.
    pub role: Role,
    /// The pod's address.
    pub address: IpAddr,
    /// How often it was started before.
    pub restart: u32,
    /// It must not run twice.
    pub once: bool,
    /// The id under which it ran when the agent last ended, if its runtime outlives the agent.
    pub resumes: Option<String>,
    /// How many sandboxes the pod had before that of its init containers, if those must run again in a later one.
    pub renewals: Option<u32>,
    /// The container whose processes it is to see.
    pub beside: Option<TargetContainer>,
    /// Told when the container is not wanted any more.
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

    /// What `work` gives; `None` if the container is not wanted any more before that. `work` must be cancel-safe.
    async fn while_wanted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = stopped.wait_for(|order| order.stop().is_some()) => None,
        }
    }
}

/// A container that runs.
pub struct Started {
    /// The container.
    pub container: Workload,
    /// For `imageID`; empty if it is known already.
    pub image_id: String,
    /// While these live, it answers at its ports.
    pub registrations: Vec<Registration>,
    /// And so do these.
    pub open_ports: Vec<PortRelay>,
}

/// Why a container did not start.
#[derive(Clone, Debug)]
pub struct StartError {
    /// For `state.waiting`.
    pub reason: WaitingReason,
    /// Its message.
    pub message: String,
}

impl Starter {
    /// Puts the parts together.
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

    /// Runs images that are not WebAssembly, too.
    pub fn with_docker(mut self, docker: Option<Docker>) -> Self {
        self.docker = docker;
        self
    }

    /// Lets clients connect to what runs.
    pub fn with_consoles(mut self, consoles: Consoles) -> Self {
        self.consoles = consoles;
        self
    }

    /// Tells `policy` of the pods, and asks it about clients of their host ports.
    pub fn with_policy(mut self, policy: Enforcer) -> Self {
        self.policy = policy;
        self
    }

    /// Counts into `work`.
    pub fn with_work(mut self, work: AgentMetrics) -> Self {
        self.work = work;
        self
    }

    /// Brings it up.
    pub async fn start(&self, request: &Request) -> Result<Started, StartError> {
        let began = Instant::now();
        let started = self.try_start(request).await;
        self.work.container_started(began.elapsed(), started.is_ok());
        if let Err(refused) = &started {
            self.tell_refused(request, refused);
        }
        started
    }

    async fn try_start(&self, request: &Request) -> Result<Started, StartError> {
        // Thousands may wait here at once, so what is large is on the heap, and only while it goes on.
        if let Some(found) = Box::pin(self.found(request)).await? {
            return Ok(found);
        }
        // Nothing of the container is there before it has its images, which may take minutes.
        let given_up = || StartError { reason: WaitingReason::ContainerCreating, message: String::new() };
        let pulled = Box::pin(request.while_wanted(self.volumes.pull(&request.pod, &request.declared))).await;
        pulled.ok_or_else(given_up)?.map_err(|error| self.not_mounted(request, &error))?;
        let source = Box::pin(request.while_wanted(self.source(request))).await.ok_or_else(given_up)??;
        self.work.pulled(request.uid(), request.slot);
        match source {
            Source::Wasm(ready) => {
                self.images.hold(request.uid(), &ready.image);
                self.tell_pulled(request, &ready);
                let artifacts = Box::pin(request.while_wanted(self.artifacts(request, &ready.image))).await;
                let artifacts = artifacts.ok_or_else(given_up)??;
                let turn = self.turns.acquire().await.expect("the semaphore is never closed");
                Box::pin(self.start_wasm(request, &ready.image, artifacts, turn)).await
            }
            Source::Docker(image) => Box::pin(self.start_docker(request, &image)).await,
        }
    }

    /// Whether others wait for their turn: then a start takes longer than usual.
    pub(crate) fn is_busy(&self) -> bool {
        self.turns.available_permits() == 0
    }

    fn tell_pulled(&self, request: &Request, ready: &Ready) {
        let name = request.declared.image.as_deref().unwrap_or_default();
        let told = match ready.pulled_in {
            None => format!("Container image \"{name}\" already present on machine"),
            Some(time) => {
                let time = format!("{}ms", time.as_millis());
                let size = ready.image.size;
                format!(
                    "Successfully pulled image \"{name}\" in {time} ({time} including waiting). Image size: {size} bytes."
                )
            }
        };
        self.tell(request, Kind::Normal, "Pulled", told);
    }

    fn not_mounted(&self, request: &Request, error: &VolumeError) -> StartError {
        self.events.pod(&request.pod, None, Kind::Warning, "FailedMount", error.to_string());
        StartError { reason: WaitingReason::ContainerCreating, message: String::new() }
    }

    /// The hook that the pod wants run before the container counts as started. It is cut short when the container is to be
    /// stopped, which then happens as with any other.
    async fn after_start(&self, request: &Request, exec: Option<Exec>) -> Result<(), StartError> {
        let target =
            Target { local: self.local.clone(), address: request.address, from: self.host.address, exec };
        let done = request.while_wanted(hooks::after_start(&request.declared, &target)).await;
        done.unwrap_or(Ok(())).map_err(|error| {
            let message = format!("PostStartHook failed: {error}");
            self.tell(request, Kind::Warning, "FailedPostStartHook", message.clone());
            StartError { reason: WaitingReason::PostStartHookError, message }
        })
    }

    fn tell_refused(&self, request: &Request, refused: &StartError) {
        let StartError { reason, message } = refused;
        let image = request.declared.image.as_deref().unwrap_or_default();
        let said = match reason {
            WaitingReason::ErrImagePull | WaitingReason::RegistryUnavailable => {
                let failed = format!("Failed to pull image \"{image}\": {message}");
                self.tell(request, Kind::Warning, "Failed", failed);
                format!("Error: {}", reason.as_str())
            }
            WaitingReason::InvalidImageName => {
                let failed = format!("Failed to apply default image tag \"{image}\": {message}");
                self.tell(request, Kind::Warning, "InspectFailed", failed);
                "Error: InvalidImageName".to_owned()
            }
            WaitingReason::ImageInspectError => {
                self.tell(request, Kind::Warning, "InspectFailed", message.clone());
                "Error: ImageInspectError".to_owned()
            }
            WaitingReason::ErrImageNeverPull => {
                self.tell(request, Kind::Warning, "ErrImageNeverPull", message.clone());
                "Error: ErrImageNeverPull".to_owned()
            }
            // Told where it happened.
            WaitingReason::ContainerCreating | WaitingReason::PostStartHookError => return,
            WaitingReason::CreateContainerConfigError
            | WaitingReason::CreateContainerError
            | WaitingReason::RunContainerError
            | WaitingReason::CannotRun => format!("Error: {message}"),
        };
        self.tell(request, Kind::Warning, "Failed", said);
    }

    fn tell(&self, request: &Request, kind: Kind, reason: &'static str, message: String) {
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
