//! Starts, signals and stops the member and node processes of a drill.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use isopod_control::membership::protocol::{MEMBERS, MemberList, MemberRole, MemberState};
use isopod_control::membership::token::Role;
use kube::Client;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::network::{Host, Router};
use crate::admin::{member, token};
use crate::client::Connection;

/// Timeout for a process to start, and for all members to become healthy.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Each token is used immediately.
const TOKEN_TTL: Duration = Duration::from_secs(300);

/// All processes; dropping it kills them.
pub(super) struct Fleet {
    dir: PathBuf,
    pub(super) members: Vec<Member>,
    pub(super) nodes: Vec<Process>,
    /// Clients of the voting members, for the load generator.
    clients: watch::Sender<Vec<Client>>,
    /// The number of members started so far.
    named: usize,
    /// Present if each process gets a network namespace.
    router: Option<Router>,
}

/// A member process and its API client.
pub(super) struct Member {
    pub(super) process: Process,
    /// Its member ID.
    pub(super) number: u64,
    pub(super) client: Client,
    kubeconfig: PathBuf,
}

/// A process that can be restarted.
pub(super) struct Process {
    pub(super) name: String,
    /// Its command-line arguments.
    args: Vec<String>,
    child: Option<Child>,
    pub(super) host: Option<Host>,
}

impl Fleet {
    /// Creates a single-member cluster.
    pub(super) async fn create(
        dir: &Path,
        service_cidr: &str,
        router: Option<Router>,
    ) -> anyhow::Result<Fleet> {
        let (dir, clients) = (dir.to_owned(), watch::Sender::new(Vec::new()));
        let mut fleet = Fleet { dir, members: Vec::new(), nodes: Vec::new(), clients, named: 0, router };
        fleet.add_member(&["--init", "--service-cidr", service_cidr]).await?;
        fleet.publish_clients();
        Ok(fleet)
    }

    /// Adds a member and waits until it is a voter.
    pub(super) async fn grow(&mut self) -> anyhow::Result<()> {
        let created = token::create(&self.connection(), Role::Server, TOKEN_TTL).await?;
        self.add_member(&["--join", &created.server, "--token", &created.token.to_string()]).await?;
        self.wait_until_healthy().await?;
        self.publish_clients();
        Ok(())
    }

    /// Waits for a removed member to exit.
    pub(super) async fn await_removed(&mut self, index: usize) -> anyhow::Result<()> {
        let mut gone = self.members.remove(index);
        self.publish_clients();
        gone.process.ended().await
    }

    /// Subscribes to the current list of member clients.
    pub(super) fn clients(&self) -> watch::Receiver<Vec<Client>> {
        self.clients.subscribe()
    }

    fn publish_clients(&self) {
        self.clients.send_replace(self.members.iter().map(|member| member.client.clone()).collect());
    }

    /// A client of a running member.
    pub(super) fn client(&self) -> Client {
        let running = self.members.iter().find(|member| member.process.is_running());
        running.unwrap_or(&self.members[0]).client.clone()
    }

    async fn add_host(&mut self) -> anyhow::Result<Option<Host>> {
        let Some(router) = &mut self.router else { return Ok(None) };
        router.add_host().await.map(Some)
    }

    async fn add_member(&mut self, beginning: &[&str]) -> anyhow::Result<()> {
        self.named += 1;
        let name = format!("member-{}", self.named);
        let mut args = vec!["server".to_owned(), "--data-dir".to_owned(), self.data_dir(&name)];
        args.extend(["--name", &name, "-o", "json"].map(str::to_owned));
        let mut first = args.clone();
        first.extend(beginning.iter().map(|word| (*word).to_owned()));
        let host = self.add_host().await?;
        let listen = format!("{}:0", host.as_ref().map_or(Ipv4Addr::LOCALHOST, |host| host.address));
        first.extend(["--listen", &listen, "--peer-listen", &listen].map(str::to_owned));
        let mut process = Process { name, args: first, child: None, host };
        let facts = process.start(&self.dir).await?;
        let text = |key: &str| facts[key].as_str().context("the banner is incomplete").map(str::to_owned);
        let api = text("api")?.trim_start_matches("https://").to_owned();
        args.extend(["--listen".to_owned(), api, "--peer-listen".to_owned(), text("peers")?]);
        process.args = args;
        let kubeconfig = PathBuf::from(text("kubeconfig")?);
        let client = Connection::at(&kubeconfig).client().await?;
        let number = facts["member"].as_u64().context("the banner has no member ID")?;
        self.members.push(Member { process, number, client, kubeconfig });
        Ok(())
    }

    /// Adds a node with this pod range.
    pub(super) async fn add_node(&mut self, pod_cidr: &str) -> anyhow::Result<()> {
        let created = token::create(&self.connection(), Role::Node, TOKEN_TTL).await?;
        let list = self.list().await.context("no member is responding")?;
        let servers: Vec<String> = list.members.into_iter().map(|member| member.api_address).collect();
        let name = format!("node-{}", self.nodes.len() + 1);
        let args =
            ["node", "-o", "json", "--name", &name, "--server", &servers.join(","), "--pod-cidr", pod_cidr];
        let mut args = args.map(str::to_owned).to_vec();
        args.extend(["--docker", "none", "--data-dir", &self.data_dir(&name)].map(str::to_owned));
        // As for `isopod dev`: a workstation's disk is often more than 90% full.
        args.extend(["--eviction-hard", "memory.available<100Mi,nodefs.available<100Mi"].map(str::to_owned));
        let host = self.add_host().await?;
        let mut first = args.clone();
        first.extend(["--token".to_owned(), created.token.to_string()]);
        let mut process = Process { name, args: first, child: None, host };
        process.start(&self.dir).await?;
        process.args = args;
        self.nodes.push(process);
        Ok(())
    }

    /// The connection to the first member.
    pub(super) fn connection(&self) -> Connection {
        Connection::at(&self.members[0].kubeconfig)
    }

    /// The index of the leader, according to the first member that responds.
    pub(super) async fn leader(&self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            let leader = self.list().await.and_then(|list| list.members.into_iter().find(|m| m.leader));
            let index = |id| self.members.iter().position(|member| member.number == id);
            if let Some(index) = leader.and_then(|leader| index(leader.id)) {
                return Ok(index);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("no leader was elected within {} s", READY_TIMEOUT.as_secs())
    }

    /// Waits until every member is a healthy voter.
    pub(super) async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            let list = self.list().await.unwrap_or_default();
            let is_healthy = |state, role| state == MemberState::Healthy && role == MemberRole::Voter;
            let healthy = list.members.iter().filter(|member| is_healthy(member.state, member.role)).count();
            if (healthy, list.members.len()) == (self.members.len(), self.members.len()) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("the members did not become healthy within {} s", READY_TIMEOUT.as_secs())
    }

    /// The member list, from the first member that responds.
    async fn list(&self) -> Option<MemberList> {
        for member in self.members.iter().filter(|member| member.process.is_running()) {
            let response = member::call(&member.client, http::Method::GET, MEMBERS, Vec::new());
            if let Ok(Ok(list)) = tokio::time::timeout(Duration::from_secs(1), response).await {
                return Some(list);
            }
        }
        None
    }

    /// The directory of the log files.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    fn data_dir(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }
}

impl Process {
    /// Starts the process and returns its JSON banner.
    pub(super) async fn start(&mut self, dir: &Path) -> anyhow::Result<Value> {
        let log = dir.join(format!("{}.log", self.name));
        let file = std::fs::File::options().create(true).append(true).open(&log);
        let file = file.with_context(|| format!("cannot write {}", log.display()))?;
        let own = std::env::current_exe().context("cannot find this program")?;
        let mut command = self.host.as_ref().map_or_else(|| Command::new(&own), |host| host.command(&own));
        command.args(&self.args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(file).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("cannot start {}", self.name))?;
        let stdout = child.stdout.take().context("standard output is piped")?;
        let mut line = String::new();
        let mut reader = BufReader::new(stdout);
        let read = tokio::time::timeout(READY_TIMEOUT, reader.read_line(&mut line)).await;
        self.child = Some(child);
        match read {
            Ok(Ok(length)) if length > 0 => Ok(serde_json::from_str(&line)?),
            _ => bail!("{} did not become ready; its log is {}", self.name, log.display()),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().with_context(|| format!("{} is not running", self.name))?;
        child.kill().await.with_context(|| format!("cannot kill {}", self.name))
    }

    /// Waits for the process to exit.
    async fn ended(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().with_context(|| format!("{} is not running", self.name))?;
        match tokio::time::timeout(READY_TIMEOUT, child.wait()).await {
            Ok(ended) => ended.map(drop).with_context(|| format!("cannot wait for {}", self.name)),
            Err(_) => {
                bail!("{} was removed but did not exit within {} s", self.name, READY_TIMEOUT.as_secs())
            }
        }
    }

    /// SIGSTOP.
    pub(super) fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)
    }

    /// SIGCONT.
    pub(super) fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let id = self.child.as_ref().and_then(Child::id).and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.with_context(|| format!("{} is not running", self.name))?;
        kill_process(id, signal).with_context(|| format!("cannot send a signal to {}", self.name))
    }
}
