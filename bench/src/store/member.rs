//! One store member in its own process, serving etcd's calls without the Kubernetes API.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use isopod_control::peers::{Admission, Inbound, Peers};
use isopod_control::security::tls::Own;
use isopod_control::security::{CertificateAuthority, ca, tls};
use isopod_raft_store::transport::MessageError;
use isopod_raft_store::{ClusterId, Config, Founding, MemberId, MembershipChange, Progress, Store, Timing};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::cluster::Timers;
use super::service;

/// The cluster ID of every run.
const CLUSTER: ClusterId = ClusterId(0x1507_0d00_be4c);

/// Timeout for a member to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Arguments of `store-member`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Member ID; member 1 creates the cluster and adds the others
    #[arg(long, value_name = "N")]
    id: u64,
    /// Data directory
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Directory of the certificate authority that all members share
    #[arg(long, value_name = "DIR")]
    authority: PathBuf,
    /// Address for clients
    #[arg(long, value_name = "ADDRESS")]
    listen: SocketAddr,
    /// Peer addresses of all members, ordered by ID
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    peers: Vec<SocketAddr>,
    /// Raft heartbeat interval
    #[arg(long, value_name = "MS", default_value_t = Timers::ISOPOD.heartbeat_ms)]
    heartbeat_interval: u64,
    /// Raft election timeout
    #[arg(long, value_name = "MS", default_value_t = Timers::ISOPOD.election_ms)]
    election_timeout: u64,
}

/// Serves until standard input closes, so that it does not outlive its parent.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let own = MemberId(args.id);
    let authority = Arc::new(CertificateAuthority::load_or_create(&args.authority)?);
    let issuer = Arc::clone(&authority);
    let identity = Own::new(ca::LIFE, move || issuer.issue_peer(args.id))?;
    let tls = tls::peers(&authority, identity)?;
    let addresses: BTreeMap<MemberId, String> =
        (1..).map(MemberId).zip(args.peers.iter().map(SocketAddr::to_string)).collect();
    let advertised = addresses.get(&own).context("--peers has no address for this member")?.clone();
    let peer_listener = TcpListener::bind(&advertised).await?;
    let peers = Peers::new(own, tls, advertised);
    peers.set_addresses(&addresses);
    let founding = if args.id == 1 { Founding::Alone } else { Founding::Join };
    let config = Config { member: own, cluster: Some(CLUSTER), founding, ..Config::new(args.data_dir) };
    let [heartbeat, election] = [args.heartbeat_interval, args.election_timeout].map(Duration::from_millis);
    let timing = Timing::new(heartbeat, election)?;
    let (store, driver) = Store::open_timed(config, timing, Arc::new(peers.clone())).await?;
    let stop = CancellationToken::new();
    let listening = peers.run(peer_listener, Arc::new(ToStore(store.clone())));
    let driver = driver.beside(async { eprintln!("the peer listener failed: {}", listening.await) });
    let driver = tokio::spawn(driver.run(stop.clone()));
    let listener = TcpListener::bind(args.listen).await?;
    let serving = tokio::spawn(service::serve(listener, store.clone()));
    add_members(store, addresses.len() as u64).await?;
    crate::print("ready")?;
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    serving.abort();
    stop.cancel();
    driver.await??;
    Ok(())
}

/// Adds all members as voters, one at a time. The first member of a new cluster runs this.
async fn add_members(store: Store, members: u64) -> anyhow::Result<()> {
    if store.id() != MemberId(1) {
        return Ok(());
    }
    for member in (2..=members).map(MemberId) {
        if store.members().borrow().voters.contains(&member) {
            continue;
        }
        change(&store, MembershipChange::AddLearner(member)).await?;
        let has_caught_up = |progress: &Progress| progress.member == member && progress.behind == 0;
        let deadline = Instant::now() + JOIN_TIMEOUT;
        while !store.progress().iter().any(has_caught_up) {
            ensure!(Instant::now() < deadline, "member {member} did not catch up");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        change(&store, MembershipChange::Promote(member)).await?;
    }
    Ok(())
}

/// Retries until it succeeds: two voters on a busy machine may briefly lose contact.
async fn change(store: &Store, change: MembershipChange) -> anyhow::Result<()> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        match store.change_membership(change).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            changed => return Ok(changed?),
        }
    }
}

struct ToStore(Store);

impl Inbound for ToStore {
    fn admit(&self, _: MemberId) -> Admission {
        Admission::Welcome
    }

    fn receive(&self, from: MemberId, message: &[u8]) -> Result<(), MessageError> {
        self.0.receive_from(from, message)
    }
}
