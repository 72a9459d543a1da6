//! Test hosts on one machine: network namespaces joined by a bridge. Needs root, `ip` and `nft`.
//!
//! Host `i` has the address 192.0.2.`i` and no default route; nothing is attached to the machine's own network. The
//! namespaces are anonymous, so they disappear with their last process, also when a test is killed.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::command::{Running, run};

/// The namespace of the bridge.
const SWITCH: u8 = 0;
/// The private address of a host behind NAT.
pub const NAT_ADDRESS: &str = "198.51.100.2";

/// A set of hosts, each kept alive by a process that waits for the end of its standard input.
pub struct Hosts(BTreeMap<u8, Running>);

/// The address of a host.
pub fn address(host: u8) -> String {
    format!("192.0.2.{host}")
}

impl Hosts {
    /// Creates the hosts with these numbers.
    pub fn new(numbers: impl IntoIterator<Item = u8>) -> Hosts {
        let mut hosts = Hosts(BTreeMap::new());
        hosts.create(SWITCH);
        hosts.sh(SWITCH, "ip link add lan up type bridge");
        for host in numbers {
            let pid = hosts.create(host);
            hosts.sh(
                SWITCH,
                &format!("ip link add port{host} up master lan type veth peer name eth0 netns {pid}"),
            );
            hosts.sh(host, &format!("ip address add {}/24 dev eth0; ip link set eth0 up", address(host)));
        }
        hosts
    }

    /// Adds a host at [`NAT_ADDRESS`] that reaches the others through `gateway` and cannot be dialled by them.
    pub fn add_behind_nat(&mut self, host: u8, gateway: u8) {
        let pid = self.create(host);
        self.sh(
            gateway,
            &format!(
                "ip link add inner up type veth peer name eth0 netns {pid}
                 ip address add 198.51.100.1/24 dev inner
                 echo 1 >/proc/sys/net/ipv4/ip_forward
                 nft 'add table ip nat; add chain ip nat out {{ type nat hook postrouting priority 100; }};
                      add rule ip nat out oifname eth0 masquerade'"
            ),
        );
        self.sh(host, &format!("ip address add {NAT_ADDRESS}/24 dev eth0; ip link set eth0 up"));
        self.sh(host, "ip route add default via 198.51.100.1");
    }

    fn create(&mut self, host: u8) -> u32 {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && echo && exec cat"]);
        let mut child =
            Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("unshare starts"));
        let ready = child.0.stdout.as_mut().expect("standard output is piped").read_exact(&mut [0]);
        ready.expect("creating a network namespace needs root and iproute2");
        let pid = child.0.id();
        self.0.insert(host, child);
        pid
    }

    fn namespace(&self, host: u8) -> String {
        format!("/proc/{}/ns/net", self.0[&host].0.id())
    }

    /// A command that runs on a host. Its process id is the program's own.
    pub fn command(&self, host: u8, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(host))).arg(program);
        command
    }

    /// Runs a shell script that must succeed, and returns its output.
    #[track_caller]
    pub fn sh(&self, host: u8, script: &str) -> String {
        run(self.command(host, "sh").args(["-ec", script]), "").ok()
    }

    /// Runs `work` on a host. The sockets, threads and processes that it creates stay there.
    pub fn within<T: Send>(&self, host: u8, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(self.namespace(host)).expect("the host exists");
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                    .expect("root can enter a namespace");
                work()
            });
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Silently drops the packets that arrive at a host and match an nftables expression, such as `tcp dport 15008`.
    pub fn drop_incoming(&self, host: u8, expression: &str) {
        let rules = format!(
            "add table ip faults; add chain ip faults incoming {{ type filter hook input priority 0; }};
             add rule ip faults incoming iifname eth0 {expression} drop"
        );
        run(self.command(host, "nft").arg(rules), "").ok();
    }

    /// Drops this share of the packets that arrive at a host.
    pub fn lose(&self, host: u8, percent: u8) {
        self.drop_incoming(host, &format!("numgen random mod 100 < {percent}"));
    }

    /// Drops all packets between `host` and `others`.
    pub fn partition(&self, host: u8, others: &[u8]) {
        for &other in others {
            self.drop_incoming(host, &format!("ip saddr {}", address(other)));
            self.drop_incoming(other, &format!("ip saddr {}", address(host)));
        }
    }

    /// Drops all packets between `host` and every other host.
    pub fn isolate(&self, host: u8) {
        let others: Vec<u8> =
            self.0.keys().copied().filter(|other| ![SWITCH, host].contains(other)).collect();
        self.partition(host, &others);
    }

    /// Ends all partitions and losses.
    pub fn heal(&self) {
        for &host in self.0.keys() {
            self.sh(host, "nft 'add table ip faults; delete table ip faults'");
        }
    }
}
