//! Network namespaces for partitions. The drill runs in one of its own and routes between those of its processes.
//!
//! Nothing is attached to the machine's network, and the namespaces are anonymous: they vanish with the drill.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

/// The hidden flag that marks a drill that has been re-executed in its own namespace.
pub(super) const FLAG: &str = "in-namespace";
/// The /16 of the hosts and the drill's own address, from the range for benchmarks (RFC 2544).
const HOSTS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const ROUTER: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);
const FORWARD: &str = "echo 1 >/proc/sys/net/ipv4/ip_forward";

/// Replaces this process with the same drill in a new namespace. Returns only if that is impossible, with the reason.
pub(super) async fn restart_in_namespace() -> anyhow::Result<std::convert::Infallible> {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.arg("--net").args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
        command
    };
    let trial = format!("ip link add type veth; ip rule add blackhole; nsenter --version; {FORWARD}");
    run(unshare().arg("sh"), &trial).await?;
    let mut drill = unshare();
    drill.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).arg(format!("--{FLAG}"));
    Err(drill.as_std_mut().exec().into())
}

/// The drill's namespace.
pub(super) struct Router {
    hosts: u16,
}

/// The namespace of one member or node.
pub(super) struct Host {
    pub(super) address: Ipv4Addr,
    pid: u32,
    /// Keeps the namespace alive while the member or node is down.
    _holder: Child,
}

impl Router {
    pub(super) async fn new() -> anyhow::Result<Self> {
        ensure!(shell("ip -oneline address").await?.is_empty(), "--{FLAG} is an internal flag: omit it");
        shell(&format!("ip link set lo up; ip address add {ROUTER} dev lo; {FORWARD}")).await?;
        Ok(Self { hosts: 0 })
    }

    pub(super) async fn add_host(&mut self) -> anyhow::Result<Host> {
        self.hosts = self.hosts.checked_add(1).context("the drill has run out of addresses")?;
        let (address, device) =
            (Ipv4Addr::from(HOSTS.to_bits() + u32::from(self.hosts)), format!("host{}", self.hosts));
        let mut holder = Command::new("unshare");
        holder.args(["--net", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = holder.kill_on_drop(true).spawn()?;
        let mut output = holder.stdout.take().context("standard output is piped")?;
        output.read_u8().await.context("cannot create a network namespace")?;
        let pid = holder.id().context("cannot keep a network namespace")?;
        let host = Host { address, pid, _holder: holder };
        let outer = format!(
            "ip link add {device} up type veth peer name eth0 netns {pid}
             ip address add {ROUTER} peer {address} dev {device}"
        );
        shell(&outer).await?;
        let inner = format!(
            "ip link set lo up; ip link set eth0 up
             ip address add {address} peer {ROUTER} dev eth0; ip route add default via {ROUTER}"
        );
        run(&mut host.command(Path::new("sh")), &inner).await?;
        Ok(host)
    }
}

impl Host {
    /// A command that runs in this namespace. Its process ID is that of the program itself.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.pid)).arg(program);
        command
    }

    /// Starts or stops dropping all packets between this host and the others. The drill's clients still reach it.
    pub(super) async fn set_partitioned(&self, partitioned: bool) -> anyhow::Result<()> {
        let (verb, address) = (if partitioned { "add" } else { "delete" }, self.address);
        let script = format!(
            "ip rule {verb} from {address} to {HOSTS}/16 blackhole
             ip rule {verb} from {HOSTS}/16 to {address} blackhole"
        );
        shell(&script).await.map(drop)
    }
}

async fn shell(script: &str) -> anyhow::Result<Vec<u8>> {
    run(&mut Command::new("sh"), script).await
}

async fn run(shell: &mut Command, script: &str) -> anyhow::Result<Vec<u8>> {
    let output = shell.args(["-ec", script]).output().await;
    let output = output.with_context(|| format!("cannot run {}", shell.as_std().get_program().display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}
