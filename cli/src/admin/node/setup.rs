//! Starts a node from its flags and data directory, for `isopod node` and `isopod server --with-node`.

use std::fs::File;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;
use isopod_agent::pressure::Thresholds;
use isopod_control::encryption::{DEFAULT_KEY_FILE, Keyring};
use isopod_control::membership::join::{self, Intent};
use isopod_control::membership::local::LocalNodes;
use isopod_control::membership::protocol::{self, NodeRequest};
use isopod_control::membership::ranges::{AddressPlan, Owner};
use isopod_control::membership::token::JoinToken;
use isopod_docker::Choice;
use isopod_node::run::{CacheKeys, Config, LocalIssuer, Node, Options};
use isopod_node_client::persist::PersistedState;
use isopod_node_net::listener::Sharing;
use isopod_wasm::Runtime;
use jiff::Timestamp;

use super::address;
use super::identity::{self, Identity};
use crate::admin::{compile, egress, kubelet};
use crate::output;

/// Flags shared by both commands.
#[derive(clap::Args, Clone)]
pub(crate) struct Flags {
    /// Address of this machine for other nodes, node ports and load balancers [default: the stored address; for a new
    /// node, the one that routes to its member]
    #[arg(long, env = "ISOPOD_ADDRESS", value_name = "ADDRESS")]
    address: Option<IpAddr>,
    /// TCP port for traffic from other nodes; 0 picks a free port [default: 15008, or a free port on a loopback address]
    #[arg(long, env = "ISOPOD_LINK_PORT", value_name = "PORT")]
    link_port: Option<u16>,
    /// Listen address that exposes every Service as http://<service>.<namespace>.localhost; port 0 picks a free port
    #[arg(long, env = "ISOPOD_INGRESS", value_name = "ADDRESS")]
    ingress: Option<SocketAddr>,
    /// Docker socket for container images, or "none" [default: /var/run/docker.sock if it exists]
    #[arg(long, env = "DOCKER_HOST", value_name = "SOCKET")]
    docker: Option<String>,
    /// Key that encrypts the node's cache (docs/encryption.md) [default: encryption.key in the node's directory]
    #[arg(long, env = "ISOPOD_CACHE_KEY_FILE", value_name = "FILE")]
    cache_key_file: Option<PathBuf>,
    #[command(flatten)]
    labels: super::labels::LabelFlags,
    #[command(flatten)]
    public: crate::admin::public::Listeners,
    #[command(flatten)]
    network: egress::Args,
    #[command(flatten)]
    telemetry: crate::admin::telemetry::Args,
    #[command(flatten)]
    kubelet: kubelet::Args,
    #[command(flatten)]
    eviction: kubelet::Eviction,
    #[command(flatten)]
    wasm: compile::RuntimeArgs,
    #[command(flatten)]
    registries: crate::admin::registry::NodeArgs,
}

/// A node whose flags were checked against its directory and this machine.
pub(crate) struct Setup {
    flags: Flags,
    data_dir: PathBuf,
    pub(crate) name: String,
    pod_cidr: Option<Ipv4Net>,
    joined: Option<Identity>,
    /// The directory lock, held from the first start onwards.
    lock: Option<File>,
    /// Reused across start attempts, because it reserves a lot of address space.
    runtime: Option<Runtime>,
}

impl Setup {
    /// Reads the directory and reports the flags that have no effect on it. Writes nothing.
    pub(crate) fn new(
        flags: Flags,
        data_dir: PathBuf,
        name: Option<String>,
        pod_cidr: Option<Ipv4Net>,
    ) -> anyhow::Result<Setup> {
        flags.network.warn();
        // A mistake in the file must not use up the join token.
        flags.registries.read()?;
        flags.cache_key_file.as_deref().map(Keyring::read).transpose()?;
        let Some(mut joined) = identity::read(&data_dir)? else {
            flags.address.map(address::check_local).transpose()?;
            return Ok(Setup {
                flags,
                data_dir,
                name: name.map_or_else(host_name, Ok)?,
                pod_cidr,
                joined: None,
                lock: None,
                runtime: None,
            });
        };
        let range = pod_cidr.map(|range| range.to_string());
        for (what, wanted, kept) in
            [("name", name, &joined.name), ("pod range", range, &joined.grant.pod_cidr)]
        {
            if let Some(wanted) = wanted.filter(|wanted| wanted != kept) {
                output::note(format_args!(
                    "note: the {what} {wanted} has no effect: this node joined with {kept}. To change it, drain and delete the node, remove its node.json and join again"
                ));
            }
        }
        if let Some(address) = flags.address.filter(|address| *address != joined.address) {
            let mut plan = AddressPlan::default();
            plan.add(Owner::Services, stored_range(&joined.grant.service_cidr)?);
            plan.add(Owner::Node(joined.name.clone()), stored_range(&joined.grant.pod_cidr)?);
            plan.check_address(address)?;
            joined.address = address;
        }
        flags.address.map(address::check_local).transpose()?;
        let mut members = joined.grant.servers.iter().filter_map(|server| server.parse().ok());
        if joined.address.is_loopback() && members.any(address::is_remote) {
            address::warn_loopback(joined.address);
        }
        let name = joined.name.clone();
        Ok(Setup { flags, data_dir, name, pod_cidr: None, joined: Some(joined), lock: None, runtime: None })
    }

    /// Opens the files that the flags refer to, as startup does.
    pub(crate) fn check_files(&self) -> anyhow::Result<()> {
        self.flags.public.config()?;
        self.flags.telemetry.open().map(drop)
    }

    /// Checks that the stored address still belongs to this machine.
    pub(super) fn check_address(&self) -> anyhow::Result<()> {
        self.joined.as_ref().map_or(Ok(()), |joined| address::check_local(joined.address))
    }

    /// Checks that the node of a member that joins through `server` could start on this machine, and returns the name,
    /// address and pod range that it would register.
    pub(crate) async fn prepare_join(&self, server: &str) -> anyhow::Result<Intent> {
        self.check_files()?;
        let (flags, public) = (&self.flags, self.flags.public.config()?);
        let address = address::for_joining(flags.address, server).await?;
        let link_port = flags.link_port.or((!address.is_loopback()).then_some(isopod_spec::node::LINK_PORT));
        let link = link_port.map(|port| SocketAddr::new(address, port));
        for listener in [public.http, public.https, flags.ingress, link].into_iter().flatten() {
            TcpListener::bind(listener).with_context(|| format!("cannot listen on {listener}"))?;
        }
        if let Choice::At(socket) = Choice::of(flags.docker.as_deref()) {
            UnixStream::connect(&socket)
                .with_context(|| format!("cannot connect to Docker at {}", socket.display()))?;
        }
        Ok(Intent {
            node_name: Some(self.name.clone()),
            node_address: flags.address,
            node_pod_cidr: self.pod_cidr.map(|range| range.to_string()),
            ..Intent::default()
        })
    }

    /// Whether the node has yet to join.
    pub(crate) fn is_new(&self) -> bool {
        self.joined.is_none()
    }

    /// Whether the node terminates its pods when it stops.
    pub(crate) fn drains(&self) -> bool {
        !self.flags.kubelet.shutdown_grace_period.is_zero()
    }

    /// Starts a node in a process of its own. A new one first joins through one of `servers`.
    pub(super) async fn start_alone(
        &mut self,
        servers: &[String],
        token: Option<&str>,
    ) -> anyhow::Result<Node> {
        let joined = match (self.joined.take(), token) {
            (Some(joined), None) => joined,
            (Some(joined), Some(_)) => {
                output::note(format_args!(
                    "note: --token has no effect: the data directory already belongs to node {}",
                    joined.name
                ));
                joined
            }
            (None, Some(token)) if !servers.is_empty() => {
                let token = crate::admin::token::parse(token)?;
                self.join(servers, &token).await.context("cannot join the cluster")?
            }
            (None, _) => bail!(
                "{} has no node yet: to join a cluster, pass --server HOST:6443 and a --token from `isopod token create --role node`",
                self.data_dir.display()
            ),
        };
        self.store(&joined)?;
        self.start(joined, servers, Options::default()).await
    }

    /// Starts the node of the member whose API is at `api`. Only its first start needs a quorum.
    ///
    /// It uses the API over the network like any node, so that it can switch to another member.
    pub(crate) async fn start_with_member(
        &mut self,
        member: LocalNodes,
        api: String,
        enrol: bool,
    ) -> anyhow::Result<Node> {
        let stored = self.joined.as_ref();
        // Like its member, the node follows the machine to a new address.
        let address = match stored.map(|joined| joined.address).filter(|at| address::check_local(*at).is_ok())
        {
            Some(address) => address,
            None => address::for_joining(self.flags.address, &api).await?,
        };
        let range = match stored.map(|joined| stored_range(&joined.grant.pod_cidr)).transpose()? {
            Some(range) if !enrol && !member.lacks(&self.name, range) => range,
            previous => {
                let range = member.enroll_or_take_over(&self.name, address, self.pod_cidr, previous).await;
                range.context("cannot register the node")?
            }
        };
        let mut grant = member.identity(&self.name, range)?;
        let issuer = issuer(&member, self.name.clone());
        drop(member);
        // A member that is being reseeded has no list of members yet.
        if let Some(stored) = stored.filter(|_| grant.servers.is_empty()) {
            grant.servers.clone_from(&stored.grant.servers);
        }
        let (joined, mut options) = (Identity::new(self.name.clone(), address, grant), Options::default());
        options.issuer = Some(issuer);
        options.registration.has_new_directory = self.is_new();
        if !self.is_new() {
            self.store(&joined)?;
        }
        let node = self.start(joined.clone(), &[api], options).await?;
        // A new node is stored only after it has registered, so that a rejected name can still be changed.
        self.store(&joined)?;
        self.joined = Some(joined);
        Ok(node)
    }

    async fn join(&self, servers: &[String], token: &JoinToken) -> anyhow::Result<Identity> {
        let mut failure = anyhow::anyhow!("no --server was given");
        for server in servers {
            match self.join_through(server, token).await {
                // If one member rejects the request, all would.
                Err(error) if !matches!(error.downcast_ref(), Some(join::Error::Refused { .. })) => {
                    failure = error
                }
                result => return result,
            }
        }
        Err(failure)
    }

    async fn join_through(&self, server: &str, token: &JoinToken) -> anyhow::Result<Identity> {
        let request = NodeRequest {
            version: protocol::VERSION,
            token: token.credential.to_string(),
            name: self.name.clone(),
            address: address::for_joining(self.flags.address, server).await?,
            time: Timestamp::now().as_second(),
            pod_cidr: self.pod_cidr.map(|range| range.to_string()),
        };
        let grant = join::join_as_node(server, token.authority, &request).await?;
        Ok(Identity::new(request.name, request.address, grant))
    }

    fn lock(&mut self) -> anyhow::Result<()> {
        if self.lock.is_none() {
            self.lock = Some(identity::lock(&self.data_dir)?);
        }
        Ok(())
    }

    fn store(&mut self, joined: &Identity) -> anyhow::Result<()> {
        self.lock()?;
        if let Err(error) = identity::write(&self.data_dir, joined) {
            // A full disk must not prevent a node from restarting.
            if identity::read(&self.data_dir)?.is_none_or(|stored| stored.address != joined.address) {
                return Err(error.context("cannot store the node's identity"));
            }
            tracing::warn!(error = &*error as &dyn std::error::Error, "failed to update node.json");
        }
        Ok(())
    }

    async fn start(
        &mut self,
        joined: Identity,
        preferred: &[String],
        mut options: Options,
    ) -> anyhow::Result<Node> {
        self.lock()?;
        let Setup { flags, data_dir, name, runtime, .. } = self;
        let runtime = match runtime {
            Some(runtime) => runtime.clone(),
            None => runtime.insert(compile::runtime(data_dir.join("code"), &flags.wasm)?).clone(),
        };
        options.link_port = flags.link_port;
        options.public = flags.public.config()?;
        options.registration.labels = flags.labels.node_label.iter().cloned().collect();
        options.registration.taints.clone_from(&flags.labels.node_taint);
        options.registries = flags.registries.read()?;
        let keys = match &flags.cache_key_file {
            Some(path) => Keyring::read(path)?,
            None => Keyring::read_or_create(&data_dir.join(DEFAULT_KEY_FILE))?,
        };
        options.cache_keys = CacheKeys(keys.secrets());
        options.telemetry = flags.telemetry.open()?;
        options.service_cidr = Some(joined.grant.service_cidr.parse()?);
        let node =
            Node::start_with(config(flags, data_dir.clone(), runtime, joined, preferred), options).await;
        node.with_context(|| format!("cannot start node {name}"))
    }
}

/// Holds only the CA, so that the member can close its store while the node runs.
fn issuer(member: &LocalNodes, name: String) -> LocalIssuer {
    let (authority, life) = (member.0.authority.clone(), member.0.node_certificate_life);
    LocalIssuer(Arc::new(move || {
        let (client, server) = authority.issue_node_by_name(&name, life)?;
        Ok([client, server].map(|it| isopod_node_client::Identity {
            certificate_pem: it.certificate_pem,
            key_pem: it.key_pem,
        }))
    }))
}

fn stored_range(text: &str) -> anyhow::Result<Ipv4Net> {
    text.parse().with_context(|| format!("node.json is damaged: {text:?} is not a CIDR range"))
}

fn config(
    flags: &Flags,
    data_dir: PathBuf,
    runtime: Runtime,
    joined: Identity,
    preferred: &[String],
) -> Config {
    let (directory, stored) = (data_dir.clone(), joined.clone());
    let persist = move |state: &PersistedState| {
        identity::update(&directory, stored.clone(), state)
            .map_err(|error| std::io::Error::other(format!("{error:#}")))
    };
    let Identity { name, address, grant, .. } = joined;
    let mut servers = preferred.to_vec();
    servers.extend(grant.servers.into_iter().filter(|server| !preferred.contains(server)));
    let servers: Vec<String> = servers.iter().map(|server| format!("https://{server}")).collect();
    Config {
        name,
        data_dir,
        server: servers.join(","),
        beside: None,
        authority_pem: grant.authority_pem,
        client_certificate_pem: grant.client_certificate_pem,
        client_key_pem: grant.client_key_pem,
        server_certificate_pem: grant.server_certificate_pem,
        server_key_pem: grant.server_key_pem,
        address,
        pod_cidr: grant.pod_cidr,
        ingress: flags.ingress,
        // Other nodes of the cluster may be on this machine too.
        sharing: Sharing::WithOtherNodes,
        runtime,
        docker: Choice::of(flags.docker.as_deref()),
        egress: flags.network.egress(),
        eviction: flags.eviction.config(Thresholds::of_kubelet),
        leave: flags.kubelet.shutdown_mode(),
        keep: Some(Arc::new(persist)),
    }
}

fn host_name() -> anyhow::Result<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .context("cannot read the hostname: set the node's name with --name")?;
    Ok(name.trim().to_lowercase())
}
