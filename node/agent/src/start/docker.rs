//! Resolves an image to a runtime, and starts a Docker container or adopts one that an earlier run of the agent
//! started.

use std::sync::Arc;

use isopod_docker::{ContainerSpec, Docker, DockerError, Limits, Run, Sandbox};
use isopod_images::daemon::{self, Image, PullError};
use isopod_images::{CLUSTER_REGISTRY, ImageError, PullPolicy, Ready, check_name, registry_of};
use isopod_node_client::events::{Events, Kind};
use isopod_node_pod::identity::pod_ref;
use isopod_node_pod::state::{TargetContainer, WaitingReason, spec};
use isopod_node_volumes::MountSupport;
use isopod_spec::core::pod::qos::{self, QosClass};
use isopod_spec::node::runtime_class::{self, DOCKER, WASM};
use tokio::sync::oneshot;

use super::resources::{Bound, amount, cpu_limit, cpu_request, memory_limit};
use super::{HOOK_GRACE, PROXY_READY_TIMEOUT};
use super::{Request, StartError, Started, Starter, refused_image};
use crate::workload::Workload;

/// A container's image, by runtime.
pub(super) enum Source {
    Wasm(Ready),
    Docker(Box<Image>),
}

impl Starter {
    /// Finds the image in either runtime's store, or pulls it.
    pub(super) async fn source(&self, request: &Request) -> Result<Source, StartError> {
        let name = request.declared.image.as_deref().unwrap_or_default();
        check_name(name).map_err(|error| refused_image(&error))?;
        let policy = PullPolicy::of(request.declared.image_pull_policy.as_deref(), name);
        let required = self.required_runtime(request).await?;
        let named = isopod_images::Credentials::named_by(&request.pod);
        let here = self.images.present_for(name, &named).is_some() && required != Some(DOCKER);
        let mut uninspected = None;
        if let Some(docker) = self.docker.as_ref().filter(|_| required != Some(WASM) && !here) {
            let known = if policy == PullPolicy::Always {
                Ok(None)
            } else {
                present(docker, name, self.images.loads(name)).await
            };
            match known {
                Ok(Some(image)) => {
                    let pulled_message = format!("Container image \"{name}\" already present on machine");
                    self.emit_event(request, Kind::Normal, "Pulled", pulled_message);
                    return Ok(Source::Docker(Box::new(image)));
                }
                Ok(None) => {}
                Err(refused) if required == Some(DOCKER) => return Err(refused),
                Err(refused) => uninspected = Some(refused),
            }
        }
        // WebAssembly needs no daemon. Any other image waits for it.
        let required = if uninspected.is_some() { Some(WASM) } else { required };
        let asks = !here || policy == PullPolicy::Always;
        let pulls = asks && policy != PullPolicy::Never;
        if pulls {
            self.emit_event(request, Kind::Normal, "Pulling", format!("Pulling image \"{name}\""));
            if request.restart == 0 {
                self.work.pulling(request.uid(), request.slot);
            }
        }
        let credentials = if asks { self.sources.credentials(&request.pod).await } else { named };
        let began = std::time::Instant::now();
        let source = self.fetch(request, policy, required, &credentials).await;
        if pulls {
            self.work.image_pulled(began.elapsed(), source.is_ok());
        }
        source.map_err(|refused| uninspected.unwrap_or(refused))
    }

    /// Gets the image from the node's own store or pulls it there. Images that are not WebAssembly go to the Docker
    /// daemon.
    async fn fetch(
        &self,
        request: &Request,
        policy: PullPolicy,
        required: Option<&str>,
        credentials: &isopod_images::Credentials,
    ) -> Result<Source, StartError> {
        let name = request.declared.image.as_deref().unwrap_or_default();
        let mut unreached = None;
        if required != Some(DOCKER) || policy == PullPolicy::Never {
            let may_be_docker = self.docker.is_some() && required != Some(WASM);
            match self.images.ensure(name, policy, credentials.clone()).await {
                Ok(ready) => return Ok(Source::Wasm(ready)),
                Err(error) => match &*error {
                    ImageError::NotWasm { .. } if may_be_docker => {}
                    // The daemon may still reach it, through mirrors, its own certificates or registries without TLS.
                    _ if may_be_docker
                        && error.is_unreached()
                        && self.images.present(name).is_none()
                        && !self.images.loads(name) =>
                    {
                        unreached = Some(refused_image(&error));
                    }
                    _ => return Err(refused_image(&error)),
                },
            }
        }
        let docker = self.docker.as_ref().ok_or_else(no_docker)?;
        let pulled = self.pull(request, docker, name, credentials).await;
        let image = pulled.map_err(|refused| match unreached {
            Some(StartError { reason, message }) => StartError {
                reason,
                message: format!("{message}; pulling with Docker also failed: {}", refused.message),
            },
            None => refused,
        })?;
        Ok(Source::Docker(Box::new(image)))
    }

    /// The runtime that the pod's RuntimeClass names as its handler.
    async fn required_runtime(&self, request: &Request) -> Result<Option<&'static str>, StartError> {
        let Some(name) = runtime_class::of(spec(&request.pod)) else { return Ok(None) };
        let ours =
            |handler: &str| [WASM, DOCKER].into_iter().find(|own| *own == runtime_class::runtime(handler));
        let found = match self.sources.runtime_class(name).await {
            Ok(Some(class)) => ours(&class.handler).ok_or_else(|| {
                format!(
                    "its handler is {:?}, but the node supports only {WASM:?} and, with Docker, \
                     {DOCKER:?}",
                    class.handler
                )
            }),
            // A class that is named after its handler also works while the API is unreachable.
            Ok(None) => ours(name).ok_or_else(|| "the RuntimeClass no longer exists".to_owned()),
            Err(error) => ours(name).ok_or_else(|| format!("failed to read the RuntimeClass: {error}")),
        };
        found.map(Some).map_err(|why| StartError {
            reason: WaitingReason::CreateContainerError,
            message: format!("runtimeClassName {name:?} is not supported by this node: {why}"),
        })
    }

    async fn pull(
        &self,
        request: &Request,
        docker: &Docker,
        name: &str,
        credentials: &isopod_images::Credentials,
    ) -> Result<Image, StartError> {
        let started = std::time::Instant::now();
        let loaded = match self.images.loads(name) {
            true => Some(self.images.load_with(name, credentials.clone(), docker.clone()).await),
            false => None,
        };
        // The daemon's own pulls have no size limit.
        let is_for_daemon = |error: &ImageError| {
            matches!(error, ImageError::TooLarge { .. }) && registry_of(name) != CLUSTER_REGISTRY
        };
        let pulled = match loaded {
            Some(Ok(loaded)) => loaded,
            Some(Err(error)) if !is_for_daemon(&error) => return Err(refused_image(&error)),
            _ => {
                let on_progress = |news| {
                    self.emit_event(
                        request,
                        Kind::Normal,
                        "Pulling",
                        format!("Pulling image \"{name}\": {news}"),
                    )
                };
                docker.pull(name, &self.images.logins(name, credentials).await, on_progress).await
            }
        };
        let image = pulled.map_err(|error| match error {
            PullError::Refused(why) => StartError { reason: WaitingReason::ErrImagePull, message: why },
            PullError::Unavailable(why) => {
                let message =
                    format!("image pull failed for {name} because the registry is unavailable: {why}");
                StartError { reason: WaitingReason::RegistryUnavailable, message }
            }
        })?;
        let (time, size) = (format!("{}ms", started.elapsed().as_millis()), image.size);
        let pulled_message = format!(
            "Successfully pulled image \"{name}\" in {time} ({time} including waiting). Image size: {size} bytes."
        );
        self.emit_event(request, Kind::Normal, "Pulled", pulled_message);
        Ok(image)
    }

    /// Adopts this run's container if it already exists. One that the API lists as running but is missing has
    /// terminated.
    pub(super) async fn found(&self, request: &Request) -> Result<Option<Started>, StartError> {
        let uid = request.pod.metadata.uid.as_deref().unwrap_or_default();
        let Some(docker) = &self.docker else {
            return if request.resumes.is_some() { Err(no_docker()) } else { Ok(None) };
        };
        if request.resumes.is_none() && !docker.knows(uid) {
            return Ok(None);
        }
        let (name, attempt) = (&request.declared.name, request.restart);
        let found = docker.find(uid, name, attempt).await.map_err(not_started)?;
        match (found, &request.resumes) {
            (Some(found), None) if found.unstarted => {
                docker.discard(found).await.map_err(not_started)?;
                Ok(None)
            }
            (Some(found), _) => {
                let logged = {
                    let (logs, pod, name) = (self.logs.clone(), pod_ref(&request.pod), name.clone());
                    let read = move || logs.last_time(&pod, &name, attempt);
                    tokio::task::spawn_blocking(read).await.ok().flatten()
                };
                let sandbox = docker
                    .sandbox(&request.pod, request.address, None, self.sandbox_exit_reporter(request))
                    .await;
                let sandbox = sandbox.map_err(no_sandbox)?;
                let logs = self.logs.open(&pod_ref(&request.pod), name, attempt);
                let container = docker.follow_found(found, Run { uid, name, attempt }, logs, logged).await;
                let container = container.map_err(not_started)?;
                let up = self.up(request, container, &sandbox, String::new());
                self.volumes.take_up(&request.pod, &request.declared, request.address).await;
                Ok(Some(up))
            }
            (None, Some(id)) => Ok(Some(Started {
                container: Workload::Docker(docker.lost(id)),
                image_id: String::new(),
                registrations: Vec::new(),
                open_ports: Vec::new(),
            })),
            (None, None) => Ok(None),
        }
    }

    /// Creates and starts a new container.
    pub(super) async fn start_docker(&self, request: &Request, image: &Image) -> Result<Started, StartError> {
        let docker = self.docker.as_ref().ok_or_else(no_docker)?;
        let (pod, declared) = (&request.pod, &request.declared);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        self.warn_wrong_platform(request, docker, image);
        self.warn_missing_dns(request);
        let prepared =
            self.prepare(request, &image.env, &image.entrypoint, &image.cmd, MountSupport::Files).await?;
        if docker.knows(uid) {
            docker.remove_others(uid, &declared.name).await.map_err(not_started)?;
        }
        let mut command: Vec<_> = std::iter::once(prepared.program).chain(prepared.args).collect();
        if declared.command.as_ref().is_none_or(Vec::is_empty) && image.entrypoint.is_empty() {
            // Without a command or entrypoint, the first word is the container's name, not a program.
            command.remove(0);
        }
        let memory = self.host.allocatable.get("memory").map_or(0, |it| u64::try_from(*it).unwrap_or(0));
        let links = prepared.links.into_iter().map(Arc::unwrap_or_clone);
        let wanted = ContainerSpec {
            pod,
            declared,
            attempt: request.restart,
            image,
            command,
            env: prepared.env.into_iter().chain(links).collect(),
            mounts: prepared.mounts,
            limits: limits(request, memory).map_err(not_configured)?,
            beside: request.beside.as_ref().map(process_of).transpose().map_err(not_configured)?,
        };
        // The container is created while its sandbox starts.
        let (is_made, sandbox_is_made) = oneshot::channel();
        let making = async {
            // Nothing is ever sent.
            sandbox_is_made.await.ok();
            docker.make(wanted).await
        };
        let sandbox =
            docker.sandbox(pod, request.address, Some(is_made), self.sandbox_exit_reporter(request));
        let (sandbox, made) = tokio::join!(sandbox, making);
        let sandbox = sandbox.map_err(|error| {
            let message = format!("Failed to create pod sandbox: {error}");
            self.events.pod(pod, None, Kind::Warning, "FailedCreatePodSandBox", message);
            no_sandbox(error)
        })?;
        if request.renewals.is_some_and(|known| known != docker.renewals(uid)) {
            return Err(inits_go_first());
        }
        let made = made.map_err(|error| match error {
            DockerError::Call(message) => {
                StartError { reason: WaitingReason::CreateContainerConfigError, message }
            }
            other => not_started(other),
        })?;
        self.emit_event(request, Kind::Normal, "Created", format!("Created container: {}", declared.name));
        // The container may connect to DNS, a Service or localhost at once, so wait briefly for the proxy.
        let _ = tokio::time::timeout(PROXY_READY_TIMEOUT, self.local.furnished()).await;
        let id = docker.start(made).await.map_err(|error| match error {
            DockerError::CannotRun(message) => StartError { reason: WaitingReason::CannotRun, message },
            other => not_started(other),
        })?;
        let logs = self.logs.open(&pod_ref(pod), &declared.name, request.restart);
        let container =
            docker.follow_new(id, Run { uid, name: &declared.name, attempt: request.restart }, logs).await;
        let container = container.map_err(not_started)?;
        let started = self.up(request, container, &sandbox, image.shown.clone());
        if let Err(refused) = self.after_start(request, started.container.exec()).await {
            started.container.stop(HOOK_GRACE).await;
            return Err(refused);
        }
        self.emit_event(request, Kind::Normal, "Started", format!("Started container {}", declared.name));
        Ok(started)
    }

    /// Returns a callback that emits the event for containers that were killed because their sandbox exited.
    fn sandbox_exit_reporter(&self, request: &Request) -> impl Fn() + Send + use<> {
        let (events, about) = (self.events.clone(), Events::about(&request.pod, None));
        let message = "Pod sandbox changed: it exited, so its remaining containers were killed.";
        move || events.tell(about.clone(), Kind::Normal, "SandboxChanged", message.to_owned())
    }

    /// Warns about an image for another platform. It is not rejected, since emulation may run it; otherwise it exits at
    /// once.
    fn warn_wrong_platform(&self, request: &Request, docker: &Docker, image: &Image) {
        let own = format!("linux/{}", docker.architecture());
        if image.platform != own {
            let name = request.declared.image.as_deref().unwrap_or_default();
            let message = format!(
                "Image \"{name}\" is for {}, but this node is {own}: without emulation it fails with \
                 \"exec format error\"",
                image.platform
            );
            self.emit_event(request, Kind::Warning, "WrongPlatform", message);
        }
    }

    /// Warns that cluster DNS is unavailable on the host network. The event reason is the kubelet's for the same
    /// fallback.
    fn warn_missing_dns(&self, request: &Request) {
        let spec = spec(&request.pod);
        if spec.host_network == Some(true) && spec.dns_policy.as_deref() == Some("ClusterFirstWithHostNet") {
            let message = "dnsPolicy ClusterFirstWithHostNet is treated as Default: names of Services and pods do \
             not resolve with hostNetwork. Remove hostNetwork if the pod needs them";
            self.events.pod(&request.pod, None, Kind::Warning, "MissingClusterDNS", message.to_owned());
        }
    }

    /// Opens the ports that the container declares.
    fn up(
        &self,
        request: &Request,
        container: isopod_docker::Container,
        sandbox: &Sandbox,
        image_id: String,
    ) -> Started {
        let open_ports = self.open(request, sandbox);
        Started { container: Workload::Docker(container), image_id, registrations: Vec::new(), open_ports }
    }
}

/// Looks the image up in the daemon. An image that the node `loads` has a different name there if it is referenced by
/// digest.
async fn present(docker: &Docker, name: &str, loads: bool) -> Result<Option<Image>, StartError> {
    let mut found = if loads { docker.image(&daemon::loaded_name(name)).await } else { Ok(None) };
    if matches!(found, Ok(None)) && registry_of(name) != CLUSTER_REGISTRY {
        found = docker.image(name).await;
    }
    found.map_err(|error| {
        let message = format!("Failed to inspect image \"{name}\": {error}");
        StartError { reason: WaitingReason::ImageInspectError, message }
    })
}

/// The Docker id of the container whose process namespace is shared.
fn process_of(target: &TargetContainer) -> Result<&str, String> {
    let TargetContainer { name, id } = target;
    let id = id
        .as_deref()
        .ok_or_else(|| format!("unable to find target container {name:?}: it is not running"))?;
    id.strip_prefix("docker://").ok_or_else(|| {
        format!("target container {name:?} is WebAssembly and has no process namespace: omit the target")
    })
}

/// The OOM score adjustment, by the kubelet's rules: the larger the request's share of `memory`, the later the kernel
/// kills the container.
fn oom_score(class: QosClass, asked: u64, memory: u64) -> i64 {
    match class {
        QosClass::Guaranteed => -997,
        QosClass::BestEffort => 1000,
        QosClass::Burstable => {
            let share = u128::from(asked) * 1000 / u128::from(memory.max(1));
            1000 - i64::try_from(share).unwrap_or(1000).clamp(1, 997)
        }
    }
}

fn limits(request: &Request, memory: u64) -> Result<Limits, String> {
    let promised = amount(&request.declared, "memory", Bound::Request)?;
    let promised = promised.and_then(|amount| u64::try_from(amount.value()).ok()).unwrap_or(0);
    Ok(Limits {
        memory: memory_limit(&request.declared)?,
        cpu_millis: cpu_limit(&request.declared)?,
        cpu_request_millis: cpu_request(&request.declared)?.unwrap_or(0),
        oom_score: oom_score(qos::class(spec(&request.pod)), promised, memory),
    })
}

fn no_docker() -> StartError {
    let message =
        "the image is not WebAssembly, and this node has no Docker: start the node where a Docker daemon \
                   runs, or name its socket with --docker"
            .to_owned();
    StartError { reason: WaitingReason::CreateContainerError, message }
}

fn no_sandbox(_: DockerError) -> StartError {
    // Already reported as a pod event.
    StartError { reason: WaitingReason::ContainerCreating, message: String::new() }
}

/// The sandbox is new, and the init containers have not run in it. The next attempt discards the created container.
fn inits_go_first() -> StartError {
    StartError { reason: WaitingReason::ContainerCreating, message: String::new() }
}

fn not_started(error: DockerError) -> StartError {
    StartError { reason: WaitingReason::RunContainerError, message: error.to_string() }
}

fn not_configured(message: String) -> StartError {
    StartError { reason: WaitingReason::CreateContainerConfigError, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_promised_more_memory_is_ended_later() {
        const GIB: u64 = 1 << 30;
        for (class, asked, memory, score) in [
            (QosClass::Guaranteed, GIB, 8 * GIB, -997),
            (QosClass::BestEffort, 0, 8 * GIB, 1000),
            (QosClass::Burstable, GIB, 8 * GIB, 875),
            (QosClass::Burstable, 4 * GIB, 8 * GIB, 500),
            // Always between the other two.
            (QosClass::Burstable, 0, 8 * GIB, 999),
            (QosClass::Burstable, 8 * GIB, 8 * GIB, 3),
            (QosClass::Burstable, u64::MAX, 0, 3),
        ] {
            assert_eq!(oom_score(class, asked, memory), score, "{asked} of {memory}");
        }
    }
}
