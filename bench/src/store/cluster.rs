//! Clusters under test: processes of etcd or of `isopod-bench store-member`.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use isopod_control::security::CertificateAuthority;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::client::Client;
use super::messages::StatusResponse;
use crate::process::{self, Cores, directory, first_line, free_ports};

/// Timeout for a cluster to elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Raft's heartbeat interval and election timeout.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timers {
    pub(super) heartbeat_ms: u64,
    pub(super) election_ms: u64,
}

impl Timers {
    /// Isopod's defaults.
    pub(super) const ISOPOD: Timers = Timers { heartbeat_ms: 40, election_ms: 200 };
    /// etcd's defaults.
    pub(super) const ETCD: Timers = Timers { heartbeat_ms: 100, election_ms: 1000 };

    /// Both stores take the same flags.
    fn flags(self) -> [String; 2] {
        [
            format!("--heartbeat-interval={}", self.heartbeat_ms),
            format!("--election-timeout={}", self.election_ms),
        ]
    }
}

/// The store that a cluster runs.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    /// Store members of this program.
    Isopod,
    /// The binary of etcd.
    Etcd(PathBuf),
}

impl Kind {
    pub(super) fn default_timers(&self) -> Timers {
        match self {
            Kind::Isopod => Timers::ISOPOD,
            Kind::Etcd(_) => Timers::ETCD,
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Kind::Isopod => "isopod",
            Kind::Etcd(_) => "etcd",
        }
    }
}

/// A running cluster. Dropping it kills its processes and removes its directory.
pub(super) struct Cluster {
    kind: Kind,
    timers: Timers,
    members: Vec<Member>,
    directory: TempDir,
}

struct Member {
    process: Option<Child>,
    address: SocketAddr,
    peer: SocketAddr,
}

impl Cluster {
    /// Starts `size` members that agree on a leader.
    pub(super) async fn start(
        kind: &Kind,
        dir: &Path,
        size: usize,
        timers: Timers,
    ) -> anyhow::Result<Cluster> {
        let directory = directory(dir)?;
        let mut ports = free_ports(2 * size)?.into_iter();
        let members = std::iter::from_fn(|| {
            Some(Member { process: None, address: ports.next()?, peer: ports.next()? })
        });
        let mut cluster = Cluster { kind: kind.clone(), timers, members: members.collect(), directory };
        // Created here, because members that start together would each create one.
        CertificateAuthority::load_or_create(&cluster.authority())?;
        // Isopod's first member adds the others, so it is ready last.
        for index in (0..size).rev() {
            cluster.spawn(index)?;
        }
        for index in (0..size).rev() {
            cluster.ready(index).await?;
        }
        cluster.leader().await?;
        Ok(cluster)
    }

    pub(super) fn address(&self, index: usize) -> SocketAddr {
        self.members[index].address
    }

    pub(super) async fn client(&self, index: usize) -> anyhow::Result<Client> {
        Client::connect(self.address(index)).await
    }

    /// The index of the member that reports itself as the leader.
    pub(super) async fn leader(&self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            for (index, member) in self.members.iter().enumerate().filter(|(_, m)| m.process.is_some()) {
                if status(member.address).await.is_ok_and(|status| status.member_id() == status.leader) {
                    return Ok(index);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("no leader was elected within {} s", START_TIMEOUT.as_secs())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(super) async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        let mut process = self.members[index].process.take().context("the member is not running")?;
        process.kill().await.context("cannot kill a member")
    }

    /// Shuts a member down gracefully and waits for the process to exit.
    pub(super) async fn stop(&mut self, index: usize) -> anyhow::Result<()> {
        let mut process = self.members[index].process.take().context("the member is not running")?;
        match (&self.kind, process.id()) {
            // It serves until its standard input closes.
            (Kind::Isopod, _) => drop(process.stdin.take()),
            (Kind::Etcd(_), Some(id)) => send(Signal::TERM, id)?,
            (Kind::Etcd(_), None) => bail!("etcd exited unexpectedly"),
        }
        process.wait().await.map(drop).context("cannot wait for a member")
    }

    /// Restarts a member on its existing data, and waits until it responds.
    pub(super) async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.spawn(index)?;
        self.ready(index).await
    }

    /// The highest resident memory of any member, in MiB.
    pub(super) fn resident_mib(&self) -> anyhow::Result<f64> {
        let resident: anyhow::Result<Vec<f64>> = self.running().map(process::resident_mib).collect();
        Ok(resident?.into_iter().fold(0.0, f64::max))
    }

    /// Total CPU time of all members.
    pub(super) fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.running().map(process::cpu_time).sum()
    }

    /// Disk usage of the first member, in MiB.
    pub(super) fn data_mib(&self) -> anyhow::Result<f64> {
        let mut bytes = 0;
        for entry in std::fs::read_dir(self.data(0))? {
            bytes += entry?.metadata()?.len();
        }
        Ok(bytes as f64 / f64::from(1 << 20))
    }

    fn running(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|member| member.process.as_ref()?.id())
    }

    fn spawn(&mut self, index: usize) -> anyhow::Result<()> {
        let mut command = match &self.kind {
            Kind::Isopod => self.isopod(index)?,
            Kind::Etcd(binary) => self.etcd(binary, index),
        };
        command.args(self.timers.flags());
        let log = File::create(self.directory.path().join(format!("stderr-{index}")))?;
        let process = command.stdin(Stdio::piped()).stderr(log).spawn().context("cannot start a member")?;
        self.members[index].process = Some(process);
        Ok(())
    }

    /// Waits until a member responds.
    async fn ready(&mut self, index: usize) -> anyhow::Result<()> {
        let log = self.directory.path().join(format!("stderr-{index}"));
        let member = &mut self.members[index];
        let process = member.process.as_mut().context("the member was not started")?;
        let failed = |what: String| {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            anyhow::anyhow!("{what}; its standard error: {}", log.trim())
        };
        if matches!(self.kind, Kind::Isopod) {
            return first_line(process).await.map(|_| ()).map_err(|error| failed(format!("{error:#}")));
        }
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = process.try_wait()? {
                return Err(failed(format!("etcd exited with {status}")));
            }
            if status(member.address).await.is_ok_and(|status| status.leader != 0) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(failed(format!("etcd did not respond within {} s", START_TIMEOUT.as_secs())))
    }

    fn isopod(&self, index: usize) -> anyhow::Result<Command> {
        let own = std::env::current_exe().context("cannot find this program")?;
        let peers: Vec<String> = self.members.iter().map(|member| member.peer.to_string()).collect();
        let mut command = process::command(&own, Cores::All);
        command.arg("store-member").args(["--id", &(index + 1).to_string(), "--peers", &peers.join(",")]);
        command.args(["--listen", &self.members[index].address.to_string()]);
        command.arg("--data-dir").arg(self.data(index));
        command.arg("--authority").arg(self.authority());
        Ok(command)
    }

    fn etcd(&self, binary: &Path, index: usize) -> Command {
        let member = &self.members[index];
        let name = |index: usize| format!("m{index}");
        let all: Vec<String> = (self.members.iter().enumerate())
            .map(|(index, member)| format!("{}=http://{}", name(index), member.peer))
            .collect();
        let (client, peer) = (format!("http://{}", member.address), format!("http://{}", member.peer));
        let mut command = process::command(binary, Cores::All);
        command.args(["--name", &name(index), "--log-level", "error"]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"]);
        command.arg("--data-dir").arg(self.data(index));
        command
    }

    fn authority(&self) -> PathBuf {
        self.directory.path().join("authority")
    }

    fn data(&self, index: usize) -> PathBuf {
        self.directory.path().join(format!("data-{index}"))
    }
}

fn send(signal: Signal, process: u32) -> anyhow::Result<()> {
    let pid = Pid::from_raw(process.cast_signed()).context("invalid process ID")?;
    kill_process(pid, signal).with_context(|| format!("cannot signal process {process}"))
}

async fn status(address: SocketAddr) -> anyhow::Result<StatusResponse> {
    Client::connect(address).await?.status().await
}
