//! Creates and monitors a pod's sandbox: the pause container that holds its network namespace.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bollard::errors::Error as ApiError;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{CreateContainerOptions, KillContainerOptions, StartContainerOptions};
use futures::stream;
use isopod_node_net::local::NetNsGuard;
use isopod_node_net::netns::NetNs;
use isopod_node_pod::identity::identity;
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::Pod;
use rustix::thread::{CapabilitySet, capabilities};
use tokio::sync::oneshot::Sender;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::create_request::{self, Network};
use crate::names::sandbox_name;
use crate::{Docker, DockerError, KIND, POD_UID, container, files, is_missing, lock, pause};

/// Timeout for a sandbox to create its network. It normally takes a millisecond; this allows for an overloaded machine.
const SETTLED_AFTER: Duration = Duration::from_secs(30);

/// A running sandbox, which holds a pod's network.
pub struct Sandbox {
    /// The daemon's ID for it.
    id: String,
    pid: u32,
    /// `None` on the host network.
    network: Option<(Arc<NetNs>, NetNsGuard)>,
    _watcher: AbortOnDropHandle<()>,
}

/// Holds a pod's sandbox. Locked during creation, so that all containers of a pod get the same one.
pub(crate) type SandboxSlot = Arc<tokio::sync::Mutex<Option<Arc<Sandbox>>>>;

impl Sandbox {
    /// The pod's network, if it has its own.
    pub fn network(&self) -> Option<&Arc<NetNs>> {
        self.network.as_ref().map(|(network, _)| network)
    }
}

impl Docker {
    /// Returns the pod's running sandbox, or creates one. Once `is_made` is dropped, containers can be created in it,
    /// unless creation failed; they can be started when this returns. `has_killed` is called when containers are killed
    /// because their sandbox exited: the previous one, or later this one.
    pub async fn sandbox(
        &self,
        pod: &Pod,
        address: IpAddr,
        is_made: Option<Sender<()>>,
        has_killed: impl Fn() + Send + 'static,
    ) -> Result<Arc<Sandbox>, DockerError> {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let is_new = !self.knows(&uid);
        let slot = lock(&self.inner.pods).entry(uid.clone()).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some(known) = &*slot
            && self.pid(&known.id).await? == Some(known.pid)
        {
            return Ok(known.clone());
        }
        // Drop the old network first: an address can have only one.
        if slot.take().is_some() {
            *lock(&self.inner.renewals).entry(uid.clone()).or_default() += 1;
        }
        self.write_files(pod, address)?;
        let name = sandbox_name(pod);
        let running = if is_new { None } else { self.pid(&name).await? };
        let (id, pid) = match running {
            Some(pid) => {
                settled(pid).await?;
                (self.id(&name).await?, pid)
            }
            None => {
                if !is_new {
                    let labels = [format!("{POD_UID}={uid}"), format!("{KIND}=container")];
                    if self.listed(&labels).await?.iter().any(|(_, _, unstarted)| !unstarted) {
                        // A sandbox from a previous run of the agent counts too, but only once, however many attempts
                        // the new one takes.
                        lock(&self.inner.renewals).entry(uid.clone()).or_insert(1);
                    }
                    // Remove a sandbox that exists but is not running.
                    self.remove(&name).await?;
                    if self.end_containers(&uid).await? {
                        has_killed();
                    }
                }
                self.make_sandbox(pod, &name, is_made).await?
            }
        };
        let network = match spec(pod).host_network {
            Some(true) => None,
            _ => {
                let namespace = Arc::new(NetNs::of_process(pid).map_err(|source| DockerError::File {
                    path: format!("/proc/{pid}/ns/net").into(),
                    source,
                })?);
                let (local, entered) = (&self.inner.local, namespace.clone());
                Some((entered, local.house(identity(pod, address, local), namespace)))
            }
        };
        let watcher = tokio::spawn(self.clone().watch_sandbox(uid, id.clone(), has_killed));
        let sandbox = Arc::new(Sandbox { id, pid, network, _watcher: AbortOnDropHandle::new(watcher) });
        *slot = Some(sandbox.clone());
        Ok(sandbox)
    }

    /// How often this run of the agent has found the pod's sandbox dead.
    pub fn renewals(&self, uid: &str) -> u32 {
        lock(&self.inner.renewals).get(uid).copied().unwrap_or(0)
    }

    /// Kills the pod's containers when their sandbox exits. The first one to restart creates the next sandbox.
    async fn watch_sandbox(self, uid: String, id: String, has_killed: impl Fn() + Send + 'static) {
        loop {
            container::end(&self, &id).await;
            let Some(slot) = lock(&self.inner.pods).get(&uid).cloned() else { return };
            // Hold the lock, so that no container starts in a new sandbox meanwhile.
            let slot = slot.lock().await;
            if slot.as_ref().is_none_or(|current| current.id != id) {
                return;
            }
            match self.end_containers(&uid).await {
                Ok(true) => return has_killed(),
                Ok(false) => return,
                Err(error) => {
                    tracing::warn!(sandbox = id, %error, "failed to stop the containers of an exited sandbox")
                }
            }
            drop(slot);
            tokio::time::sleep(container::RETRY).await;
        }
    }

    /// Kills the containers still running in the network of an exited sandbox, so that they restart in the next one.
    /// Uses SIGKILL, since a graceful exit would count as successful completion. Returns whether any was running.
    async fn end_containers(&self, uid: &str) -> Result<bool, DockerError> {
        let mut has_killed = false;
        let labels = [format!("{POD_UID}={uid}")];
        for (_, id, _) in self.listed(&labels).await? {
            match self.inner.client.kill_container(&id, None::<KillContainerOptions>).await {
                // It was removed, or is not running.
                Err(ApiError::DockerResponseServerError { status_code: 404 | 409, .. }) => {}
                Err(error) => return Err(error.into()),
                Ok(()) => has_killed = true,
            }
        }
        Ok(has_killed)
    }

    fn write_files(&self, pod: &Pod, address: IpAddr) -> Result<(), DockerError> {
        let directory = self.inner.directory.join(pod.metadata.uid.as_deref().unwrap_or_default());
        // Either file may be missing on the host.
        let of_machine = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        files::write(&directory.join("hosts"), &files::hosts(pod, address, || of_machine("/etc/hosts")))?;
        files::write(
            &directory.join("resolv.conf"),
            &files::resolv_conf(pod, || of_machine("/etc/resolv.conf")),
        )
    }

    /// The PID of a container; `None` if it is not running.
    async fn pid(&self, container: &str) -> Result<Option<u32>, DockerError> {
        let found = match self.inner.client.inspect_container(container, None).await {
            Ok(found) => found,
            Err(error) if is_missing(&error) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let pid = found.state.and_then(|state| state.pid).and_then(|pid| u32::try_from(pid).ok());
        Ok(pid.filter(|pid| *pid != 0))
    }

    async fn id(&self, name: &str) -> Result<String, DockerError> {
        let found = self.inner.client.inspect_container(name, None).await?;
        Ok(found.id.unwrap_or_default())
    }

    async fn make_sandbox(
        &self,
        pod: &Pod,
        name: &str,
        is_made: Option<Sender<()>>,
    ) -> Result<(String, u32), DockerError> {
        files::check_hostname(pod).map_err(DockerError::Call)?;
        let by_sandbox = &self.inner.sandboxes_make_networks;
        let (network, is_known) = match (Network::of(pod), by_sandbox.get()) {
            (Network::BySandbox, Some(false)) => (Network::ByDaemon, true),
            (Network::BySandbox, known) => (Network::BySandbox, known.is_some()),
            (network, _) => (network, true),
        };
        // The very first sandbox may have to be recreated, so its containers must wait.
        let (early, _late) = if is_known { (is_made, None) } else { (None, is_made) };
        match self.run_sandbox(pod, name, network, early).await {
            Err(error) if !is_known => {
                self.remove(name).await?;
                let made = self.run_sandbox(pod, name, Network::ByDaemon, None).await?;
                tracing::info!(%error, "the sandbox cannot create its own network namespace; using Docker's, which starts \
                 more slowly");
                // A concurrent sandbox may have set this already.
                by_sandbox.set(false).ok();
                Ok(made)
            }
            Ok(made) if !is_known => {
                by_sandbox.set(true).ok();
                Ok(made)
            }
            other => other,
        }
    }

    async fn run_sandbox(
        &self,
        pod: &Pod,
        name: &str,
        network: Network,
        is_made: Option<Sender<()>>,
    ) -> Result<(String, u32), DockerError> {
        let body = create_request::sandbox(pod, &self.inner.directory, network);
        let id = match self.create(name, body.clone()).await {
            Err(DockerError::Call(message)) if message.contains("No such image") => {
                self.load_pause().await?;
                self.create(name, body).await?
            }
            other => other?,
        };
        drop(is_made);
        self.inner.client.start_container(&id, None::<StartContainerOptions>).await?;
        let pid = self.pid(&id).await?;
        let pid = pid.ok_or_else(|| {
            DockerError::Call("the pod's sandbox exited immediately after starting".to_owned())
        })?;
        settled(pid).await?;
        if network == Network::BySandbox {
            let opened = async { Arc::new(NetNs::of_process(pid)?).open_to_all_users().await };
            // Not fatal: most pods do not need this.
            if let Err(error) = opened.await {
                tracing::warn!(sandbox = name, %error, "failed to allow privileged ports and ping for non-root users in the pod");
            }
        }
        Ok((id, pid))
    }

    async fn load_pause(&self) -> Result<(), DockerError> {
        let architecture = &self.inner.architecture;
        let unknown = || {
            DockerError::Call(format!("no sandbox image is available for the architecture {architecture}"))
        };
        let archive = pause::image(architecture).ok_or_else(unknown)?;
        let archive = archive.map_err(|error| DockerError::Call(error.to_string()))?;
        let loaded = self.load(pause::IMAGE, stream::iter([archive.into()])).await;
        loaded.map(|_| ()).map_err(|error| DockerError::Call(error.to_string()))
    }

    pub(crate) async fn create(
        &self,
        name: &str,
        mut body: ContainerCreateBody,
    ) -> Result<String, DockerError> {
        // Without the capability, as inside some containers, a container with a negative OOM score would fail to start.
        let score = body.host_config.as_mut().and_then(|host| host.oom_score_adj.as_mut());
        if let Some(score) = score.filter(|_| !may_lower_oom_score()) {
            *score = (*score).max(0);
        }
        let options = CreateContainerOptions { name: Some(name.to_owned()), ..Default::default() };
        Ok(self.inner.client.create_container(Some(options), body).await?.id)
    }
}

/// Whether this process may set a negative OOM score adjustment.
fn may_lower_oom_score() -> bool {
    capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_RESOURCE))
}

/// Waits until a sandbox has dropped its privileges, which it does after creating its network. A container that joined
/// earlier would be on the host network.
async fn settled(pid: u32) -> Result<(), DockerError> {
    let path = PathBuf::from(format!("/proc/{pid}/status"));
    let until = Instant::now() + SETTLED_AFTER;
    while Instant::now() < until {
        let status = std::fs::read_to_string(&path);
        let status = status.map_err(|source| DockerError::File { path: path.clone(), source })?;
        let user = status.lines().find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next());
        let user = user.and_then(|user| user.parse::<u64>().ok());
        let remapped = || {
            host_user(
                &std::fs::read_to_string(path.with_file_name("uid_map")).unwrap_or_default(),
                pause::NOBODY.into(),
            )
        };
        if user == Some(pause::NOBODY.into()) || user == Some(remapped()) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Err(DockerError::Call("the pod's sandbox did not create its network namespace".to_owned()))
}

/// Maps a container's user ID to the host's, using the container's `uid_map` (user_namespaces(7)).
fn host_user(map: &str, user: u64) -> u64 {
    let mapped = map.lines().find_map(|line| {
        let mut numbers = line.split_whitespace().filter_map(|number| number.parse::<u64>().ok());
        let (inside, outside, count) = (numbers.next()?, numbers.next()?, numbers.next()?);
        (inside..inside + count).contains(&user).then(|| outside + (user - inside))
    });
    mapped.unwrap_or(user)
}
