//! From flags and a data directory to a started node, for `isopod node` and `isopod server --with-node`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;
use isopod_control::membership::join;
use isopod_control::membership::local::LocalNodes;
use isopod_control::membership::protocol::{self, NodeRequest};
use isopod_control::membership::ranges::{AddressPlan, Owner};
use isopod_control::membership::token::JoinToken;
use isopod_node::docker::Choice;
use isopod_node::known::Known;
use isopod_node::pressure::Thresholds;
use isopod_node::proxy::Sharing;
use isopod_node::run::{Config, Node, Options};
use jiff::Timestamp;

use super::address;
use super::identity::{self, Joined};
use crate::{compile, kubelet, logging, network};

/// The flags that both commands have.
#[derive(clap::Args, Clone)]
pub(crate) struct Flags {
    /// Address of this machine for other nodes, node ports and load balancers [default: the one that the node had; for a
    /// new node, the one that routes to its member]
    #[arg(long, env = "ISOPOD_ADDRESS", value_name = "A")]
    address: Option<IpAddr>,
    /// TCP port for traffic from other nodes; 0 takes any free one [default: 15008, or any free one on a loopback address]
    #[arg(long, env = "ISOPOD_LINK_PORT", value_name = "PORT")]
    link_port: Option<u16>,
    /// Address that answers for every Service as http://<service>.<namespace>.localhost; port 0 takes any free one
    #[arg(long, env = "ISOPOD_INGRESS", value_name = "A")]
    ingress: Option<SocketAddr>,
    /// Socket of the Docker daemon that runs other images than WebAssembly, or none [default: /var/run/docker.sock if
    /// it is there]
    #[arg(long, env = "DOCKER_HOST", value_name = "SOCKET")]
    docker: Option<String>,
    #[command(flatten)]
    network: network::Args,
    #[command(flatten)]
    kubelet: kubelet::Args,
    #[command(flatten)]
    eviction: kubelet::Eviction,
    #[command(flatten)]
    wasm: compile::RuntimeArgs,
}

/// A node whose flags were checked against its directory and this machine.
pub(crate) struct Setup {
    flags: Flags,
    data_dir: PathBuf,
    pub(crate) name: String,
    pod_cidr: Option<Ipv4Net>,
    joined: Option<Joined>,
}

impl Setup {
    /// Reads the directory and reports the flags that have no effect on it. Writes nothing.
    pub(crate) fn new(
        flags: Flags,
        data_dir: PathBuf,
        name: Option<String>,
        pod_cidr: Option<Ipv4Net>,
    ) -> anyhow::Result<Setup> {
        let Some(mut joined) = identity::read(&data_dir)? else {
            flags.address.map(address::check_local).transpose()?;
            return Ok(Setup {
                flags,
                data_dir,
                name: name.map_or_else(host_name, Ok)?,
                pod_cidr,
                joined: None,
            });
        };
        let range = pod_cidr.map(|range| range.to_string());
        for (what, wanted, kept) in
            [("name", name, &joined.name), ("pod range", range, &joined.given.pod_cidr)]
        {
            if let Some(wanted) = wanted.filter(|wanted| wanted != kept) {
                logging::tell(format_args!(
                    "note: the {what} {wanted} has no effect: this node joined with {kept}. To change it, drain and delete the node, remove its node.json and join again"
                ));
            }
        }
        if let Some(address) = flags.address.filter(|address| *address != joined.address) {
            let mut plan = AddressPlan::default();
            plan.add(Owner::Services, stored_range(&joined.given.service_cidr)?);
            plan.add(Owner::Node(joined.name.clone()), stored_range(&joined.given.pod_cidr)?);
            plan.check_address(address)?;
            joined.address = address;
        }
        address::check_local(joined.address)?;
        let mut members = joined.given.servers.iter().filter_map(|server| server.parse().ok());
        if joined.address.is_loopback() && members.any(address::is_remote) {
            logging::tell(format_args!(
                "warning: nodes on other machines cannot reach this node at {}: give an address of this machine with --address",
                joined.address
            ));
        }
        Ok(Setup { flags, data_dir, name: joined.name.clone(), pod_cidr, joined: Some(joined) })
    }

    /// Whether the node has yet to join.
    pub(crate) fn is_new(&self) -> bool {
        self.joined.is_none()
    }

    /// Whether the node ends its pods when it is stopped.
    pub(crate) fn drains(&self) -> bool {
        !self.flags.kubelet.shutdown_grace_period.is_zero()
    }

    /// Starts a node in a process of its own. A new one first joins through one of `servers`.
    pub(super) async fn start_alone(
        mut self,
        servers: &[String],
        token: Option<&str>,
    ) -> anyhow::Result<Node> {
        let joined = match (self.joined.take(), token) {
            (Some(joined), None) => joined,
            (Some(joined), Some(_)) => {
                logging::tell(format_args!(
                    "note: the folder has node {} of a cluster already: it goes on, --token does nothing",
                    joined.name
                ));
                joined
            }
            (None, Some(token)) if !servers.is_empty() => {
                let token = token.parse().context("cannot use the token given with --token")?;
                self.join(servers, &token).await.context("cannot join the cluster")?
            }
            (None, _) => bail!(
                "{} has no node yet: to join a cluster, name a member with --server HOST:6443 and give what `isopod token create --role node` prints there with --token",
                self.data_dir.display()
            ),
        };
        self.start(joined, servers).await
    }

    /// Starts the node of the member whose API is at `api`. Only its first start needs a quorum.
    ///
    /// It uses the API over the network like any node, so that it can switch to another member.
    pub(crate) async fn start_with_member(mut self, member: LocalNodes, api: String) -> anyhow::Result<Node> {
        let (address, range, known) = match self.joined.take() {
            Some(joined) => (joined.address, stored_range(&joined.given.pod_cidr)?, joined.given.servers),
            None => {
                let address = address::for_joining(self.flags.address, &api).await?;
                let range = member.enroll(&self.name, address, self.pod_cidr).await;
                (address, range.context("the node cannot join the cluster")?, Vec::new())
            }
        };
        let mut given = member.identity(&self.name, range)?;
        drop(member);
        // A member that is fetching its state again knows no others yet.
        if given.servers.is_empty() {
            given.servers = known;
        }
        let joined = Joined::new(self.name.clone(), address, given);
        self.start(joined, &[api]).await
    }

    async fn join(&self, servers: &[String], token: &JoinToken) -> anyhow::Result<Joined> {
        let mut failure = anyhow::anyhow!("no member was named");
        for server in servers {
            match self.join_through(server, token).await {
                // What one member refuses, all do.
                Err(error) if !matches!(error.downcast_ref(), Some(join::Error::Refused { .. })) => {
                    failure = error
                }
                result => return result,
            }
        }
        Err(failure)
    }

    async fn join_through(&self, server: &str, token: &JoinToken) -> anyhow::Result<Joined> {
        let request = NodeRequest {
            version: protocol::VERSION,
            token: token.credential.to_string(),
            name: self.name.clone(),
            address: address::for_joining(self.flags.address, server).await?,
            time: Timestamp::now().as_second(),
            pod_cidr: self.pod_cidr.map(|range| range.to_string()),
        };
        let given = join::join_as_node(server, token.authority, &request).await?;
        Ok(Joined::new(request.name, request.address, given))
    }

    async fn start(self, joined: Joined, preferred: &[String]) -> anyhow::Result<Node> {
        let Setup { flags, data_dir, name, .. } = self;
        if let Err(error) = identity::write(&data_dir, &joined) {
            // A full disk does not keep a node from restarting.
            if identity::read(&data_dir)?.is_none_or(|stored| stored.address != joined.address) {
                return Err(error.context("cannot store the node's identity"));
            }
            tracing::warn!(error = &*error as &dyn std::error::Error, "node.json is not updated");
        }
        let mut options = Options::default();
        options.link_port = flags.link_port;
        options.service_cidr = Some(joined.given.service_cidr.parse()?);
        let node = Node::start_with(config(&flags, data_dir, joined, preferred)?, options).await;
        node.with_context(|| format!("node {name} did not start"))
    }
}

fn stored_range(text: &str) -> anyhow::Result<Ipv4Net> {
    text.parse().with_context(|| format!("node.json is damaged: {text:?} is not a range"))
}

fn config(flags: &Flags, data_dir: PathBuf, joined: Joined, preferred: &[String]) -> anyhow::Result<Config> {
    let runtime = compile::runtime(data_dir.join("code"), &flags.wasm)?;
    let (folder, known_before) = (data_dir.clone(), joined.clone());
    let keep = move |known: &Known| {
        identity::keep(&folder, known_before.clone(), known)
            .map_err(|error| std::io::Error::other(format!("{error:#}")))
    };
    let Joined { name, address, given, .. } = joined;
    let mut servers = preferred.to_vec();
    servers.extend(given.servers.into_iter().filter(|server| !preferred.contains(server)));
    let servers: Vec<String> = servers.iter().map(|server| format!("https://{server}")).collect();
    Ok(Config {
        name,
        data_dir,
        server: servers.join(","),
        beside: None,
        authority_pem: given.authority_pem,
        client_certificate_pem: given.client_certificate_pem,
        client_key_pem: given.client_key_pem,
        server_certificate_pem: given.server_certificate_pem,
        server_key_pem: given.server_key_pem,
        address,
        pod_cidr: given.pod_cidr,
        ingress: flags.ingress,
        // Other nodes of the cluster may be on this machine too.
        sharing: Sharing::WithOtherNodes,
        runtime,
        docker: Choice::of(flags.docker.as_deref()),
        egress: flags.network.egress(),
        eviction: flags.eviction.config(Thresholds::of_kubelet),
        leave: flags.kubelet.leave(),
        keep: Some(Arc::new(keep)),
    })
}

fn host_name() -> anyhow::Result<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .context("the host's name cannot be read: name the node with --name")?;
    Ok(name.trim().to_lowercase())
}
