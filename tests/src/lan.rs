//! A cluster on separate [`Hosts`]: member `m<i>` and node `n<i>` run on host `i`, clients on host [`CLIENT`].
//!
//! Each process has a data directory and a log under its name. A failed test prints the end of each log.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::command::{Outcome, Running, isopod, run, tool};
use crate::eventually;
use crate::hosts::{Hosts, address};

/// The host of kubectl and of outside clients.
pub const CLIENT: u8 = 100;

/// The cluster. Dropping it kills its processes.
pub struct Lan {
    running: BTreeMap<String, Running>,
    commands: BTreeMap<String, Command>,
    /// The hosts, for faults and for other programs.
    pub hosts: Hosts,
    /// The member that kubectl and `isopod` talk to, and that new members and nodes join through.
    pub api: u8,
    /// The command line that runs the product in processes started from now on.
    pub program: Vec<PathBuf>,
    directory: TempDir,
}

impl Lan {
    /// Hosts 1 to `count` and the client's, with nothing running.
    pub fn new(count: u8) -> Lan {
        Lan {
            running: BTreeMap::new(),
            commands: BTreeMap::new(),
            hosts: Hosts::new((1..=count).chain([CLIENT])),
            api: 1,
            program: vec![isopod()],
            directory: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    /// A path in the test's directory; for the name of a process, its data directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A process's log.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default()
    }

    /// Starts `isopod ARGS --data-dir <name>` on a host, without waiting for it.
    pub fn spawn(&mut self, name: &str, host: u8, args: &[&str]) {
        let log = File::options().create(true).append(true).open(self.path(&format!("{name}.log")));
        let log = log.expect("a log can be created");
        let mut command = self.hosts.command(host, &self.program[0]);
        command.args(&self.program[1..]).args(args).arg("--data-dir").arg(self.path(name));
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a file can be cloned")).stderr(log);
        self.commands.insert(name.to_owned(), command);
        self.start(name);
    }

    /// Starts a process again with the same arguments, without waiting for it.
    pub fn start(&mut self, name: &str) {
        self.kill(name);
        let child = self.commands.get_mut(name).expect("it ran before").spawn().expect("isopod starts");
        self.running.insert(name.to_owned(), Running(child));
    }

    /// Starts a member and waits until it is ready. The one on host 1 creates the cluster.
    #[track_caller]
    pub fn member(&mut self, host: u8, extra: &[&str]) {
        let entry = match host {
            1 => "--init".to_owned(),
            _ => format!("--join {}:6443 --token {}", address(self.api), self.token("server")),
        };
        let line = format!("server --listen {0}:6443 --peer-listen {0}:6444 {entry}", address(host));
        let args: Vec<&str> = line.split(' ').chain(extra.iter().copied()).collect();
        self.spawn(&format!("m{host}"), host, &args);
        self.await_member(host);
    }

    /// Waits until a member is ready.
    #[track_caller]
    pub fn await_member(&self, host: u8) {
        eventually("the member is ready", || {
            succeeded(run(self.kubectl_at(host).args(["get", "--raw", "/readyz"]), ""))
        });
    }

    /// Starts a node, without Docker unless `extra` names a daemon, and waits until it is Ready.
    #[track_caller]
    pub fn node(&mut self, host: u8, extra: &[&str]) {
        let docker = if extra.contains(&"--docker") { "" } else { " --docker none" };
        let line = format!(
            "node --name n{host} --server {}:6443 --token {}{docker}",
            address(self.api),
            self.token("node")
        );
        let args: Vec<&str> = line.split(' ').chain(extra.iter().copied()).collect();
        self.spawn(&format!("n{host}"), host, &args);
        self.await_condition(&format!("node/n{host}"), "Ready", "True");
    }

    /// Waits until a condition of an object has this status, and returns its message.
    #[track_caller]
    pub fn await_condition(&self, object: &str, condition: &str, status: &str) -> String {
        let path = format!(
            "jsonpath={{range .status.conditions[?(@.type=='{condition}')]}}{{.status}}{{.message}}{{end}}"
        );
        eventually(&format!("{condition}={status} on {object}"), || {
            let found = succeeded(self.kubectl(&["get", object, "-o", &path]))?;
            found.strip_prefix(status).map(str::to_owned).ok_or(found)
        })
    }

    /// The id of a running process.
    pub fn pid(&self, name: &str) -> u32 {
        self.running[name].0.id()
    }

    /// Sends a signal such as `STOP` or `CONT`.
    pub fn signal(&self, name: &str, signal: &str) {
        run(Command::new("kill").args([format!("-{signal}"), self.pid(name).to_string()]), "").ok();
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self, name: &str) {
        self.running.remove(name);
    }

    /// Sends SIGTERM and waits for the exit.
    #[track_caller]
    pub fn stop(&mut self, name: &str) {
        self.signal(name, "TERM");
        let mut process = self.running.remove(name).expect("it runs");
        eventually("the process exits", || {
            process.0.try_wait().ok().flatten().ok_or_else(|| name.to_owned())
        });
    }

    /// kubectl on the client's host, talking to the member on this host.
    pub fn kubectl_at(&self, member: u8) -> Command {
        let mut command = self.client(&tool("kubectl"), member);
        command.env("KUBECACHEDIR", self.path("kubectl-cache"));
        command
    }

    fn client(&self, program: &Path, member: u8) -> Command {
        let mut command = self.hosts.command(CLIENT, program);
        command.env("KUBECONFIG", self.path(&format!("m{member}/admin.kubeconfig")));
        command
    }

    /// Runs kubectl.
    pub fn kubectl(&self, args: &[&str]) -> Outcome {
        run(self.kubectl_at(self.api).args(args), "")
    }

    /// Runs kubectl with the words of `line`; it must succeed.
    #[track_caller]
    pub fn k(&self, line: &str) -> String {
        run(self.kubectl_at(self.api).args(line.split_whitespace()), "").ok()
    }

    /// Applies a manifest.
    #[track_caller]
    pub fn apply(&self, manifest: &str) {
        run(self.kubectl_at(self.api).args(["apply", "--validate=false", "-f", "-"]), manifest).ok();
    }

    /// Runs a client command of `isopod`.
    pub fn isopod(&self, args: &[&str]) -> Outcome {
        run(self.client(&isopod(), self.api).args(args), "")
    }

    /// A join token for the role `server` or `node`.
    #[track_caller]
    pub fn token(&self, role: &str) -> String {
        let token =
            eventually("a token is created", || succeeded(self.isopod(&["token", "create", "--role", role])));
        token.trim().to_owned()
    }

    /// Pushes a checked-in sample or test guest as `registry.local/<name>:v1`.
    #[track_caller]
    pub fn push(&self, name: &str) {
        let mut files = ["../samples", "guests"]
            .iter()
            .map(|at| format!("{}/{at}/{name}/{name}.wasm", env!("CARGO_MANIFEST_DIR")));
        let file = files.find(|file| Path::new(file).exists()).expect("there is such a guest");
        self.isopod(&["push", &file, &format!("registry.local/{name}:v1")]).ok();
    }

    /// Runs curl on a host. Returns the body of a successful response, or the error.
    pub fn curl(&self, host: u8, args: &[&str]) -> Result<String, String> {
        succeeded(run(
            self.hosts.command(host, "curl").args(["-sS", "--fail-with-body", "-m", "10"]).args(args),
            "",
        ))
    }
}

/// The output of a command, in the form that [`eventually`] takes.
pub fn succeeded(outcome: Outcome) -> Result<String, String> {
    if outcome.success { Ok(outcome.stdout) } else { Err(outcome.stdout + &outcome.stderr) }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for name in self.commands.keys().filter(|_| std::thread::panicking()) {
            let log = self.log(name);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(20)..].join("\n"));
        }
    }
}
