//! `isopod backup`, and scheduled backups to a directory. Those to S3 are in `capabilities/backups.rs`.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod, tool};
use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::lan::succeeded;
use isopod_tests::node::{Node, await_ready, token};
use isopod_tests::{Outcome, Ranges, eventually, run};

use crate::upgrades::{deploy, push_hello};

/// Runs `isopod backup` in `directory`.
fn backup(directory: &Path, server: &Server, line: &str) -> Outcome {
    let mut command = Command::new(isopod());
    command.current_dir(directory).env("KUBECONFIG", server.kubeconfig());
    run(command.arg("backup").args(line.split(' ')), "")
}

fn assert_has_the_data(server: &Server) {
    let secret = ["get", "secret/kept", "-o=go-template={{.data.value|base64decode}}"];
    assert_eq!(eventually("the Secret is read", || succeeded(server.kubectl(&secret))), "confidential");
    assert_eq!(
        eventually("the key is read", || succeeded(server.isopod(&["kv", "get", "cart", "key"]))),
        "value"
    );
}

/// Bad files and passphrases are reported, and leave nothing behind.
fn assert_bad_input_is_refused(directory: &Path, server: &Server) {
    let whole = fs::read(directory.join("plain")).unwrap();
    let mut changed = whole.clone();
    changed[whole.len() / 2] ^= 1;
    fs::write(directory.join("cut"), &whole[..whole.len() - 1]).unwrap();
    fs::write(directory.join("changed"), changed).unwrap();
    fs::write(directory.join("wrong"), "battery staple").unwrap();
    fs::write(directory.join("empty"), "\n").unwrap();
    for (arguments, expected) in [
        ("cut", "it is truncated"),
        ("changed", "it is damaged at offset"),
        ("secret", "it is encrypted"),
        ("secret --passphrase-file wrong", "wrong passphrase"),
        ("secret --passphrase-file empty", "must have 1 to 4096 bytes"),
        ("wrong", "not a file of `isopod backup save`"),
        ("absent", "cannot read absent"),
    ] {
        for command in ["verify", "restore --data-dir new"] {
            let error = backup(directory, server, &format!("{command} {arguments}")).err();
            assert!(
                error.contains(expected) && !directory.join("new").exists(),
                "{command} {arguments}: {error}"
            );
        }
    }
    let error =
        backup(directory, server, &format!("restore plain --data-dir {}", server.data_dir().display())).err();
    assert!(error.contains("already holds a member's data"), "{error}");
}

/// Kills a restore that has read half of its file.
fn interrupt_restore(file: &Path, data_dir: &Path) {
    let mut command = Command::new(isopod());
    command.args(["backup", "restore", "/dev/stdin", "--data-dir"]).arg(data_dir);
    let (mut restore, bytes) =
        (Running(command.stdin(Stdio::piped()).spawn().unwrap()), fs::read(file).unwrap());
    restore.0.stdin.as_mut().unwrap().write_all(&bytes[..bytes.len() / 2]).unwrap();
    eventually("the restore has begun", || {
        fs::read_dir(data_dir.join("restore.tmp")).map_err(|error| error.to_string())
    });
}

#[test]
fn a_backup_restores_the_control_plane_for_its_old_kubeconfigs_and_nodes() {
    let (ranges, directory) = (Ranges::claim(), tempfile::tempdir().unwrap());
    let (mut plane, directory) = (ControlPlane::init(ranges.args().to_vec()), directory.path());
    plane.grow();
    let server = &plane.servers[0];
    let flags = [
        "--name=n1",
        "--docker=none",
        "--eviction-hard=nodefs.available<1Mi",
        "--server",
        &server.api(),
        "--token",
        &token(server, "node"),
    ];
    let _node = Node::start(&directory.join("node"), &flags);
    push_hello(server);
    server.kubectl(&["create", "secret", "generic", "kept", "--from-literal=value=confidential"]).ok();
    eventually("a key is set", || succeeded(server.isopod(&["kv", "set", "cart", "key", "value"])));
    let account_token = server.kubectl(&["create", "token", "default"]).ok();
    fs::copy(server.kubeconfig(), directory.join("old.kubeconfig")).unwrap();
    fs::write(directory.join("passphrase"), "correct horse\n").unwrap();

    let saved = backup(directory, server, "save plain");
    assert!(saved.success && saved.stderr.contains("does not include volumes"), "{saved:?}");
    backup(directory, &plane.servers[1], "save secret --passphrase-file passphrase").ok();
    assert!(
        backup(directory, server, "verify secret --passphrase-file passphrase").ok().contains("is intact")
    );
    let has_keys =
        |name| memchr::memmem::find(&fs::read(directory.join(name)).unwrap(), b"PRIVATE KEY").is_some();
    assert_eq!(["plain", "secret"].map(has_keys), [true, false]);
    assert_eq!(fs::metadata(directory.join("plain")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_bad_input_is_refused(directory, server);
    let snapshot = server.isopod(&["snapshot", "save", directory.join("snapshot").to_str().unwrap()]);
    assert!(snapshot.stderr.contains("isopod backup save"), "{snapshot:?}");
    server.kubectl(&["create", "clusterrole", "reader", "--verb=get,list", "--resource=*.*"]).ok();
    server.kubectl(&["create", "clusterrolebinding", "reader", "--clusterrole=reader", "--user=reader"]).ok();
    let download = ["--as=reader", "create", "--raw", "/isopod/v1/backups", "-f", "-"];
    assert!(server.kubectl(&download).err().contains("Forbidden"));

    plane.servers.iter_mut().for_each(Server::kill);
    let server = &mut plane.servers[0];
    fs::remove_dir_all(server.data_dir()).unwrap();
    interrupt_restore(&directory.join("plain"), server.data_dir());
    let line =
        format!("restore secret --passphrase-file passphrase --data-dir {}", server.data_dir().display());
    backup(directory, server, &line).ok();
    server.restart(&[]);
    assert_has_the_data(server);
    let mut old = Command::new(tool("kubectl"));
    old.current_dir(directory).args([
        "--kubeconfig=old.kubeconfig",
        "--cache-dir=cache",
        "create",
        "-f-",
        "-o=jsonpath={.status.user.username}",
    ]);
    let review = format!(
        "{{apiVersion: authentication.k8s.io/v1, kind: TokenReview, spec: {{token: {}}}}}",
        account_token.trim()
    );
    assert_eq!(run(&mut old, &format!("---\n{review}")).ok(), "system:serviceaccount:default:default");
    // The node has been running throughout, and has never pulled this artifact.
    await_ready(server, "n1", "True");
    deploy(server);
}

/// Backup format 1, encrypted, of a cluster at version 2.
#[test]
fn a_backup_of_the_first_format_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let (file, data_dir) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/format-1.backup"), directory.path().join("data"));
    let mut restore = Command::new(isopod());
    restore.args(["backup", "restore", file, "--passphrase-file", "/dev/stdin", "--data-dir"]).arg(&data_dir);
    run(&mut restore, "fixture").ok();
    let server = Server::start(&data_dir, &StartMode::Resume(Vec::new())).unwrap();
    assert_has_the_data(&server);
    assert!(server.isopod(&["inspect", "registry.local/hello:v1"]).ok().contains("wasi:http"));
}

#[test]
fn scheduled_backups_keep_the_newest_and_report_failures() {
    let directory = tempfile::tempdir().unwrap();
    let (to, foreign) = (directory.path().join("backups"), "isopod-0000000000000000-20200101T000000Z.backup");
    // A file in the place of the directory.
    fs::write(&to, "").unwrap();
    let flags = [&format!("--backup-to={}", to.display()), "--backup-interval=1s", "--backup-keep=2"];
    let plane = ControlPlane::init(flags.map(str::to_owned).to_vec());
    let server = &plane.servers[0];
    let await_metric = |name: &str| {
        eventually(&format!("{name} is not 0"), || {
            let metrics = server.kubectl(&["get", "--raw", "/metrics"]).ok();
            let value = metrics.lines().find_map(|line| line.strip_prefix(name));
            value.filter(|value| *value != " 0").map(drop).ok_or(format!("{value:?}"))
        });
    };
    await_metric("isopod_backup_failures_total");
    assert!(server.log().contains("scheduled backup failed"));
    fs::remove_file(&to).unwrap();
    fs::create_dir_all(&to).unwrap();
    fs::write(to.join(foreign), "").unwrap();

    let mut seen = std::collections::BTreeSet::new();
    eventually("four were written, and the two newest are left", || {
        let names = fs::read_dir(&to).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| name.ends_with(".backup") && name != foreign).collect();
        names.sort();
        seen.extend(names.clone());
        if seen.len() < 4 || !seen.iter().skip(seen.len() - 2).eq(&names) {
            return Err(format!("{names:?} of {seen:?}"));
        }
        succeeded(backup(&to, server, &format!("verify {}", names[1])))
    });
    assert!(to.join(foreign).exists());
    await_metric("isopod_backup_last_success_timestamp_seconds");
}
