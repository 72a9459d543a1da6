//! Builds the specification of a WebAssembly container and starts it.

use std::sync::Arc;

use isopod_docker::hostname;
use isopod_images::Image;

use isopod_node_client::events::Kind;
use isopod_node_pod::identity::{identity, pod_ref};
use isopod_node_pod::mount::Mount;
use isopod_node_pod::state::WaitingReason;
use isopod_node_volumes::MountSupport;
use isopod_spec::core::pod::annotations;
use isopod_wasm::{Artifact, ContainerOptions, ContainerSpec, Stdin, StdioOptions, World};
use k8s_openapi::api::core::v1::Container as Declared;
use tokio::sync::SemaphorePermit;

use super::resources::{cpu_limit, cpu_request, memory_limit};
use super::spin::Spin;
use super::{PROXY_READY_TIMEOUT, Request, StartError, Started, Starter, bundle};
use crate::run_marker::RunMarker;
use crate::workload::Workload;

impl Starter {
    pub(super) async fn start_wasm(
        &self,
        request: &Request,
        image: &Image,
        artifacts: Vec<Arc<Artifact>>,
        turn: SemaphorePermit<'_>,
    ) -> Result<Started, StartError> {
        let spec = self.container_spec(request, image, artifacts[0].clone()).await?;
        let options = self
            .container_options(request, &spec.mounts)
            .await
            .map_err(|message| StartError { reason: WaitingReason::CreateContainerConfigError, message })?;
        let mark = request.once.then(|| RunMarker::new(&self.volumes, request.uid(), &request.declared.name));
        if let Some(mark) = &mark {
            mark.set().await.map_err(|error| StartError {
                reason: WaitingReason::CreateContainerConfigError,
                message: format!("failed to write the container's run marker: {error}"),
            })?;
        }
        let started = self.run_wasm(request, spec, options, image, artifacts);
        if let Some(mark) = mark.filter(|_| started.is_err()) {
            mark.clear().await;
        }
        let started = started?;
        // Release the permit, since a hook may run for a long time.
        drop(turn);
        if !started.registrations.is_empty() {
            // Otherwise a client of the pod's address could be refused although the pod is Ready.
            let _ = tokio::time::timeout(PROXY_READY_TIMEOUT, self.local.listeners_opened()).await;
        }
        self.after_start(request, None).await?;
        self.emit_event(
            request,
            Kind::Normal,
            "Started",
            format!("Started container {}", request.declared.name),
        );
        Ok(started)
    }

    fn run_wasm(
        &self,
        request: &Request,
        mut spec: ContainerSpec,
        options: ContainerOptions,
        image: &Image,
        artifacts: Vec<Arc<Artifact>>,
    ) -> Result<Started, StartError> {
        self.emit_event(
            request,
            Kind::Normal,
            "Created",
            format!("Created container: {}", request.declared.name),
        );
        let not_started = |error: isopod_wasm::StartError| StartError {
            reason: WaitingReason::RunContainerError,
            message: error.to_string(),
        };
        let (bundle, outbound) = (self.images.bundle(image), self.outbound.clone());
        let spin = bundle
            .as_deref()
            .and_then(|bundle| Some(Spin { bundle, application: bundle.application.as_ref()?, artifacts }));
        let (container, handler) = if let Some(spin) = spin {
            let (router, components) = self.spin_components(request, spin, &spec, &options.bindings)?;
            let container =
                self.runtime.start_components(spec, &options, components, outbound).map_err(not_started)?;
            router.connect(container.component_handlers());
            let handler = container.handler().map(|_| router as _);
            (container, handler)
        } else {
            if let Some(bundle) = &bundle {
                bundle::apply(bundle, request, image, &mut spec);
            }
            let container = self.runtime.start_with_options(spec, options, outbound).map_err(not_started)?;
            let handler = container.handler();
            (container, handler)
        };
        let exposed = bundle.as_ref().map_or(&[][..], |bundle| &bundle.exposed_ports);
        let (registrations, open_ports) = match handler {
            Some(handler) => (self.register(request, &handler, exposed)?, Vec::new()),
            None => (Vec::new(), self.open_own(request)),
        };
        let (container, image_id) = (Workload::Wasm(container), image.id.clone());
        Ok(Started { container, image_id, registrations, open_ports })
    }

    async fn container_options(
        &self,
        request: &Request,
        mounts: &[Mount],
    ) -> Result<ContainerOptions, String> {
        let mut options = ContainerOptions::default();
        options.request_timeout = annotations::request_timeout(request.pod.metadata.annotations.as_ref())
            .map_err(|error| error.to_string())?;
        options.bindings = self.bindings(&request.pod, mounts).await?;
        Ok(options)
    }

    async fn container_spec(
        &self,
        request: &Request,
        image: &Image,
        artifact: Arc<Artifact>,
    ) -> Result<ContainerSpec, StartError> {
        let not_configured =
            |message: String| StartError { reason: WaitingReason::CreateContainerConfigError, message };
        let instances = annotations::instances(request.pod.metadata.annotations.as_ref());
        let instances = instances.map_err(|error| not_configured(error.to_string()))?;
        let mut prepared =
            self.prepare(request, &image.env, &image.entrypoint, &image.cmd, MountSupport::Folders).await?;
        let config = prepared.env.clone();
        // Like Docker, set it last, so `$(HOSTNAME)` in the pod's spec does not expand to it.
        if !prepared.env.iter().any(|(name, _)| name == "HOSTNAME") {
            prepared.env.push(("HOSTNAME".to_owned(), hostname(&request.pod)));
        }
        let (ports, datagram_ports) = match artifact.world() {
            World::Http => (Vec::new(), Vec::new()),
            World::Command => {
                prepared.mounts.extend(self.message_mount(request).await.map_err(not_configured)?);
                (self.own_ports(request)?, self.datagram_ports(request))
            }
        };
        let pod = pod_ref(&request.pod);
        Ok(ContainerSpec {
            pod: identity(&request.pod, request.address, &self.local),
            name: prepared.program,
            artifact,
            args: prepared.args,
            env: prepared.env,
            shared_env: prepared.links,
            mounts: prepared.mounts,
            memory_limit_bytes: memory_limit(&request.declared).map_err(not_configured)?,
            cpu_limit_millis: cpu_limit(&request.declared).map_err(not_configured)?,
            cpu_request_millis: cpu_request(&request.declared).map_err(not_configured)?,
            config,
            ports,
            datagram_ports,
            instances,
            logs: self.logs.open(&pod, &request.declared.name, request.restart),
            standard: standard(&request.declared),
        })
    }

    /// Creates the directory for a command's termination message. HTTP containers get none, since they never exit on
    /// their own.
    async fn message_mount(&self, request: &Request) -> Result<Option<Mount>, String> {
        let (volumes, pod, declared) = (self.volumes.clone(), request.pod.clone(), request.declared.clone());
        let made = tokio::task::spawn_blocking(move || volumes.message_folder(&pod, &declared)).await;
        let made = made.map_err(std::io::Error::other).flatten();
        made.map_err(|error| format!("failed to create the directory for the termination message: {error}"))
    }
}

/// The container's stdin and TTY settings.
fn standard(declared: &Declared) -> StdioOptions {
    let stdin = match (declared.stdin, declared.stdin_once) {
        (Some(true), Some(true)) => Stdin::Once,
        (Some(true), _) => Stdin::Open,
        _ => Stdin::Closed,
    };
    StdioOptions { stdin, tty: declared.tty == Some(true) }
}
