//! Configures, starts and runs a member.

mod admission;
mod begin;
mod image_rights;
mod listen;
mod security;
mod start;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
pub use isopod_apiserver::fairness::Limits;
use isopod_auth::ca::{self, CertificateAuthority, IssuedCertificate};
use isopod_auth::{Identity, tls};
use isopod_cluster::membership::follow::Follower;
use isopod_cluster::membership::local::LocalNodes;
use isopod_cluster::membership::presence::DisconnectReporter;
use isopod_cluster::membership::ranges::PodRange;
use isopod_cluster::membership::record::MemberStore;
use isopod_cluster::membership::version::ClusterVersion;
use isopod_cluster::membership::{data_dir, join};
use isopod_cluster::peers::{Peers, StoreInbound};
use isopod_controllers::{EvictionRates, NodeConfig};
use isopod_raft_store::{BackupError, Driver, DriverError, KeyRange, MemberId, OpenError, Store};
pub use isopod_raft_store::{Saved, Timing, inspect};
use isopod_storage::admission::{InvalidRange, ServiceRange};
use isopod_storage::objects::Objects;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use self::begin::{StartMode, StartOutcome};
pub use self::security::{Security, SecurityError};
use crate::bootstrap;
use crate::leader::Singletons;
pub use crate::serve::InProcessClient;
use crate::serve::{self, Handlers};

/// Name of the administrator's kubeconfig in the data directory.
pub const KUBECONFIG_FILE: &str = "admin.kubeconfig";

/// Options of a member.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory of the member's store, certificates and artifacts.
    pub data_dir: PathBuf,
    /// How to initialize or resume from that directory.
    pub beginning: StartMode,
    /// Where the API listens. Port 0 lets the kernel choose.
    pub listen: SocketAddr,
    /// The listen address for other members; `None` for a single-process cluster.
    pub listen_peers: Option<SocketAddr>,
    /// The host that is advertised instead of the listen addresses.
    pub advertise: Option<String>,
    /// The member's name; `None` keeps its current name, or derives one from its ID.
    pub name: Option<String>,
    /// The range of Service addresses, such as `127.43.0.0/16`; `None` keeps the cluster's, or uses the default.
    pub service_cidr: Option<String>,
    /// The lifetime of node certificates. Nodes renew them after two thirds of it.
    pub node_certificate_life: Duration,
    /// Limits on concurrent requests.
    pub limits: Limits,
}

/// Settings of a member that have defaults.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Options {
    /// Replaces the cluster's pod range; see [`LocalNodes::store_pod_range`].
    pub pod_range: Option<PodRange>,
    /// Raft's heartbeat interval and election timeout.
    pub timing: Timing,
    /// When an unresponsive node is marked unreachable.
    pub nodes: NodeConfig,
    /// How fast pods are evicted from unreachable nodes.
    pub eviction: EvictionRates,
    /// Replaces the Pod Security modes of namespaces without labels.
    pub pod_security: Option<isopod_pod_security::Modes>,
    /// Encryption, auditing, OpenID Connect and certificates. A reference, so that the options stay `Copy`.
    pub security: Option<&'static Security>,
    /// The server that issues certificates for Ingresses and Gateways.
    pub acme: Option<&'static isopod_ingress_controller::AcmeConfig>,
    /// The commit that `/version` reports.
    pub commit: &'static str,
    /// When the registry frees disk space, and how much it leaves.
    pub registry: isopod_registry::Settings,
    /// Keeps the cluster version from rising above this one. `None` allows the newest.
    pub max_cluster_version: Option<ClusterVersion>,
    /// Settings that the cluster checks before it lets this member join.
    #[doc(hidden)]
    pub intent: Option<&'static join::Intent>,
}

impl Options {
    fn cluster_version_limit(&self) -> ClusterVersion {
        self.max_cluster_version.map_or(ClusterVersion::NEWEST, |max| max.min(ClusterVersion::NEWEST))
    }
}

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The directory is empty, and neither creating nor joining a cluster was requested.
    #[error(
        "{} holds no member yet: start a new cluster with --init, or join one with --join HOST:6443 --token T (`isopod token create` on a machine of that cluster creates the token)",
        dir.display()
    )]
    NobodyHome {
        /// The directory.
        dir: PathBuf,
    },
    /// There are no other members to fetch the data from.
    #[error("{} belongs to the only member of its cluster: no other member has its data", dir.display())]
    NobodyToAsk {
        /// The directory.
        dir: PathBuf,
    },
    /// It could not be made the only member.
    #[error("cannot recover as a single-member cluster")]
    Recover(#[from] BackupError),
    /// The cluster has other members, and this configuration cannot reach them.
    #[error("{} belongs to a cluster of several members: start it with `isopod server`", dir.display())]
    NotAlone {
        /// The directory.
        dir: PathBuf,
    },
    /// The cluster uses a different Service range.
    #[error("this cluster's Service range is {stored} and cannot be changed to {asked}: omit --service-cidr")]
    OtherRange {
        /// The range that the cluster was created with.
        stored: ServiceRange,
        /// The range that was requested.
        asked: ServiceRange,
    },
    /// The store records no range, and this one does not match the existing API Service.
    #[error(
        "this cluster's Service range begins at {first}, which does not match {range}: set it with --service-cidr"
    )]
    OtherFirstAddress {
        /// The address of `default/kubernetes`.
        first: std::net::Ipv4Addr,
        /// The requested range, or the default.
        range: ServiceRange,
    },
    /// The member's state is lost, and no other member has it.
    #[error(
        "{} has lost its store, and there is no other member to fetch it from: run `isopod member reset`, and then `isopod backup restore` or start a new cluster",
        dir.display()
    )]
    StoreLost {
        /// The directory.
        dir: PathBuf,
    },
    /// The member's record in the data directory cannot be read or written.
    #[error("cannot use the data directory")]
    Folder(#[from] data_dir::Error),
    /// The member could not join the cluster.
    #[error("cannot join the cluster")]
    Join(#[from] join::Error),
    /// The range of Service addresses is invalid.
    #[error("invalid Service range")]
    ServiceRange(#[from] InvalidRange),
    /// The data directory cannot be used; the message names the file.
    #[error("cannot open the store")]
    Store(#[from] OpenError),
    /// Certificates cannot be read or created.
    #[error("cannot prepare the cluster's certificates")]
    Certificates(#[from] ca::Error),
    /// TLS cannot be set up with them.
    #[error("cannot set up TLS")]
    Tls(#[from] tls::Error),
    /// The registry's directory cannot be used.
    #[error("cannot open the artifact registry")]
    Registry(#[from] isopod_registry::OpenError),
    /// The address is in use or not local.
    #[error("cannot listen on {address}")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// Whether it is the peer address rather than the API address.
        for_members: bool,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A wildcard address cannot be advertised to other members.
    #[error(
        "cannot advertise {address} to other members: set --advertise-address to a host name or address of this machine"
    )]
    Unspecified {
        /// The requested address.
        address: SocketAddr,
    },
    /// The advertised host does not resolve.
    #[error("cannot resolve the advertised address {host}")]
    Advertise {
        /// The host.
        host: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Why [`Member::start_with`] failed. New causes go here, since callers match [`StartError`] exhaustively.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// A cause that [`Member::start`] reports too.
    #[error(transparent)]
    Start(StartError),
    /// A security setting cannot be used.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The start would split the cluster, because other members are running.
    #[error("{0}")]
    Conflict(String),
}

impl<E: Into<StartError>> From<E> for SetupError {
    fn from(error: E) -> Self {
        Self::Start(error.into())
    }
}

/// Why a member stopped working.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The store ended: its disk failed, or its log could not be written.
    #[error("the store failed")]
    Store(#[source] DriverError),
    /// The member was removed from the cluster.
    #[error(
        "member {member} was removed from the cluster: stop the service and run `isopod member reset --data-dir {}`; the machine can then join again with a new token",
        dir.display()
    )]
    Removed {
        /// This member.
        member: MemberId,
        /// Its directory.
        dir: PathBuf,
    },
    /// A listener ended.
    #[error("the listener of {0} failed")]
    Listener(&'static str, #[source] io::Error),
    /// A task panicked; the log has the location.
    #[error("a task of the member panicked")]
    Panicked(#[from] tokio::task::JoinError),
    /// A component exited unexpectedly.
    #[error("{0} exited unexpectedly")]
    Ended(&'static str),
}

impl StartError {
    /// Whether the member's data is damaged, and no other member has a copy.
    pub fn is_damaged(&self) -> bool {
        matches!(self, StartError::Store(OpenError::Damaged { .. }))
    }
}

impl RunError {
    /// Whether the member's data cannot be trusted, so that it must be fetched again from the other members.
    pub fn wants_reseed(&self) -> bool {
        matches!(self, RunError::Store(DriverError::Diverged { .. } | DriverError::Forgot { .. }))
    }

    /// The start mode that restores a trustworthy state, if no operator decision is needed. State that differs from the
    /// majority's, or is older than what the member acknowledged, is fetched from the others. State that is corrupt
    /// only in memory is reloaded from disk.
    pub fn remedy(&self) -> Option<StartMode> {
        match self {
            RunError::Store(DriverError::Diverged { .. } | DriverError::Forgot { .. }) => {
                Some(StartMode::Reseed)
            }
            RunError::Store(DriverError::Unsound) => Some(StartMode::Continue),
            _ => None,
        }
    }
}

/// A member with bound listeners; [`Member::run`] starts serving.
pub struct Member {
    data_dir: PathBuf,
    own: MemberId,
    name: String,
    began: StartOutcome,
    api_address: SocketAddr,
    peer_address: Option<SocketAddr>,
    authority: Arc<CertificateAuthority>,
    kubeconfig: PathBuf,
    certificates: isopod_certificates::Keeper,
    encryption: security::Encryption,
    listener: TcpListener,
    peer_listener: Option<TcpListener>,
    peers: Peers,
    tls: Arc<rustls::ServerConfig>,
    store: Store,
    objects: Objects,
    driver: Driver,
    follower: Follower,
    singletons: Singletons,
    key_value: isopod_kv::Supervisor,
    handlers: Arc<Handlers>,
    /// Ends the API's watches and makes `/readyz` fail: cancelled first when the member stops.
    draining: CancellationToken,
    disconnect_reporter: DisconnectReporter,
}

impl Member {
    /// Runs until `shutdown`, or until a component fails. Stops in order: requests drain, controllers stop, the store
    /// flushes last.
    ///
    /// Boxed, like [`Member::start`], so that it is compiled here and not again in each program that awaits it.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(self.run_parts(shutdown))
    }

    async fn run_parts(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let Member { own, data_dir, store, peers, .. } = self;
        let removed = |own| RunError::Removed { member: own, dir: data_dir.clone() };
        let store_failed = |error| match error {
            DriverError::Removed { .. } => removed(own),
            error => RunError::Store(error),
        };
        let (serving, store_stop) = (self.draining, CancellationToken::new());
        let (peers_result, mut peers_task) = oneshot::channel();
        let run_peers = run_peers(peers.clone(), self.peer_listener, store.clone());
        let driver = self.driver.beside(async { drop(peers_result.send(run_peers.await)) });
        let mut driver = tokio::spawn(driver.run(store_stop.clone()));
        let mut parts = JoinSet::new();
        parts.spawn(part("authorization", self.handlers.access.clone().run(serving.clone())));
        parts.spawn(part("the cluster version", self.handlers.upgrades.clone().run(serving.clone())));
        parts.spawn(part("certificate renewal", self.certificates.run(serving.clone())));
        parts.spawn(part("encryption", self.encryption.run(store.clone(), serving.clone())));
        let (registry, members) = (self.handlers.registry.clone(), store.members());
        parts.spawn(part("registry replication", registry.keep_complete(members, serving.clone())));
        parts.spawn(part(
            "registry garbage collection",
            self.handlers.registry.clone().keep_clean(serving.clone()),
        ));
        parts.spawn(part("the dashboard", self.handlers.dashboard.clone().run(serving.clone())));
        let listener = serve::run(self.listener, self.tls, self.handlers, serving.clone());
        parts.spawn(async {
            listener
                .await
                .map_err(|error| RunError::Listener("the API", error))
                .map(|()| "the API's listener")
        });
        parts.spawn(part("the custom resource watcher", self.objects.follow_kinds(serving.clone())));
        parts.spawn(part("the controllers", self.singletons.run(serving.clone())));
        parts.spawn(part("the node connection monitor", self.disconnect_reporter.run(serving.clone())));
        parts.spawn(part("the membership", self.follower.run(serving.clone())));
        parts.spawn(part("the key-value store", self.key_value.run(serving.clone())));
        let mut has_store = true;
        // Cancel-safe: the handles are polled again below.
        let mut outcome = tokio::select! {
            () = shutdown.cancelled() => Ok(()),
            ended = &mut driver => {
                has_store = false;
                ended?.map_err(store_failed).and(Err(RunError::Ended("the store")))
            }
            // Ignored if it ends along with the driver, whose error gives the cause.
            Ok(error) = &mut peers_task => Err(RunError::Listener("members", error)),
            _ = peers.removed() => Err(removed(own)),
            Some(ended) = parts.join_next() => Err(match ended? {
                Ok(_) if MemberStore::of(&store).is_removed(&store.snapshot(), own) => removed(own),
                Ok(name) => RunError::Ended(name),
                Err(error) => error,
            }),
        };
        serving.cancel();
        while let Some(ended) = parts.join_next().await {
            outcome = outcome.and(ended.map_err(Into::into).flatten().map(drop));
        }
        tracing::info!("requests and controllers have stopped; closing the store");
        store_stop.cancel();
        if has_store {
            let stored = driver.await?.map_err(store_failed);
            outcome = match outcome {
                // Components exit when the store does, and may be observed first. The store's error gives the cause.
                Err(RunError::Ended(_)) => stored.and(outcome),
                _ => outcome.and(stored),
            };
        }
        outcome
    }

    /// Resolves when the bootstrap objects exist: shortly after [`Member::run`] starts in a new cluster, or once a
    /// joining member has received the state.
    pub fn has_state(&self) -> impl Future<Output = ()> + Send + use<> {
        let store = self.store.clone();
        let sign = bootstrap::last_key();
        let access = self.handlers.access.clone();
        async move {
            access.synchronized().await;
            loop {
                let state = store.snapshot();
                if state.get(&sign).is_some() {
                    return;
                }
                match store.watch(KeyRange::key(sign.clone()), state.revision()) {
                    // However the wait ends, the state is checked again.
                    Ok(mut changes) => drop(changes.next().await),
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        }
    }

    /// The member's ID in its cluster.
    pub fn id(&self) -> MemberId {
        self.own
    }

    /// The member's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the member resumed, created a cluster or joined one.
    pub fn began(&self) -> &StartOutcome {
        &self.began
    }

    /// The listen address for other members, with the port that the kernel chose.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.peer_address
    }

    /// Where the API listens, with the port that the kernel chose.
    pub fn api_address(&self) -> SocketAddr {
        self.api_address
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// The cluster's authority, PEM.
    pub fn authority_pem(&self) -> &str {
        self.authority.certificate_pem()
    }

    /// The source for this member's backups.
    pub fn backups(&self) -> isopod_backup::Source {
        self.handlers.backups.clone()
    }

    /// Enrols nodes that run in this process.
    pub fn local_nodes(&self) -> LocalNodes {
        LocalNodes(Arc::clone(&self.handlers.membership))
    }

    /// An API client for a node in this process, authenticated by the node's certificate.
    pub fn beside(&self, node: &IssuedCertificate) -> InProcessClient {
        let identity = Identity::from_certificate(&node.certificate_der());
        InProcessClient { handlers: Arc::clone(&self.handlers), identity: Arc::new(identity) }
    }

    /// The client and server identity of a node on this machine.
    pub fn node_identity(
        &self,
        name: &str,
        address: IpAddr,
    ) -> Result<(IssuedCertificate, IssuedCertificate), ca::Error> {
        self.authority.issue_node(name, address, ca::LIFE)
    }
}

/// Runs a component, and returns its name, for the error if it exits before shutdown.
async fn part(name: &'static str, work: impl Future<Output = ()> + Send) -> Result<&'static str, RunError> {
    work.await;
    Ok(name)
}

/// Exchanges messages with other members until that fails. Without a peer listener it never returns.
async fn run_peers(peers: Peers, listener: Option<TcpListener>, store: Store) -> io::Error {
    let Some(listener) = listener else { return std::future::pending().await };
    let (known, member_store) = (store.clone(), MemberStore::of(&store));
    let is_removed = move |member| member_store.is_removed(&known.snapshot(), member);
    let inbound = Arc::new(StoreInbound { store, is_removed });
    peers.run(listener, inbound).await
}

// Aliases for API compatibility.
#[doc(hidden)]
pub use self::{InProcessClient as Beside, StartMode as Beginning, StartOutcome as Began};
