//! Machines with the packaged files, each with its own network, processes, host name, `/etc`, `/run` and `/var/lib`.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod, tool};
use isopod_tests::hosts::Hosts;
use isopod_tests::lan::succeeded;
use isopod_tests::{Outcome, eventually, run};
use serde_json::json;
use tempfile::TempDir;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
pub(super) const MEMBERS: [u8; 3] = [1, 2, 3];

/// Arguments: the disk, the checkout, the host name, isopod, kubectl. Longer Raft timers suit a busy test machine.
const BOOT: &str = r#"
if [ ! -d "$1" ]; then
  mkdir -p "$1"/{bin,lib,etc/isopod,etc/units}
  cp -a /etc/{passwd,group,alternatives} "$1/etc"
  cp "$2"/packaging/systemd/*.{env,toml} "$1/etc/isopod"
  cp "$2"/packaging/systemd/*.service "$1/etc/units"
  printf '%s\n' ISOPOD_HEARTBEAT_INTERVAL=100ms ISOPOD_ELECTION_TIMEOUT=1s >>"$1/etc/isopod/server.env"
  echo '127.0.0.1 localhost api.example.com' >"$1/etc/hosts"
  cp "$2/tests/bin/systemctl" "$1/bin"
  printf '#!/bin/sh\nexec env -u KUBECONFIG "$@"\n' | install /dev/stdin "$1/bin/sudo"
  touch "$1"/bin/{isopod,kubectl}
fi
hostname "$3"
mount --bind "$4" "$1/bin/isopod"
mount --bind "$(command -v "$5")" "$1/bin/kubectl"
mount -t tmpfs tmpfs /run
mount --bind "$1/lib" /var/lib
mount --bind "$1/etc" /etc
echo
exec cat"#;

/// The `sh` and `toml` blocks of a section of a page. Panics unless there are `N`, so that a new, untested block is
/// noticed.
#[track_caller]
pub(super) fn blocks<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let found = sections(page).remove(heading).unwrap_or_default();
    found.try_into().unwrap_or_else(|found| panic!("{page}, {heading}: expected {N} blocks: {found:#?}"))
}

pub(super) fn sections(page: &str) -> BTreeMap<String, Vec<String>> {
    let text = fs::read_to_string(format!("{ROOT}/docs/{page}.md")).unwrap();
    let (mut lines, mut heading, mut found) =
        (text.lines().map(str::trim_start), "", BTreeMap::<_, Vec<_>>::new());
    while let Some(line) = lines.next() {
        if let Some(language) = line.strip_prefix("```") {
            let block: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
            if ["sh", "toml"].contains(&language) {
                found.entry(heading.to_owned()).or_default().push(block.join("\n"));
            }
        } else if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        }
    }
    found
}

/// Machines `m1` to `m4`. They share a working directory.
pub(super) struct Site {
    booted: BTreeMap<u8, Running>,
    pub(super) hosts: Hosts,
    /// The first three bytes of the machines' addresses.
    pub(super) network: &'static str,
    directory: TempDir,
}

impl Site {
    /// Three members with nodes, an application with a SQLite volume on each, an object, an artifact and a key-value entry.
    pub(super) fn start() -> Site {
        let (hosts, directory) = (Hosts::new(1..=4), tempfile::tempdir().unwrap());
        let mut site = Site { booted: BTreeMap::new(), hosts, network: "192.0.2", directory };
        MEMBERS.into_iter().for_each(|host| site.install(host));
        let [_, create] = blocks("install", "Run as a service");
        site.sh(1, &create);
        [2, 3].into_iter().for_each(|host| site.add_member(1, host));
        for file in ["samples/hello/hello.wasm", "tests/guests/spin2/spin2.wasm"] {
            fs::copy(format!("{ROOT}/{file}"), site.directory.path().join(file.rsplit('/').next().unwrap()))
                .unwrap();
        }
        site.sh(1, "for name in hello spin2; do isopod push $name.wasm registry.local/$name:v1; done");
        site.sh(1, "kubectl create configmap kept");
        MEMBERS.into_iter().for_each(|host| site.deploy(host));
        site.retry(1, "isopod kv set settings greeting hello");
        MEMBERS.into_iter().for_each(|host| site.write_row(host));
        site
    }

    /// Deploys `notes-<host>`, whose database is on a volume of that machine.
    pub(super) fn deploy(&self, host: u8) {
        let name = format!("notes-{host}");
        let (labels, metadata) = (json!({"app": name}), json!({"name": name}));
        let pod = json!({
            "metadata": {"labels": labels, "annotations": {"isopod.dev/sqlite-databases": "default=/data/notes.db"}},
            "spec": {
                "nodeSelector": {"kubernetes.io/hostname": format!("m{host}")},
                "containers": [{"name": "app", "image": "registry.local/spin2:v1", "ports": [{"containerPort": 80}],
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}});
        let items = json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata,
             "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}},
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
             "spec": {"selector": {"matchLabels": labels}, "template": pod}},
            {"apiVersion": "v1", "kind": "Service", "metadata": metadata,
             "spec": {"type": "NodePort", "selector": labels, "ports": [{"port": 80, "nodePort": 30080 + u16::from(host)}]}},
        ]});
        self.sh(1, &format!("kubectl apply --validate=false -f - <<'END'\n{items}\nEND"));
    }

    /// Runs a statement in the database on `host`, through the node port of the first machine.
    fn sql(&self, host: u8, statement: &str) -> String {
        let url =
            format!("http://{}.1:3008{host}/sqlite/default/{}", self.network, statement.replace(' ', "%20"));
        self.retry(1, &format!("curl -sS --fail-with-body -m 10 '{url}'"))
    }

    pub(super) fn write_row(&self, host: u8) {
        self.sql(host, &format!("CREATE TABLE IF NOT EXISTS notes AS SELECT {host}000 AS note"));
    }

    #[track_caller]
    pub(super) fn check_row(&self, host: u8) {
        assert!(self.sql(host, "SELECT note FROM notes").contains(&format!("Integer({host}000)")));
    }

    /// Checks that the three members are healthy, and that everything that `start` stored is there.
    #[track_caller]
    pub(super) fn check(&self) {
        self.await_voters(1, 3);
        for host in MEMBERS {
            self.retry(host, "kubectl get configmap kept && isopod inspect registry.local/hello:v1");
            assert_eq!(self.retry(host, "isopod kv get settings greeting"), "hello");
            self.check_row(host);
        }
        self.retry(
            1,
            "isopod kv set settings later written && kubectl annotate --overwrite configmap kept at=$RANDOM",
        );
        self.retry(1, "isopod doctor");
    }

    fn await_voters(&self, host: u8, count: usize) {
        let list = "isopod member list | tee /dev/stderr";
        self.retry(host, &format!("[ $({list} | grep -c 'voter .* healthy') = {count} ]"));
    }

    /// Runs what `isopod member add` prints, and waits until all members vote.
    #[track_caller]
    pub(super) fn add_member(&self, through: u8, host: u8) {
        let [add] = blocks("operations", "Add a member");
        let printed = self.retry(through, &add);
        let commands: Vec<_> = printed.lines().skip(1).take_while(|line| line.starts_with(' ')).collect();
        self.sh(host, &commands.join("\n"));
        let token = printed.split_whitespace().last().unwrap();
        assert!(!self.sh(host, "cat /proc/[0-9]*/cmdline /run/*.env || true").contains(token));
        let count = self.retry(host, "isopod member list").lines().count() - 1;
        self.await_voters(host, count);
    }

    /// Boots a machine with an empty disk, and sets its addresses.
    pub(super) fn install(&mut self, host: u8) {
        self.power_off(host);
        if self.disk(host).exists() {
            fs::remove_dir_all(self.disk(host)).unwrap();
        }
        self.boot(host);
        let [addresses, _] = blocks("install", "Run as a service");
        self.configure(host, &addresses);
    }

    /// Sets keys of `server.toml`. The pages show the first machine's addresses.
    pub(super) fn configure(&self, host: u8, settings: &str) {
        let file = self.disk(host).join("etc/isopod/server.toml");
        let mut lines: Vec<String> = fs::read_to_string(&file).unwrap().lines().map(str::to_owned).collect();
        for line in settings.lines() {
            let key = line.split(' ').next().unwrap();
            lines.retain(|old| old.split(' ').next() != Some(key));
            lines.push(if key.ends_with("listen") {
                line.replace(".1:", &format!(".{host}:"))
            } else {
                line.to_owned()
            });
        }
        fs::write(file, lines.join("\n") + "\n").unwrap();
    }

    fn disk(&self, host: u8) -> PathBuf {
        self.directory.path().join(format!("m{host}"))
    }

    /// Boots the machine without starting any service.
    pub(super) fn boot(&mut self, host: u8) {
        let mut command = self.hosts.command(host, "unshare");
        command.args([
            "--mount",
            "--uts",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "bash",
            "-ec",
            BOOT,
            "boot",
        ]);
        command.arg(self.disk(host)).arg(ROOT).arg(format!("m{host}")).arg(isopod()).arg(tool("kubectl"));
        let mut machine = Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        machine.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the machine boots");
        self.booted.insert(host, machine);
    }

    /// Kills all of the machine's processes.
    pub(super) fn power_off(&mut self, host: u8) {
        if let Some(mut machine) = self.booted.remove(&host) {
            // Closes the input of its first process, whose exit ends the others.
            machine.0.wait().unwrap();
        }
    }

    /// Runs a script as root on a machine.
    pub(super) fn attempt(&self, host: u8, script: &str) -> Outcome {
        let (mut command, pid) = (Command::new("nsenter"), self.booted[&host].0.id());
        for (flag, name) in [("net", "net"), ("mount", "mnt"), ("uts", "uts"), ("pid", "pid_for_children")] {
            command.arg(format!("--{flag}=/proc/{pid}/ns/{name}"));
        }
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name == "ISOPOD_EVICTION_HARD"))
            .env("HOME", self.disk(host))
            .env("KUBECONFIG", "/var/lib/isopod/server/admin.kubeconfig");
        command.env("PATH", format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.disk(host).display()));
        let script = format!("cd {:?}\n{script}", self.directory.path());
        run(command.args(["bash", "-eo", "pipefail"]), &script)
    }

    #[track_caller]
    pub(super) fn sh(&self, host: u8, script: &str) -> String {
        let outcome = self.attempt(host, script);
        assert!(outcome.success, "on m{host}: {script}\n{}{}", outcome.stdout, outcome.stderr);
        outcome.stdout
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(super) fn retry(&self, host: u8, script: &str) -> String {
        eventually(&format!("on m{host}: {script}"), || succeeded(self.attempt(host, script)))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in 1..=4 {
            self.power_off(host);
            for unit in ["server", "node"].into_iter().filter(|_| std::thread::panicking()) {
                let log = fs::read_to_string(self.disk(host).join(format!("lib/isopod-{unit}.log")))
                    .unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                eprintln!("--- {unit} on m{host}\n{}", lines[lines.len().saturating_sub(25)..].join("\n"));
            }
        }
    }
}
