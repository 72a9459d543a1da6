//! The runtime for Docker containers, which runs images that are not WebAssembly.
//!
//! A pod's containers share the network namespace of its sandbox, a pause container. Every container is labelled with
//! its pod, name and attempt and with this node's data directory, so that a restarted agent finds its own containers
//! and no others.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests have their own clients and servers"))]

mod attach;
mod cgroup;
mod container;
mod create_request;
mod exec;
mod files;
mod image;
mod interface;
mod log_cursor;
mod names;
mod pause;
mod pull;
mod resize;
mod sandbox;
mod security;
mod terminal;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bollard::errors::Error as ApiError;
use bollard::query_parameters::{ListContainersOptions, RemoveContainerOptions};
use isopod_node_net::local::LocalPods;
use isopod_node_net::netns::NetNs;
use isopod_node_pod::bind_mount;
use k8s_openapi::api::core::v1::Pod;
use thiserror::Error;

pub use self::cgroup::Cgroup;
pub use self::container::{Container, Run};
pub use self::create_request::{ContainerSpec, Limits};
pub use self::files::hostname;
pub use self::sandbox::Sandbox;
pub use isopod_images::daemon::{Image, PullError};

/// The daemon's default socket.
pub const DEFAULT_SOCKET: &str = "/var/run/docker.sock";

const HOME: &str = "dev.isopod.home";
const KIND: &str = "dev.isopod.kind";
const ATTEMPT: &str = "dev.isopod.attempt";
const POD_UID: &str = "io.kubernetes.pod.uid";
const POD_NAME: &str = "io.kubernetes.pod.name";
const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
const CONTAINER_NAME: &str = "io.kubernetes.container.name";

/// Timeout for a call, in seconds. Pulls and waits are streams and have none.
const CALL_SECONDS: u64 = 120;

/// Timeout for a ping of the daemon.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// Which Docker daemon a node uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Choice {
    /// Do not use Docker.
    #[default]
    Never,
    /// Use the daemon at this socket if it responds.
    IfThere(PathBuf),
    /// Use the daemon at this socket, and fail to start without it.
    At(PathBuf),
}

impl Choice {
    /// Parses the user's setting: a socket, `none`, or no value, which selects the default socket if it exists.
    pub fn of(setting: Option<&str>) -> Self {
        match setting {
            Some("none") => Self::Never,
            Some(elsewhere) if elsewhere.contains("://") && !elsewhere.starts_with("unix://") => {
                tracing::warn!(
                    docker = elsewhere,
                    "remote Docker daemons are not supported: give the path of a local socket"
                );
                Self::Never
            }
            Some(socket) => Self::At(socket.trim_start_matches("unix://").into()),
            None if Path::new(DEFAULT_SOCKET).exists() => Self::IfThere(DEFAULT_SOCKET.into()),
            None => Self::Never,
        }
    }
}

/// The Docker daemon of this machine. A cheap handle.
#[derive(Clone)]
pub struct Docker {
    inner: Arc<Inner>,
}

struct Inner {
    client: bollard::Docker,
    socket: PathBuf,
    /// The directory for files mounted into containers. It also distinguishes this node's containers from others.
    directory: PathBuf,
    /// The daemon's data root, where it stores images.
    data: PathBuf,
    version: String,
    architecture: String,
    /// The daemon's security features, such as `name=apparmor`.
    security_options: Vec<String>,
    local: LocalPods,
    /// Whether sandboxes can create their own network namespace with this daemon; determined by the first sandbox.
    sandboxes_make_networks: OnceLock<bool>,
    /// Pods that have, or may have, containers in the daemon.
    pods: Mutex<HashMap<String, sandbox::SandboxSlot>>,
    /// How often each pod's sandbox was found dead. Pods with a count of zero have no entry.
    renewals: Mutex<HashMap<String, u32>>,
}

/// Why Docker is unusable, or an operation failed.
#[derive(Debug, Error)]
pub enum DockerError {
    /// No Docker daemon listens on the socket.
    #[error("failed to connect to the Docker daemon at {socket}: {reason}")]
    Unreachable {
        /// The socket.
        socket: PathBuf,
        /// The connection error.
        reason: String,
    },
    /// This process lacks a required privilege.
    #[error(
        "failed to enter a network namespace ({reason}): the node must run as root to run Docker \
         containers; pass --docker none to run without them"
    )]
    NotAllowed {
        /// The kernel's error.
        reason: String,
    },
    /// The daemon rejected the request, or did not respond.
    #[error("{0}")]
    Call(String),
    /// The daemon created the container, but failed to start it.
    #[error("{0}")]
    CannotRun(String),
    /// A file for a container could not be written.
    #[error("{path}: {source}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

impl From<ApiError> for DockerError {
    fn from(error: ApiError) -> Self {
        Self::Call(error_message(&error))
    }
}

/// The daemon's error message, without the client library's wrapping.
fn error_message(error: &ApiError) -> String {
    match error {
        ApiError::DockerResponseServerError { message, .. } => message.clone(),
        other => format!("request to the Docker daemon failed: {}", isopod_retry::chain(other)),
    }
}

fn is_missing(error: &ApiError) -> bool {
    matches!(error, ApiError::DockerResponseServerError { status_code: 404, .. })
}

/// A container created by a previous run of the agent.
pub struct Found {
    id: String,
    /// It was created, but never started.
    pub unstarted: bool,
}

impl Docker {
    /// Connects to the daemon at `socket`. Files for containers are stored in `directory`, and pods' network namespaces
    /// are registered in `local`.
    pub async fn connect(socket: &Path, directory: PathBuf, local: LocalPods) -> Result<Self, DockerError> {
        let unreachable = |error: ApiError| DockerError::Unreachable {
            socket: socket.to_owned(),
            reason: error_message(&error),
        };
        let path = socket.to_string_lossy();
        let client = bollard::Docker::connect_with_unix(&path, CALL_SECONDS, bollard::API_DEFAULT_VERSION);
        let client = client.map_err(unreachable)?.negotiate_version().await.map_err(unreachable)?;
        let version = client.version().await.map_err(unreachable)?;
        if version.components.iter().flatten().any(|component| component.name.starts_with("Podman")) {
            return Err(DockerError::Call(format!(
                "{path} is Podman's socket, and Podman is not supported: name a Docker daemon's socket with --docker, or pass \
                 --docker none"
            )));
        }
        let info = client.info().await.map_err(unreachable)?;
        // With userns-remap, the daemon refuses the host network that a sandbox needs to create its own.
        let remaps_users = info.security_options.iter().flatten().any(|option| option == "name=userns");
        let entered = NetNs::may_enter().await;
        entered.map_err(|error| DockerError::NotAllowed { reason: error.to_string() })?;
        let file = |source| DockerError::File { path: directory.clone(), source };
        std::fs::create_dir_all(&directory).map_err(file)?;
        let directory = std::fs::canonicalize(&directory).map_err(file)?;
        bind_mount::forget_all(&directory).map_err(file)?;
        let inner = Inner {
            directory,
            data: info.docker_root_dir.unwrap_or_default().into(),
            client,
            socket: socket.to_owned(),
            version: version.version.unwrap_or_default(),
            architecture: version.arch.unwrap_or_default(),
            security_options: info.security_options.unwrap_or_default(),
            local,
            sandboxes_make_networks: if remaps_users { OnceLock::from(false) } else { OnceLock::new() },
            pods: Mutex::default(),
            renewals: Mutex::default(),
        };
        let docker = Self { inner: Arc::new(inner) };
        docker.load_existing_pods().await?;
        Ok(docker)
    }

    /// Whether the daemon responds to a ping.
    pub async fn answers(&self) -> bool {
        tokio::time::timeout(PING_TIMEOUT, self.inner.client.ping()).await.is_ok_and(|pong| pong.is_ok())
    }

    /// The daemon's version.
    pub fn version(&self) -> &str {
        &self.inner.version
    }

    /// Records the pods that have containers from a previous run of the agent.
    async fn load_existing_pods(&self) -> Result<(), DockerError> {
        for (uid, ..) in self.listed(&[]).await? {
            lock(&self.inner.pods).entry(uid).or_default();
        }
        Ok(())
    }

    /// Whether the pod has, or may have, containers in the daemon.
    pub fn knows(&self, uid: &str) -> bool {
        lock(&self.inner.pods).contains_key(uid)
    }

    /// Finds the container for this attempt, if a previous run of the agent created it.
    pub async fn find(&self, uid: &str, name: &str, attempt: u32) -> Result<Option<Found>, DockerError> {
        let labels =
            [format!("{POD_UID}={uid}"), format!("{CONTAINER_NAME}={name}"), format!("{ATTEMPT}={attempt}")];
        let found = self.listed(&labels).await?.into_iter().next();
        Ok(found.map(|(_, id, unstarted)| Found { id, unstarted }))
    }

    /// Removes the Docker containers left by other attempts of this container.
    pub async fn remove_others(&self, uid: &str, name: &str) -> Result<(), DockerError> {
        let labels = [format!("{POD_UID}={uid}"), format!("{CONTAINER_NAME}={name}")];
        for (_, id, _) in self.listed(&labels).await? {
            self.remove(&id).await?;
        }
        Ok(())
    }

    /// Removes the sandbox of a terminated pod. Its other containers remain for inspection.
    pub async fn end_sandbox(&self, pod: &Pod) -> Result<(), DockerError> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let Some(slot) = lock(&self.inner.pods).get(uid).cloned() else { return Ok(()) };
        let mut slot = slot.lock().await;
        *slot = None;
        self.remove(&names::sandbox_name(pod)).await
    }

    /// Stops and removes all of the pod's containers and files.
    pub async fn remove_pod(&self, uid: &str) -> Result<(), DockerError> {
        if !self.knows(uid) {
            return Ok(());
        }
        let labels = [format!("{POD_UID}={uid}")];
        for (_, id, _) in self.listed(&labels).await? {
            self.remove(&id).await?;
        }
        lock(&self.inner.pods).remove(uid);
        lock(&self.inner.renewals).remove(uid);
        let directory = self.pod_folder(uid);
        match tokio::fs::remove_dir_all(&directory).await {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(DockerError::File { path: directory, source })
            }
            _ => Ok(()),
        }
    }

    /// The directory with the pod's `/etc/hosts`, `/etc/resolv.conf` and termination message files.
    pub fn pod_folder(&self, uid: &str) -> PathBuf {
        self.inner.directory.join(uid)
    }

    /// The UIDs of pods that are not in `known` and have, or may have, containers in the daemon.
    pub fn unknown_pods(&self, known: &HashSet<String>) -> Vec<String> {
        lock(&self.inner.pods).keys().filter(|uid| !known.contains(*uid)).cloned().collect()
    }

    /// The size of the writable layer of each of this node's containers, including exited ones, by pod UID and
    /// container ID.
    pub async fn written(&self) -> Result<HashMap<String, HashMap<String, u64>>, DockerError> {
        let own = vec![format!("{HOME}={}", self.inner.directory.display())];
        let filters = Some(HashMap::from([("label".to_owned(), own)]));
        let options = ListContainersOptions { all: true, size: true, filters, ..Default::default() };
        let all = self.inner.client.list_containers(Some(options)).await?;
        let sizes = all.into_iter().filter_map(|one| {
            Some((one.labels?.remove(POD_UID)?, one.id?, u64::try_from(one.size_rw?).ok()?))
        });
        let mut written: HashMap<_, HashMap<_, _>> = HashMap::new();
        for (uid, id, bytes) in sizes {
            written.entry(uid).or_default().insert(container::prefixed_id(&id), bytes);
        }
        Ok(written)
    }

    /// Lists this node's containers with these labels, as pod UID, container ID, and whether it was never started.
    async fn listed(&self, labels: &[String]) -> Result<Vec<(String, String, bool)>, DockerError> {
        let mut wanted = vec![format!("{HOME}={}", self.inner.directory.display())];
        wanted.extend_from_slice(labels);
        let filters = Some(HashMap::from([("label".to_owned(), wanted)]));
        let options = ListContainersOptions { all: true, filters, ..Default::default() };
        let all = self.inner.client.list_containers(Some(options)).await?;
        let listed = all.into_iter().filter_map(|one| {
            let uid = one.labels?.remove(POD_UID)?;
            let unstarted = one.state.is_some_and(|state| state.to_string() == "created");
            Some((uid, one.id?, unstarted))
        });
        Ok(listed.collect())
    }

    async fn remove(&self, id: &str) -> Result<(), DockerError> {
        let options = RemoveContainerOptions { force: true, v: true, ..Default::default() };
        match self.inner.client.remove_container(id, Some(options)).await {
            Err(error) if is_missing(&error) => Ok(()),
            // Another call is removing it already.
            Err(ApiError::DockerResponseServerError { status_code: 409, .. }) => Ok(()),
            other => Ok(other?),
        }
    }
}

impl std::fmt::Debug for Docker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Docker").field("version", &self.inner.version).finish_non_exhaustive()
    }
}

/// The lock is never held while anything can panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn podman_is_refused_by_name() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let version = r#"{"ApiVersion":"1.41","Components":[{"Name":"Podman Engine","Version":"4.3.1"}]}"#;
        let _server = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                let response = format!(
                    "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{version}",
                    version.len()
                );
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let error =
            Docker::connect(&socket, directory.path().join("files"), LocalPods::default()).await.unwrap_err();
        assert!(error.to_string().contains("Podman is not supported"), "{error}");
    }
}
