//! A private Docker daemon for one test. Its socket, data and containers are in a temporary directory, it touches
//! neither the machine's firewall nor its bridges, and dropping it stops it and its containers.

use std::fs::File;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::command::{Outcome, is_root, run};
use crate::eventually;

/// A running daemon.
pub struct Dockerd {
    child: Child,
    directory: TempDir,
}

/// The image that every daemon has: a static busybox.
pub const BUSYBOX: &str = "isopod.test/busybox:1";

const PROGRAMS: &[&str] = &[
    "cat", "cut", "dd", "echo", "env", "false", "grep", "hostname", "httpd", "id", "ls", "nslookup", "sh",
    "sleep", "stty", "tar", "tr", "true", "tty", "wc", "wget",
];

impl Dockerd {
    /// Starts a daemon. Tests that call this are marked `#[ignore = "needs root"]`.
    #[track_caller]
    pub fn start() -> Dockerd {
        Dockerd::start_with(false)
    }

    /// Starts a daemon, with `--userns-remap` if `remaps_users`. The host's `/etc/subuid` is not modified.
    #[track_caller]
    pub fn start_with(remaps_users: bool) -> Dockerd {
        let installed = Command::new("dockerd").arg("--version").stdout(Stdio::null()).status().is_ok();
        assert!(
            is_root() && installed && Path::new("/bin/busybox").exists(),
            "this test needs root, dockerd and a static busybox"
        );
        let directory = tempfile::tempdir().expect("a temporary directory");
        if remaps_users {
            std::fs::write(directory.path().join("subids"), "nobody:200000:65536\nnogroup:200000:65536\n")
                .expect("it is written");
        }
        let child = spawn(directory.path());
        let docker = Dockerd { child, directory };
        docker.await_ready();
        docker.import_busybox();
        docker
    }

    /// The path of its socket.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("sock")
    }

    /// Runs `docker` against this daemon.
    #[track_caller]
    pub fn docker(&self, args: &[&str]) -> Outcome {
        run(
            Command::new("docker")
                .arg("--host")
                .arg(format!("unix://{}", self.socket().display()))
                .args(args),
            "",
        )
    }

    /// The file system of [`BUSYBOX`], as an archive.
    pub fn busybox(&self) -> PathBuf {
        self.directory.path().join("busybox.tar")
    }

    /// The disk usage of its images and containers.
    pub fn disk_bytes(&self) -> u64 {
        let used = run(Command::new("du").args(["-sb"]).arg(self.directory.path().join("data")), "").stdout;
        used.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
    }

    /// Stops the daemon and its containers, runs `meanwhile`, and restarts the daemon.
    #[track_caller]
    pub fn restart(&mut self, meanwhile: impl FnOnce()) {
        self.stop();
        meanwhile();
        self.respawn();
    }

    /// Kills the daemon, which leaves its containers and their shims running. Restarts it after `meanwhile`, and it
    /// then stops them.
    #[track_caller]
    pub fn kill_and_restart(&mut self, meanwhile: impl FnOnce()) {
        self.child.kill().expect("a child can be killed");
        self.child.wait().expect("a child can be waited for");
        // Only a daemon can clean up after the killed one, so restart it even if the test fails.
        let outcome = catch_unwind(AssertUnwindSafe(meanwhile));
        self.respawn();
        if let Err(failure) = outcome {
            resume_unwind(failure);
        }
    }

    fn respawn(&mut self) {
        self.child = spawn(self.directory.path());
        self.await_ready();
    }

    fn await_ready(&self) {
        eventually("dockerd answers", || {
            let version = self.docker(&["version"]);
            if version.success {
                return Ok(());
            }
            let log = std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            Err(format!("{}\n{log}", version.stderr))
        });
    }

    fn import_busybox(&self) {
        let root = self.directory.path().join("root");
        std::fs::create_dir_all(root.join("bin")).expect("a directory can be made");
        std::fs::create_dir_all(root.join("tmp")).expect("a directory can be made");
        std::fs::copy("/bin/busybox", root.join("bin/busybox")).expect("busybox can be copied");
        for name in PROGRAMS {
            std::os::unix::fs::symlink("busybox", root.join("bin").join(name)).expect("a link can be made");
        }
        let archive = self.busybox();
        run(Command::new("tar").arg("-C").arg(&root).arg("-cf").arg(&archive).arg("."), "").ok();
        let path = archive.to_str().expect("temporary directories have plain names");
        self.docker(&["import", "--change", "ENV PATH=/bin", "--change", "CMD [\"sh\"]", path, BUSYBOX]).ok();
    }

    /// Sends SIGTERM to the daemon, which stops its containers first.
    fn stop(&mut self) {
        let pid = self.child.id().to_string();
        let signalled = Command::new("kill").args(["-TERM", &pid]).status();
        if signalled.is_err() {
            self.child.kill().ok();
        }
        self.child.wait().ok();
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        // Force removal, to avoid waiting for containers that ignore SIGTERM.
        let all = self.docker(&["ps", "--all", "--quiet"]).stdout;
        let ids: Vec<&str> = all.split_whitespace().collect();
        if !ids.is_empty() {
            let mut args = vec!["rm", "--force"];
            args.extend(ids);
            self.docker(&args);
        }
        self.stop();
        // The daemon leaves the first mount behind, and a killed one leaves both. They would prevent deleting the
        // directory.
        for mount in ["exec/netns/default", "data"] {
            let mount = self.directory.path().join(mount);
            Command::new("umount").arg("--lazy").arg(mount).stderr(Stdio::null()).status().ok();
        }
    }
}

fn spawn(directory: &Path) -> Child {
    let mut log =
        File::options().create(true).append(true).open(directory.join("log")).expect("a log can be written");
    writeln!(log, "-- dockerd begins").expect("a log can be written");
    let at = |name: &str| directory.join(name);
    let mut command = Command::new("dockerd");
    if at("subids").exists() {
        let script = r#"mount --bind "$0" /etc/subuid; mount --bind "$0" /etc/subgid; exec dockerd --userns-remap nobody:nogroup "$@""#;
        command = Command::new("unshare");
        command.args(["--mount", "--propagation", "slave", "sh", "-ec", script]).arg(at("subids"));
    }
    command
        .args(["--iptables=false", "--ip6tables=false", "--bridge=none"])
        .arg("--data-root")
        .arg(at("data"))
        .arg("--exec-root")
        .arg(at("exec"))
        .arg("--pidfile")
        .arg(at("pid"))
        .arg("--host")
        .arg(format!("unix://{}", at("sock").display()))
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a handle can be doubled"))
        .stderr(log)
        .spawn()
        .expect("dockerd starts")
}
