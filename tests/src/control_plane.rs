//! A control plane of several `isopod server` processes on this machine.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Outcome, isopod, run, tool};
use crate::wait::eventually;

/// One `isopod server`. Dropping it kills the process.
pub struct Server {
    child: Child,
    data_dir: PathBuf,
    /// The banner that it prints when it is ready.
    banner: Value,
}

/// How a server starts.
#[derive(Debug, Clone)]
pub enum StartMode {
    /// Create a new cluster.
    Init,
    /// Create a new cluster, with extra arguments.
    InitWith(Vec<String>),
    /// Join a cluster through the API at this address, with this token.
    Join(String, String),
    /// Resume from the data directory, with extra arguments.
    Resume(Vec<String>),
}

impl Server {
    /// Starts a server on free ports. If it fails to start, the error is its log output.
    pub fn start(data_dir: &Path, mode: &StartMode) -> Result<Server, String> {
        Server::run(Command::new(isopod()), data_dir, mode, ["127.0.0.1:0", "127.0.0.1:0"])
    }

    /// As [`start`](Self::start), with a variable in its environment.
    pub fn start_with(
        data_dir: &Path,
        mode: &StartMode,
        (name, value): (&str, &Path),
    ) -> Result<Server, String> {
        let mut command = Command::new(isopod());
        command.env(name, value);
        Server::run(command, data_dir, mode, ["127.0.0.1:0", "127.0.0.1:0"])
    }

    /// As [`start`](Self::start), with several variables in its environment.
    pub fn start_with_env(
        data_dir: &Path,
        mode: &StartMode,
        env: &[(String, String)],
    ) -> Result<Server, String> {
        let mut command = Command::new(isopod());
        command.envs(env.iter().cloned());
        Server::run(command, data_dir, mode, ["127.0.0.1:0", "127.0.0.1:0"])
    }

    /// As [`start`](Self::start), with a standard error on which writes fail as on a full disk.
    pub fn start_with_full_log(data_dir: &Path, mode: &StartMode) -> Result<Server, String> {
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$0" "$@" 2>/dev/full"#]).arg(isopod());
        Server::run(command, data_dir, mode, ["127.0.0.1:0", "127.0.0.1:0"])
    }

    fn run(
        mut command: Command,
        data_dir: &Path,
        mode: &StartMode,
        [listen, peers]: [&str; 2],
    ) -> Result<Server, String> {
        command.args(["server", "-o", "json", "--listen", listen, "--peer-listen", peers, "--data-dir"]);
        command.arg(data_dir);
        match mode {
            StartMode::Init => drop(command.arg("--init")),
            StartMode::InitWith(args) => drop(command.arg("--init").args(args)),
            StartMode::Join(server, token) => drop(command.args(["--join", server, "--token", token])),
            StartMode::Resume(args) => drop(command.args(args)),
        }
        let log = std::fs::File::options().create(true).append(true).open(log_of(data_dir));
        let log = log.expect("a log file beside the directory");
        let before = log.metadata().expect("a file has a length").len();
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let mut child = command.spawn().expect("the isopod binary starts");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("standard output is piped");
        BufReader::new(stdout).read_line(&mut line).expect("standard output can be read");
        match serde_json::from_str(&line) {
            Ok(banner) => Ok(Server { child, data_dir: data_dir.to_owned(), banner }),
            Err(_) => {
                child.wait().expect("a child can be waited for");
                let log = std::fs::read_to_string(log_of(data_dir)).unwrap_or_default();
                Err(log.get(usize::try_from(before).unwrap_or(0)..).unwrap_or_default().to_owned())
            }
        }
    }

    /// `host:port` of its API.
    pub fn api(&self) -> String {
        self.banner_field("api").trim_start_matches("https://").to_owned()
    }

    /// `host:port` for other members.
    pub fn peers(&self) -> String {
        self.banner_field("peers").to_owned()
    }

    /// Its name.
    pub fn name(&self) -> String {
        self.banner_field("name").to_owned()
    }

    fn banner_field(&self, name: &str) -> &str {
        self.banner[name].as_str().unwrap_or_else(|| panic!("the banner has no {name}: {}", self.banner))
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Its log, across all restarts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(log_of(&self.data_dir)).unwrap_or_default()
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The peak resident memory of the process.
    pub fn peak_memory_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("Linux says");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1024
    }

    /// Sends a signal by name, such as `STOP`.
    #[track_caller]
    pub fn signal(&self, name: &str) {
        run(Command::new("kill").args([&format!("-{name}"), &self.pid().to_string()]), "").ok();
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        self.child.wait().expect("a child can be waited for");
    }

    /// Waits for the process to exit on its own; returns whether it exited successfully.
    #[track_caller]
    pub fn await_exit(&mut self) -> bool {
        eventually("the process ends by itself", || {
            let status = self.child.try_wait().map_err(|error| error.to_string())?;
            status.map(|status| status.success()).ok_or_else(|| "it runs".to_owned())
        })
    }

    /// Restarts it at the same addresses, with extra arguments.
    #[track_caller]
    pub fn restart(&mut self, args: &[&str]) {
        self.restart_by(Command::new(isopod()), args);
    }

    /// As [`restart`](Self::restart), with a variable in its environment.
    #[track_caller]
    pub fn restart_with(&mut self, (name, value): (&str, &Path)) {
        let mut command = Command::new(isopod());
        command.env(name, value);
        self.restart_by(command, &[]);
    }

    #[track_caller]
    fn restart_by(&mut self, command: Command, args: &[&str]) {
        let (listen, peers) = (self.api(), self.peers());
        let mode = StartMode::Resume(args.iter().map(|arg| (*arg).to_owned()).collect());
        let started = Server::run(command, &self.data_dir, &mode, [&listen, &peers]);
        *self = started.unwrap_or_else(|error| panic!("the server does not start again: {error}"));
    }

    /// Runs the real kubectl against this member alone.
    #[track_caller]
    pub fn kubectl(&self, args: &[&str]) -> Outcome {
        run(self.kubectl_command().args(args), "")
    }

    /// Runs the real kubectl with `stdin` as its standard input.
    #[track_caller]
    pub fn kubectl_with(&self, args: &[&str], stdin: &str) -> Outcome {
        run(self.kubectl_command().args(args), stdin)
    }

    /// A kubectl command to be spawned by the caller.
    pub fn kubectl_command(&self) -> Command {
        let mut command = Command::new(tool("kubectl"));
        command.env("KUBECONFIG", self.kubeconfig()).env("KUBECACHEDIR", self.data_dir.join("kubectl-cache"));
        command
    }

    /// Runs the `isopod` CLI against this member.
    #[track_caller]
    pub fn isopod(&self, args: &[&str]) -> Outcome {
        run(Command::new(isopod()).env("KUBECONFIG", self.kubeconfig()).args(args), "")
    }

    /// The administrator's kubeconfig, for this member.
    pub fn kubeconfig(&self) -> PathBuf {
        self.data_dir.join("admin.kubeconfig")
    }

    /// Creates a join token for one server.
    #[track_caller]
    pub fn token(&self) -> String {
        self.isopod(&["token", "create", "--role", "server"]).ok().trim().to_owned()
    }

    /// The members as this one lists them.
    #[track_caller]
    pub fn members(&self) -> Vec<Value> {
        let text = self.isopod(&["member", "list", "-o", "json"]).ok();
        let list: Value = serde_json::from_str(&text).expect("the list is JSON");
        list["members"].as_array().expect("the list has members").clone()
    }

    /// Waits until these checks of `/readyz` fail, and no others.
    #[track_caller]
    pub fn await_failing_checks(&self, names: &[&str]) {
        eventually(&format!("{names:?} fail"), || {
            let outcome = self.kubectl(&["get", "--raw", "/readyz"]);
            let failing = outcome.stderr.split("[-]").skip(1).filter_map(|rest| rest.split(' ').next());
            let is_so = failing.eq(names.iter().copied()) && outcome.success == names.is_empty();
            if is_so { Ok(()) } else { Err(outcome.stderr) }
        });
    }

    /// Waits until this member lists `count` healthy voters and no other member.
    #[track_caller]
    pub fn await_voters(&self, count: usize) {
        eventually("all members vote and are well", || {
            let members = self.members();
            let is_well = |member: &&Value| member["role"] == "voter" && member["state"] == "healthy";
            let well = members.iter().filter(is_well).count();
            if (well, members.len()) == (count, count) { Ok(()) } else { Err(format!("{members:?}")) }
        });
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Print the log, because the directory may not outlive the test. A killed process has no exit code.
        if std::thread::panicking()
            && let Some(code) = self.child.try_wait().ok().flatten().and_then(|status| status.code())
        {
            eprintln!("the server of {} had ended with {code}:\n{}", self.data_dir.display(), self.log());
        }
        self.kill();
    }
}

/// The log is outside the data directory, so that the directory can be removed.
fn log_of(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("log")
}

/// Several servers that form one cluster.
pub struct ControlPlane {
    /// The members; the first one created the cluster.
    pub servers: Vec<Server>,
    directory: Option<TempDir>,
}

impl ControlPlane {
    /// Starts a single member, with extra arguments.
    #[track_caller]
    pub fn init(args: Vec<String>) -> ControlPlane {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = Server::start(&directory.path().join("1"), &StartMode::InitWith(args));
        let first = first.unwrap_or_else(|error| panic!("the first server does not start: {error}"));
        let plane = ControlPlane { servers: vec![first], directory: Some(directory) };
        plane.ready();
        plane
    }

    /// Starts `count` members, and waits until all are voters.
    #[track_caller]
    pub fn start(count: usize) -> ControlPlane {
        let mut plane = ControlPlane::init(Vec::new());
        while plane.servers.len() < count {
            plane.grow();
        }
        plane
    }

    /// Waits until the cluster has its first objects.
    #[track_caller]
    fn ready(&self) {
        eventually("the API is ready", || {
            let outcome = self.servers[0].kubectl(&["get", "--raw", "/readyz"]);
            if outcome.success { Ok(()) } else { Err(outcome.stderr) }
        });
    }

    /// Adds a member, and waits until it is a voter.
    #[track_caller]
    pub fn grow(&mut self) {
        let dir = self.new_dir();
        let token = self.servers[0].token();
        let joined = Server::start(&dir, &StartMode::Join(self.servers[0].api(), token));
        self.servers.push(joined.unwrap_or_else(|error| panic!("the server does not join: {error}")));
        self.servers[0].await_voters(self.servers.len());
    }

    /// A data directory for another server.
    pub fn new_dir(&self) -> PathBuf {
        let directory = self.directory.as_ref().expect("kept until the end").path();
        (1..)
            .map(|number| directory.join(number.to_string()))
            .find(|dir| !log_of(dir).exists())
            .expect("endless")
    }

    /// The index of the leader, according to a running server.
    #[track_caller]
    pub fn leader(&self) -> usize {
        eventually("there is a leader", || {
            for server in &self.servers {
                let outcome = server.isopod(&["member", "list", "-o", "json"]);
                let list: Value = serde_json::from_str(&outcome.stdout).unwrap_or_default();
                let leads = |member: &&Value| member["leader"] == true;
                let leader = list["members"].as_array().and_then(|all| all.iter().find(leads).cloned());
                let at =
                    leader.and_then(|leader| self.servers.iter().position(|s| leader["name"] == s.name()));
                if let Some(at) = at {
                    return Ok(at);
                }
            }
            Err("nobody knows one".to_owned())
        })
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        self.servers.clear();
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            eprintln!("the members' folders are kept: {}", directory.keep().display());
        }
    }
}

/// Reads a stream until the text so far satisfies `found`; for watches.
#[track_caller]
pub fn read_until(mut from: impl std::io::Read, found: impl Fn(&str) -> bool) -> String {
    let (mut text, mut byte) = (String::new(), [0]);
    while !found(&text) {
        let read = from.read(&mut byte).expect("it can be read");
        assert_ne!(read, 0, "it ended before: {text}");
        text.push(char::from(byte[0]));
    }
    text
}
