//! A whole cluster in one process: one member with an embedded store, and nodes that ask it without a connection.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use isopod_control::membership::local::LocalNodes;
use isopod_control::membership::ranges::{PREFIX_MAX, parse};
use isopod_control::run::{Beginning, Config, Limits, Member};
use isopod_control::security::ca::{IssuedCertificate, LIFE};
use isopod_node::agent::leave::Leave;
use isopod_node::docker::Choice;
use isopod_node::pressure::Thresholds;
use isopod_node::proxy::Sharing;
use isopod_node::run::{Config as NodeConfig, Node, Options};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::banner::Banner;
use crate::{compile, dev, logging, paths, ranges};

/// How long containers have to stop, as with `docker stop`.
const STOP_CONTAINERS: Duration = Duration::from_secs(10);
/// How long the whole cluster may take to stop before the process ends anyway.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The pod range of a new cluster, which its nodes share evenly.
const POD_CIDR: &str = "127.42.0.0/16";
/// In the data folder: how many nodes its cluster has.
const NODE_COUNT: &str = "nodes/count";

/// A started cluster; its tasks run until they are stopped.
pub(crate) struct Cluster {
    started: Instant,
    api: SocketAddr,
    ingress: SocketAddr,
    kubeconfig: PathBuf,
    log: PathBuf,
    nodes: Vec<String>,
    ready_after: Duration,
    tasks: JoinSet<anyhow::Result<()>>,
    shutdown: CancellationToken,
}

impl Cluster {
    /// Starts member and nodes; returns when the API answers and every node has registered.
    pub(crate) async fn start(args: dev::Args) -> anyhow::Result<Cluster> {
        let started = Instant::now();
        let data_dir = std::path::absolute(args.data_dir.clone().unwrap_or_else(paths::data_dir))?;
        logging::to_file(&data_dir)?;
        let is_noted = check_nodes(&data_dir, args.nodes)?;
        let pods = args.pod_cidr.as_deref().unwrap_or(POD_CIDR);
        let parts = split(pods, args.nodes)?;
        let config = Config {
            data_dir: data_dir.clone(),
            beginning: Beginning::Found,
            listen: args.listen,
            listen_peers: None,
            advertise: None,
            name: None,
            service_cidr: args.service_cidr.clone(),
            node_certificate_life: LIFE,
            limits: Limits::default(),
        };
        ranges::check(&config, Some(parse(pods)?)).await?;
        let member = Member::start(config).await?;
        let mut cluster = Cluster {
            started,
            api: member.api_address(),
            ingress: args.ingress,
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
        cluster.start_nodes(configs, &local, args.pod_cidr.is_some()).await?;
        if !is_noted {
            note_nodes(&data_dir, &cluster.nodes)?;
        }
        cluster.ready_after = started.elapsed();
        Ok(cluster)
    }

    async fn start_nodes(
        &mut self,
        configs: Vec<NodeConfig>,
        member: &LocalNodes,
        has_flag: bool,
    ) -> anyhow::Result<()> {
        for config in configs {
            let name = config.name.clone();
            // Cancel-safe: a failed part ends the start, and nothing is polled again.
            let node = tokio::select! {
                node = Box::pin(start_node(config, member, has_flag)) => node.with_context(|| format!("node {name} did not start"))?,
                Some(ended) = self.tasks.join_next() => return Err(ended?.err().unwrap_or_else(|| anyhow::anyhow!("the cluster ended while it started"))),
            };
            if let Some(ingress) = node.ingress() {
                self.ingress = ingress;
            }
            let shutdown = self.shutdown.clone();
            self.nodes.push(name.clone());
            self.tasks.spawn(async move {
                node.run(shutdown).await.with_context(|| format!("node {name} failed"))
            });
        }
        Ok(())
    }

    /// What to tell the user.
    pub(crate) fn banner(&self) -> Banner {
        Banner {
            ready_after: self.ready_after,
            api: self.api,
            ingress: self.ingress,
            kubeconfig: self.kubeconfig.clone(),
            log: self.log.clone(),
            nodes: self.nodes.clone(),
        }
    }

    /// When the process began to start the cluster.
    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    /// Waits for `end` or for a part to fail, then stops everything in order.
    pub(crate) async fn run_until(mut self, end: impl Future<Output = ()>) -> anyhow::Result<()> {
        // Cancel-safe: both branches end the loop.
        let failed = tokio::select! {
            () = end => None,
            Some(ended) = self.tasks.join_next() => Some(ended),
        };
        let stopped = self.stop().await;
        match failed {
            Some(ended) => ended?.and_then(|()| bail!("a part of the cluster ended by itself")),
            None => stopped,
        }
    }

    /// Stops every part; the first error of one is returned.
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
                "the cluster did not stop within {} s; what it waited for is at the end of {}",
                STOP_TIMEOUT.as_secs(),
                self.log.display()
            ),
        }
    }
}

/// Starts a node with the pod range that it had, or else the one in `config`. `has_flag` says that the user asked for the latter.
async fn start_node(mut config: NodeConfig, member: &LocalNodes, has_flag: bool) -> anyhow::Result<Node> {
    let (name, wanted) = (&config.name, parse(&config.pod_cidr)?);
    let range = match member.adopt(name).await? {
        Some(range) => range,
        None => member.enroll(name, config.address, Some(wanted)).await?,
    };
    if has_flag && range != wanted {
        logging::tell(format_args!(
            "note: --pod-cidr has no effect: node {name} keeps {range}. Use another --data-dir for another range"
        ));
    }
    config.pod_cidr = range.to_string();
    let mut options = Options::default();
    options.service_cidr = Some(member.service_cidr().parse()?);
    Ok(Node::start_with(config, options).await?)
}

fn node_configs(
    args: &dev::Args,
    data_dir: &Path,
    member: &Member,
    ranges: Vec<String>,
) -> anyhow::Result<Vec<NodeConfig>> {
    let sharing = if args.nodes > 1 { Sharing::WithOtherNodes } else { Sharing::Alone };
    let runtime = compile::runtime(data_dir.join("nodes").join("code"), &args.wasm)?;
    let configs = ranges.into_iter().zip(1..).map(|(pod_cidr, number)| {
        let address = IpAddr::V4(Ipv4Addr::new(127, 0, 0, number));
        let name = if args.nodes == 1 { "isopod".to_owned() } else { format!("isopod-{number}") };
        let given = member.local_nodes().identity(&name, parse(&pod_cidr)?)?;
        let client = IssuedCertificate {
            certificate_pem: given.client_certificate_pem,
            key_pem: given.client_key_pem,
        };
        let beside = member.beside(&client);
        Ok(NodeConfig {
            data_dir: data_dir.join("nodes").join(&name),
            server: format!("https://{}", member.api_address()),
            beside: Some(Arc::new(move |request| beside.answer(request))),
            authority_pem: member.authority_pem().to_owned(),
            client_certificate_pem: client.certificate_pem,
            client_key_pem: client.key_pem,
            server_certificate_pem: given.server_certificate_pem,
            server_key_pem: given.server_key_pem,
            address,
            pod_cidr,
            ingress: (number == 1).then_some(args.ingress),
            sharing,
            runtime: runtime.clone(),
            docker: Choice::of(args.docker.as_deref()),
            egress: args.network.egress(),
            eviction: args.eviction.config(Thresholds::of_a_workstation),
            // The cluster ends with its nodes: there is nowhere else to go, and its pods are to be there next time.
            leave: Leave::StopContainers { period: STOP_CONTAINERS },
            // Everything is told anew at every start.
            keep: None,
            name,
        })
    });
    configs.collect()
}

/// Refuses another number of nodes than the folder's cluster has: names and address ranges follow from it, so the new nodes would
/// give out addresses that pods of the former ones still have, and not find their volumes. Returns whether a number was noted.
fn check_nodes(data_dir: &Path, nodes: u8) -> anyhow::Result<bool> {
    let noted = std::fs::read_to_string(data_dir.join(NODE_COUNT)).ok();
    match noted.and_then(|text| text.trim().parse::<u8>().ok()) {
        Some(kept) if kept != nodes => bail!(
            "the cluster in {} was made with --nodes {kept}: start it so, or give another --data-dir for --nodes {nodes}",
            data_dir.display()
        ),
        kept => Ok(kept.is_some()),
    }
}

/// Notes the number of the nodes that have started, unless the folder has had others too: then nobody knows which is right.
fn note_nodes(data_dir: &Path, names: &[String]) -> anyhow::Result<()> {
    let others = ["isopod".to_owned(), format!("isopod-{}", names.len() + 1)];
    if others.iter().any(|other| !names.contains(other) && data_dir.join("nodes").join(other).exists()) {
        return Ok(());
    }
    let file = data_dir.join(NODE_COUNT);
    std::fs::write(&file, format!("{}\n", names.len()))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// Splits the pod range into one equal part for each node.
pub(crate) fn split(cidr: &str, nodes: u8) -> anyhow::Result<Vec<String>> {
    let range = parse(cidr).context("the range of pod addresses cannot be used")?;
    let prefix = range.prefix_len() + u8::try_from(u32::from(nodes).next_power_of_two().trailing_zeros())?;
    if prefix > PREFIX_MAX {
        bail!("the pod range {cidr} must give each of {nodes} nodes at least 16 addresses");
    }
    Ok(range.subnets(prefix)?.take(nodes.into()).map(|part| part.to_string()).collect())
}

#[cfg(test)]
mod tests {
    use super::split;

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
