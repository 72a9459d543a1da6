//! The cluster of `dev` and `demo`: one member and its nodes in one process. The nodes call the API in process.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;
use isopod_agent::agent::shutdown::ShutdownMode;
use isopod_agent::pressure::Thresholds;
use isopod_control::membership::local::LocalNodes;
use isopod_control::membership::ranges::{PREFIX_MAX, parse};
use isopod_control::run::{Config, Limits, Member, StartMode};
use isopod_control::security::ca::{IssuedCertificate, LIFE};
use isopod_docker::Choice;
use isopod_node::run::{Config as NodeConfig, Node, Options};
use isopod_node_net::listener::Sharing;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::banner::Banner;
use super::{compile, dev, logging, ranges};
use crate::client::Connection;
use crate::dashboard::{Gateway, LINK_TTL};
use crate::{output, paths};

/// How long containers have to stop, as with `docker stop`.
const STOP_CONTAINERS: Duration = Duration::from_secs(10);
/// How long the whole cluster may take to stop before the process exits anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The pod range of a new cluster, which its nodes share evenly.
const POD_CIDR: &str = "127.42.0.0/16";
/// The file in the data directory that records the number of nodes.
const NODE_COUNT: &str = "nodes/count";

/// A started cluster; its tasks run until they are stopped.
pub(crate) struct LocalCluster {
    started: Instant,
    api: SocketAddr,
    ingress: SocketAddr,
    public: isopod_node::ingress::Addresses,
    /// The link that signs in to the dashboard.
    dashboard: String,
    kubeconfig: PathBuf,
    log: PathBuf,
    nodes: Vec<String>,
    ready_after: Duration,
    tasks: JoinSet<anyhow::Result<()>>,
    shutdown: CancellationToken,
}

impl LocalCluster {
    /// Starts member and nodes; returns when the API is serving and every node has registered.
    pub(crate) async fn start(args: dev::Args) -> anyhow::Result<LocalCluster> {
        let started = Instant::now();
        let data_dir = std::path::absolute(args.data_dir.clone().unwrap_or_else(paths::data_dir))?;
        logging::to_file(&data_dir)?;
        args.network.warn();
        let is_recorded = check_node_count(&data_dir, args.nodes)?;
        let pods = pod_range(args.pod_cidr.as_deref().unwrap_or(POD_CIDR))?;
        let parts = split(pods, args.nodes)?;
        let config = Config {
            data_dir: data_dir.clone(),
            beginning: StartMode::Found,
            listen: args.listen,
            listen_peers: None,
            advertise: None,
            name: None,
            service_cidr: args.service_cidr.clone(),
            node_certificate_life: LIFE,
            limits: Limits::default(),
        };
        ranges::check(&config, Some(pods)).await?;
        let mut node_options = Options::default();
        node_options.registries = args.registries.read()?;
        node_options.telemetry = args.telemetry.open()?;
        node_options.public = args.public.config()?;
        let mut options = isopod_control::run::Options::default();
        options.commit = crate::version::COMMIT;
        options.registry = args.registry.settings();
        options.pod_security = args.admission.pod_security;
        options.acme = args.acme.config()?;
        let member = Member::start_with(config, options).await?;
        let mut cluster = LocalCluster {
            started,
            api: member.api_address(),
            ingress: args.ingress,
            public: isopod_node::ingress::Addresses::default(),
            dashboard: String::new(),
            kubeconfig: member.kubeconfig().to_owned(),
            log: data_dir.join(logging::FILE),
            nodes: Vec::new(),
            ready_after: Duration::ZERO,
            tasks: JoinSet::new(),
            shutdown: CancellationToken::new(),
        };
        let configs = node_configs(&args, &data_dir, &member, parts)?;
        let local = member.local_nodes();
        let member_shutdown = cluster.shutdown.clone();
        cluster.tasks.spawn(async move { member.run(member_shutdown).await.context("the member failed") });
        cluster.start_nodes(configs, &node_options, &local, args.pod_cidr.is_some()).await?;
        if !is_recorded {
            record_node_count(&data_dir, &cluster.nodes)?;
        }
        cluster.start_dashboard().await?;
        cluster.ready_after = started.elapsed();
        Ok(cluster)
    }

    async fn start_dashboard(&mut self) -> anyhow::Result<()> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let gateway = Gateway::bind(address, Connection::at(&self.kubeconfig), LINK_TTL).await?;
        gateway.link().clone_into(&mut self.dashboard);
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move {
            shutdown.run_until_cancelled(gateway.run()).await;
            Ok(())
        });
        Ok(())
    }

    async fn start_nodes(
        &mut self,
        configs: Vec<NodeConfig>,
        options: &Options,
        member: &LocalNodes,
        has_flag: bool,
    ) -> anyhow::Result<()> {
        for config in configs {
            let name = config.name.clone();
            // Cancel-safe: a failed component aborts the start, and nothing is polled again.
            let node = tokio::select! {
                node = Box::pin(start_node(config, options.clone(), member, has_flag)) => node.with_context(|| format!("cannot start node {name}"))?,
                Some(ended) = self.tasks.join_next() => return Err(ended?.err().unwrap_or_else(|| anyhow::anyhow!("the cluster stopped during startup"))),
            };
            if let Some(ingress) = node.ingress() {
                self.ingress = ingress;
                self.public = node.public_addresses();
            }
            let shutdown = self.shutdown.clone();
            self.nodes.push(name.clone());
            self.tasks.spawn(async move {
                node.run(shutdown).await.with_context(|| format!("node {name} failed"))
            });
        }
        Ok(())
    }

    /// The startup banner.
    pub(crate) fn banner(&self) -> Banner {
        Banner {
            ready_after: self.ready_after,
            api: self.api,
            ingress: self.ingress,
            public: self.public,
            dashboard: self.dashboard.clone(),
            kubeconfig: self.kubeconfig.clone(),
            log: self.log.clone(),
            nodes: self.nodes.clone(),
        }
    }

    /// When startup began.
    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    /// Waits for `end` or for a component to fail, then stops everything in order.
    pub(crate) async fn run_until(mut self, end: impl Future<Output = ()>) -> anyhow::Result<()> {
        // Cancel-safe: both branches end the loop.
        let failed = tokio::select! {
            () = end => None,
            Some(ended) = self.tasks.join_next() => Some(ended),
        };
        let stopped = self.stop().await;
        match failed {
            Some(ended) => ended?.and_then(|()| bail!("a cluster component stopped unexpectedly")),
            None => stopped,
        }
    }

    /// Stops all components and returns the first error.
    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        self.shutdown.cancel();
        let all = async {
            let mut outcome = Ok(());
            while let Some(ended) = self.tasks.join_next().await {
                outcome = outcome.and(ended.map_err(Into::into).flatten());
            }
            outcome
        };
        match tokio::time::timeout(STOP_TIMEOUT, all).await {
            Ok(outcome) => outcome,
            Err(_) => bail!(
                "the cluster did not stop within {} s; see the end of {}",
                STOP_TIMEOUT.as_secs(),
                self.log.display()
            ),
        }
    }
}

/// Starts a node with its stored pod range, or else the one in `config`. `has_flag` is whether `--pod-cidr` was given.
async fn start_node(
    mut config: NodeConfig,
    mut options: Options,
    member: &LocalNodes,
    has_flag: bool,
) -> anyhow::Result<Node> {
    let (name, wanted) = (&config.name, parse(&config.pod_cidr)?);
    let range = match member.adopt(name).await? {
        Some(range) => range,
        None => member.enroll(name, config.address, Some(wanted)).await?,
    };
    if has_flag && range != wanted {
        output::note(format_args!(
            "note: --pod-cidr has no effect: node {name} keeps {range}. Use a new --data-dir to change the range"
        ));
    }
    config.pod_cidr = range.to_string();
    // Only the first node listens for clients.
    if config.ingress.is_none() {
        options.public = isopod_node::ingress::Config::default();
    }
    options.service_cidr = Some(member.service_cidr().parse()?);
    Ok(Node::start_with(config, options).await?)
}

fn node_configs(
    args: &dev::Args,
    data_dir: &Path,
    member: &Member,
    ranges: Vec<Ipv4Net>,
) -> anyhow::Result<Vec<NodeConfig>> {
    let sharing = if args.nodes > 1 { Sharing::WithOtherNodes } else { Sharing::Alone };
    let nodes = data_dir.join("nodes");
    isopod_fs::create_private_directory(&nodes)
        .with_context(|| format!("cannot create {}", nodes.display()))?;
    let runtime = compile::runtime(nodes.join("code"), &args.wasm)?;
    let configs = ranges.into_iter().zip(1..).map(|(pod_cidr, number)| {
        let address = IpAddr::V4(Ipv4Addr::new(127, 0, 0, number));
        let name = if args.nodes == 1 { "isopod".to_owned() } else { format!("isopod-{number}") };
        let given = member.local_nodes().identity(&name, pod_cidr)?;
        let client = IssuedCertificate {
            certificate_pem: given.client_certificate_pem,
            key_pem: given.client_key_pem,
        };
        let in_process = member.beside(&client);
        Ok(NodeConfig {
            data_dir: nodes.join(&name),
            server: format!("https://{}", member.api_address()),
            beside: Some(Arc::new(move |request| in_process.answer(request))),
            authority_pem: member.authority_pem().to_owned(),
            client_certificate_pem: client.certificate_pem,
            client_key_pem: client.key_pem,
            server_certificate_pem: given.server_certificate_pem,
            server_key_pem: given.server_key_pem,
            address,
            pod_cidr: pod_cidr.to_string(),
            ingress: (number == 1).then_some(args.ingress),
            sharing,
            runtime: runtime.clone(),
            docker: Choice::of(args.docker.as_deref()),
            egress: args.network.egress(),
            eviction: args.eviction.config(Thresholds::of_a_workstation),
            // The whole cluster stops with its nodes, so pods are kept for the next start.
            leave: ShutdownMode::StopContainers { period: STOP_CONTAINERS },
            // Certificates are issued again at every start.
            keep: None,
            name,
        })
    });
    configs.collect()
}

/// Rejects a change of the node count. Node names and pod ranges derive from it, so new nodes would reuse the addresses
/// of existing pods and miss their volumes. Returns whether a count was recorded.
fn check_node_count(data_dir: &Path, nodes: u8) -> anyhow::Result<bool> {
    let noted = isopod_fs::read_text(data_dir.join(NODE_COUNT)).ok();
    match noted.and_then(|text| text.trim().parse::<u8>().ok()) {
        Some(kept) if kept != nodes => bail!(
            "the cluster in {} was created with --nodes {kept}: use that value, or a new --data-dir for --nodes {nodes}",
            data_dir.display()
        ),
        kept => Ok(kept.is_some()),
    }
}

/// Records the node count, unless the directory has been used with other counts.
fn record_node_count(data_dir: &Path, names: &[String]) -> anyhow::Result<()> {
    let others = ["isopod".to_owned(), format!("isopod-{}", names.len() + 1)];
    if others.iter().any(|other| !names.contains(other) && data_dir.join("nodes").join(other).exists()) {
        return Ok(());
    }
    let file = data_dir.join(NODE_COUNT);
    std::fs::write(&file, format!("{}\n", names.len()))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// Parses `--pod-cidr`, which must be loopback or private.
pub(super) fn pod_range(cidr: &str) -> anyhow::Result<Ipv4Net> {
    parse(cidr).context("invalid pod address range")
}

/// Splits the pod range into one equal subnet for each node.
pub(super) fn split(range: Ipv4Net, nodes: u8) -> anyhow::Result<Vec<Ipv4Net>> {
    let prefix = range.prefix_len() + u8::try_from(u32::from(nodes).next_power_of_two().trailing_zeros())?;
    if prefix > PREFIX_MAX {
        bail!("the pod range {range} must give each of {nodes} nodes at least 16 addresses");
    }
    Ok(range.subnets(prefix)?.take(nodes.into()).collect())
}

#[cfg(test)]
mod tests {
    fn split(cidr: &str, nodes: u8) -> anyhow::Result<Vec<String>> {
        Ok(super::split(super::pod_range(cidr)?, nodes)?.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn the_pod_range_is_split_evenly() {
        assert_eq!(split("127.42.0.0/16", 1).expect("valid"), ["127.42.0.0/16"]);
        assert_eq!(
            split("127.42.0.0/16", 3).expect("valid"),
            ["127.42.0.0/18", "127.42.64.0/18", "127.42.128.0/18"]
        );
    }

    #[test]
    fn public_and_tiny_ranges_are_refused() {
        for bad in ["203.0.113.0/24", "127.42.0.0/30", "127.42.0.0", "x/16"] {
            assert!(split(bad, 1).is_err(), "{bad}");
        }
    }
}
