//! The packaged units under a real systemd, in a container that has this machine's `/usr` and no network.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use isopod_tests::command::{Outcome, isopod, run};
use isopod_tests::eventually;
use isopod_tests::lan::succeeded;
use tempfile::TempDir;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const INSTALL_PAGE: &str = include_str!("../../docs/install.md");

/// Unpacks the package into `root`, with the minimum that systemd needs to boot.
const INSTALL: &str = r#"
strip "$BINARY" -o built
"$ROOT/packaging/build" --binary built --out .
dpkg-deb --extract ./*.deb root
for name in bin sbin lib lib64; do ln -s "usr/$name" "root/$name"; done
cp -L /etc/os-release root/etc/
echo root:x:0:0::/root:/bin/sh >root/etc/passwd
echo root:x:0: >root/etc/group
systemd-id128 new >root/etc/machine-id
"#;

/// Sets `groups` to the container's cgroups, below those of the test, in the hierarchies that systemd manages.
const CGROUPS: &str = r#"
groups=()
for mount in $(findmnt -rno TARGET -t cgroup2); do groups+=("$mount$(sed -n 's/^0:://p' /proc/self/cgroup)/$NAME"); done
for mount in $(findmnt -rno TARGET -t cgroup -O name=systemd); do
  groups+=("$mount$(sed -n 's/.*:name=systemd://p' /proc/self/cgroup)/$NAME")
done
"#;

const BOOT: &str = r#"
for group in "${groups[@]}"; do mkdir "$group"; echo $$ >"$group/cgroup.procs"; done
exec systemd-nspawn --directory root --machine "$NAME" --overlay-ro "/usr:$PWD/root/usr:/usr" --private-network \
  --register no --keep-unit --link-journal no --resolv-conf off --timezone off --console read-only \
  --kill-signal SIGKILL --boot -- systemd.unit=basic.target
"#;

/// Precedes every script in the container, which runs as root.
const PRELUDE: &str = r#"sudo() { "$@"; }; export KUBECONFIG=/var/lib/isopod/server/admin.kubeconfig"#;

struct Machine {
    directory: TempDir,
    nspawn: Child,
}

impl Machine {
    fn boot() -> Machine {
        let directory = tempfile::tempdir().expect("a temporary directory");
        run(&mut on_host(&directory, INSTALL), "").ok();
        let console = directory.path().join("console");
        let file = File::create(&console).expect("it can be written");
        let mut boot = on_host(&directory, &[CGROUPS, BOOT].concat());
        boot.stdin(Stdio::null()).stdout(file.try_clone().expect("a second descriptor")).stderr(file);
        let machine = Machine { nspawn: boot.spawn().expect("bash starts"), directory };
        eventually("systemd has booted", || {
            succeeded(machine.run("systemctl is-active basic.target"))
                .map_err(|error| error + &fs::read_to_string(&console).unwrap_or_default())
        });
        machine
    }

    /// Runs a script in the container. Its limit is below the units' `TimeoutStopSec`, so a stop that hangs fails.
    fn run(&self, script: &str) -> Outcome {
        let enter = format!(
            "timeout 100 nsenter --all --target \"$(pgrep --parent {} --exact systemd)\" \
             env -i PATH=/usr/sbin:/usr/bin bash -eu -o pipefail",
            self.nspawn.id()
        );
        Outcome {
            line: script.to_owned(),
            ..run(&mut on_host(&self.directory, &enter), &format!("{PRELUDE}\n{script}"))
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.run("journalctl --unit 'isopod-*' --lines 60").stdout);
        }
        run(Command::new("kill").arg(self.nspawn.id().to_string()), "");
        drop(self.nspawn.wait());
        run(
            &mut on_host(&self.directory, &format!(r#"{CGROUPS} find "${{groups[@]}}" -type d -delete"#)),
            "",
        );
    }
}

fn on_host(directory: &TempDir, script: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-euc", script]).current_dir(directory.path()).env("ROOT", ROOT).env("BINARY", isopod());
    command.env("NAME", format!("isopod-test-{}", std::process::id()));
    command
}

/// The first code block of the installation page that contains `text`.
fn documented(text: &str) -> &'static str {
    let block = INSTALL_PAGE.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    block.and_then(|block| block.split_once('\n')).expect("the page has such a block").1
}

#[test]
#[ignore = "long"]
fn long_systemd_starts_reloads_restarts_and_stops_the_packaged_units() {
    let machine = Machine::boot();
    machine.run("ip address add 192.0.2.1/32 dev lo; ip address add 192.0.2.2/32 dev lo").ok();
    machine.run(&format!("cat >/etc/isopod/server.toml <<'END'\n{}END", documented("peer-listen"))).ok();
    machine.run(documented("--init")).ok();
    machine.run("isopod member list; test ! -e /run/isopod-first-start.env").ok();
    join_node(&machine);
    for role in ["node", "server"] {
        reload_and_restart(&machine, role);
    }
    for unit in ["isopod-node", "isopod-server"] {
        let state = machine
            .run(&format!("systemctl stop {unit}; systemctl show -p ActiveState -p Result {unit}"))
            .ok();
        assert_eq!(state, "Result=success\nActiveState=inactive\n");
    }
    assert_eq!(machine.run("ss --no-header --listening --tcp; pgrep isopod || true").ok(), "");
}

/// Starts the node's unit alongside the member's, and checks that its token is not left anywhere.
fn join_node(machine: &Machine) {
    let created = machine.run("isopod token create --role node -o json").ok();
    let created: serde_json::Value = serde_json::from_str(&created).expect("JSON");
    let token = created["token"].as_str().expect("a token");
    let script = format!(
        r#"printf '%s\n' 'name = "second"' 'address = "192.0.2.2"' >>/etc/isopod/node.toml
        printf '%s\n' 'FIRST_START="--server 192.0.2.1:6443"' ISOPOD_TOKEN={token} >/run/isopod-first-start.env
        systemctl enable --now isopod-node
        test ! -e /run/isopod-first-start.env
        {{ journalctl; systemctl show isopod-node; }} >/var/log/shown
        grep -rlsF -D skip -f <(echo {token}) /etc /run /var /proc/[0-9]*/cmdline || true"#
    );
    assert_eq!(machine.run(&script).ok(), "", "these files hold the token");
}

fn reload_and_restart(machine: &Machine, role: &str) {
    let (unit, settings) = (format!("isopod-{role}"), format!("/etc/isopod/{role}.toml"));
    let state = || machine.run(&format!("systemctl show -p MainPID -p ActiveState -p NRestarts {unit}")).ok();
    let before = state();
    assert!(before.contains("ActiveState=active"), "{before}");

    // The new process sets the label before it reports that it is ready.
    let label = format!(r#"echo 'node-label = ["reloaded={role}"]' >>{settings}"#);
    let nodes = machine
        .run(&format!("{label}; systemctl reload {unit}; isopod get nodes -o name -l reloaded={role}"))
        .ok();
    assert_eq!(nodes.lines().count(), 1, "{nodes}");
    assert_eq!(state(), before);

    machine.run(&format!("echo 'log-fromat = \"json\"' >>{settings}")).ok();
    let refused = machine.run(&format!("systemctl reload {unit}")).err();
    assert!(refused.contains("failed"), "{refused}");
    assert_eq!(state(), before);
    eventually("the journal names the key", || {
        succeeded(machine.run(&format!("journalctl --unit {unit} | grep log-fromat")))
    });
    machine.run(&format!("isopod get nodes; sed -i /log-fromat/d {settings}")).ok();

    // After a reload, and at two points within one.
    for reload in [
        format!("systemctl reload {unit}"),
        format!("systemctl reload --no-block {unit}"),
        format!("systemctl kill --kill-who main --signal HUP {unit}; sleep 0.3"),
    ] {
        let before = state();
        machine.run(&format!("{reload}; systemctl restart {unit}; isopod get nodes")).ok();
        assert_ne!(state(), before);
    }
}
