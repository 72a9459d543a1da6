//! A real `isopod dev` process, and the clients that talk to it.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Outcome, Running, isopod, run, tool};
use crate::namespace::Namespace;

/// Lines of a shared cluster's log that a failed test prints.
const LOG_LINES_MAX: usize = 100;

/// How to start a cluster.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Use this directory instead of a new one.
    pub data_dir: Option<PathBuf>,
    /// Extra arguments for `isopod dev`.
    pub args: Vec<String>,
    /// Extra environment variables.
    pub env: Vec<(String, String)>,
    /// Run as an unprivileged user (with setpriv), if the test itself runs as root.
    pub unprivileged: bool,
}

/// A running `isopod dev`, or a namespace in one. Dropping it kills the process, or deletes the namespace.
pub struct Cluster {
    /// `None` if `tests/run` started it.
    process: Option<Process>,
    /// Set by [`Cluster::shared`].
    namespace: Option<Namespace>,
    directory: Option<TempDir>,
    data_dir: PathBuf,
    banner: Value,
}

struct Process {
    child: Running,
    ranges: Ranges,
    args: Vec<String>,
    env: Vec<(String, String)>,
}

impl Cluster {
    /// Starts a cluster with one node in a temporary directory.
    #[track_caller]
    pub fn start() -> Cluster {
        Cluster::with(Options::default())
    }

    /// Creates a namespace in the cluster that `tests/run` started, or else in a new one. The kubeconfig selects it.
    ///
    /// Other tests use that cluster at the same time. So the test must not change anything outside its namespace, claim
    /// a port of the node, put the node under load, or count what the whole cluster has. It may push the committed
    /// guests and samples under their own names, which always have the same content, and anything by digest, as
    /// `isopod run` does. Other images go into a [`repository`](Self::repository).
    #[track_caller]
    pub fn shared() -> Cluster {
        let mut cluster = match std::env::var_os("ISOPOD_TEST_CLUSTER").map(PathBuf::from) {
            Some(directory) => {
                let banner = std::fs::read(directory.join("banner")).expect("tests/run saves the banner");
                let banner = serde_json::from_slice(&banner).expect("the banner is JSON");
                let data_dir = directory.join("data");
                Cluster { process: None, namespace: None, directory: None, data_dir, banner }
            }
            None => Cluster::start(),
        };
        let namespace = Namespace::create(Path::new(&cluster.banner_field("kubeconfig")));
        cluster.banner["kubeconfig"] = namespace.kubeconfig().display().to_string().into();
        cluster.namespace = Some(namespace);
        cluster
    }

    /// Starts a cluster and waits for its banner.
    #[track_caller]
    pub fn with(options: Options) -> Cluster {
        let directory =
            options.data_dir.is_none().then(|| tempfile::tempdir().expect("a temporary directory"));
        let data_dir =
            options.data_dir.unwrap_or_else(|| directory.as_ref().expect("made above").path().join("data"));
        let ranges = Ranges::claim();
        let mut command = command(&data_dir, &ranges);
        command.args(&options.args).envs(options.env.clone());
        if options.unprivileged && crate::command::is_root() {
            command = as_nobody(&command, &data_dir);
        }
        let mut child = Running(command.spawn().expect("the isopod binary starts"));
        let banner = read_banner(&mut child.0, &data_dir);
        let process = Some(Process { child, ranges, args: options.args, env: options.env });
        Cluster { process, namespace: None, directory, data_dir, banner }
    }

    /// Kills the process, as a power cut would, and restarts it with the same directory, addresses and arguments.
    #[track_caller]
    pub fn kill_and_restart(&mut self) {
        self.kill();
        let data_dir = self.data_dir.clone();
        let process = self.process();
        let mut command = command(&data_dir, &process.ranges);
        command.args(&process.args).envs(process.env.clone());
        process.child = Running(command.spawn().expect("the isopod binary starts"));
        self.banner = read_banner(&mut process.child.0, &data_dir);
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        let child = &mut self.process().child.0;
        // The process may have exited already.
        drop(child.kill());
        child.wait().expect("a child can be waited for");
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().filter(|_| self.namespace.is_none()).expect("the cluster is not shared")
    }

    /// The namespace that the kubeconfig selects.
    pub fn namespace(&self) -> &str {
        self.namespace.as_ref().map_or("default", Namespace::name)
    }

    /// A directory for the test's own files.
    pub fn scratch_dir(&self) -> &Path {
        self.namespace.as_ref().map_or(self.data_dir.as_path(), Namespace::directory)
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// A field of the banner, such as `api`, `ingress` or `kubeconfig`.
    #[track_caller]
    pub fn banner_field(&self, name: &str) -> String {
        self.banner[name]
            .as_str()
            .unwrap_or_else(|| panic!("the banner has no {name}: {}", self.banner))
            .to_owned()
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        let process = self.process.as_ref().filter(|_| self.namespace.is_none());
        process.expect("the cluster is not shared").child.0.id()
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        self.process().child.0.try_wait().expect("a child can be asked").is_none()
    }

    /// Runs the real kubectl.
    #[track_caller]
    pub fn kubectl(&self, args: &[&str]) -> Outcome {
        self.kubectl_with(args, "")
    }

    /// Runs the real kubectl with `stdin` as its standard input.
    #[track_caller]
    pub fn kubectl_with(&self, args: &[&str], stdin: &str) -> Outcome {
        run(self.kubectl_command().args(args), stdin)
    }

    /// A kubectl command to be spawned by the caller.
    pub fn kubectl_command(&self) -> Command {
        let mut command = Command::new(tool("kubectl"));
        command
            .env("KUBECONFIG", self.banner_field("kubeconfig"))
            .env("KUBECACHEDIR", self.data_dir.join("kubectl-cache"));
        command
    }

    /// Runs the `isopod` CLI against this cluster.
    #[track_caller]
    pub fn isopod(&self, args: &[&str]) -> Outcome {
        run(Command::new(isopod()).env("KUBECONFIG", self.banner_field("kubeconfig")).args(args), "")
    }

    /// Requests a path of a Service through the ingress address with curl; returns the status and the body.
    #[track_caller]
    pub fn curl(&self, service: &str, namespace: &str, path: &str) -> (u16, String) {
        let url = format!("{}{path}", self.banner_field("ingress"));
        let host = format!("Host: {service}.{namespace}.localhost");
        let outcome = run(
            Command::new("curl").args([
                "--silent",
                "--max-time",
                "30",
                "--write-out",
                "\n%{http_code}",
                "--header",
                &host,
                &url,
            ]),
            "",
        );
        let (body, status) = outcome.stdout.rsplit_once('\n').unwrap_or(("", "0"));
        (status.trim().parse().unwrap_or(0), body.to_owned())
    }

    /// Prints the namespace's pods and events, and the end of the log: its lines about the namespace, and all warnings.
    fn report_failure(&self) {
        if let Ok(output) =
            self.kubectl_command().args(["get", "pods,events", "--request-timeout=10s"]).output()
        {
            eprintln!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        }
        let path = self.data_dir.join("isopod.log");
        let log = std::fs::read_to_string(&path).unwrap_or_default();
        let is_relevant = |line: &&str| line.contains(self.namespace()) || !line.contains(" INFO ");
        let lines: Vec<&str> = log.lines().filter(is_relevant).collect();
        let last = lines[lines.len().saturating_sub(LOG_LINES_MAX)..].join("\n");
        eprintln!("the namespace is {}; from {}:\n{last}", self.namespace(), path.display());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() && (self.namespace.is_some() || self.process.is_none()) {
            self.report_failure();
        }
        drop(self.namespace.take());
        drop(self.process.take());
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            eprintln!("the cluster's folder is kept: {}", directory.keep().display());
        }
    }
}

fn command(data_dir: &Path, ranges: &Ranges) -> Command {
    let mut command = Command::new(isopod());
    command.args(["dev", "-o", "json", "--listen", "127.0.0.1:0", "--ingress", "127.0.0.1:0", "--data-dir"]);
    command
        .arg(data_dir)
        .args(ranges.args())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// The user and group `nobody`.
const NOBODY: u32 = 65534;

/// Wraps the command to run as `nobody`. That user is given `data_dir` and its parent, and runs a copy of the binary in
/// the parent.
pub fn as_nobody(command: &Command, data_dir: &Path) -> Command {
    let directory = data_dir.parent().expect("the data folder lies in a directory of the test");
    let binary = directory.join("isopod");
    std::fs::create_dir_all(data_dir).expect("a directory can be made");
    std::fs::copy(command.get_program(), &binary).expect("the binary can be copied");
    for path in [directory, data_dir, binary.as_path()] {
        std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).expect("root may give files away");
    }
    let mut unprivileged = Command::new("setpriv");
    unprivileged.args([
        "--reuid=65534",
        "--regid=65534",
        "--clear-groups",
        "--bounding-set=-all",
        "--inh-caps=-all",
    ]);
    unprivileged.arg(binary).args(command.get_args());
    unprivileged.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    unprivileged
}

/// Pairs of /16 ranges that tests share: 127.60 and 127.61 up to 127.252 and 127.253.
const PAIRS: u32 = 97;

/// An exclusive lock on a pair of address ranges, so that concurrent clusters do not conflict.
pub struct Ranges {
    args: [String; 4],
    _lock: File,
}

impl Ranges {
    /// Claims a free pair.
    pub fn claim() -> Ranges {
        // Per user, since one user cannot write to another's lock files.
        let user = std::fs::metadata("/proc/self").expect("/proc is mounted").uid();
        let directory = std::env::temp_dir().join(format!("isopod-test-ranges-{user}"));
        std::fs::create_dir_all(&directory).expect("a directory for locks can be made");
        for attempt in 0..PAIRS {
            let pair = (std::process::id() + attempt) % PAIRS;
            let lock = File::create(directory.join(pair.to_string())).expect("a lock file can be made");
            if lock.try_lock().is_ok() {
                let base = 60 + 2 * pair;
                let range = |second: u32| format!("127.{second}.0.0/16");
                let args = ["--pod-cidr".into(), range(base), "--service-cidr".into(), range(base + 1)];
                return Ranges { args, _lock: lock };
            }
        }
        panic!("all {PAIRS} pairs of address ranges are taken by other tests");
    }

    /// Arguments of `isopod dev` and `isopod demo`.
    pub fn args(&self) -> &[String] {
        &self.args
    }
}

#[track_caller]
fn read_banner(child: &mut Child, data_dir: &Path) -> Value {
    let stdout = child.stdout.take().expect("standard output is piped");
    let mut line = String::new();
    BufReader::new(stdout).read_line(&mut line).expect("standard output can be read");
    if let Ok(banner) = serde_json::from_str(&line) {
        return banner;
    }
    let output = child.wait().map(|status| status.to_string()).unwrap_or_default();
    let mut stderr = String::new();
    if let Some(mut pipe) = child.stderr.take() {
        std::io::Read::read_to_string(&mut pipe, &mut stderr).expect("standard error can be read");
    }
    let log = std::fs::read_to_string(data_dir.join("isopod.log")).unwrap_or_default();
    panic!("isopod dev ended with {output} before it was ready:\n{line}{stderr}\n{log}");
}
