//! Process and disk faults in a control plane of real servers: no acknowledged write is lost.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::disk::SmallDisk;
use isopod_tests::{Outcome, eventually, memory};

use super::history::History;
use super::members::assert_kept;

const KILLS: usize = 100;

#[test]
fn a_hundred_killed_leaders_lose_no_acknowledged_write_and_make_none_up() {
    let mut plane = ControlPlane::start(3);
    let history = History::begin(&plane.servers);
    for _ in 0..KILLS {
        let leader = plane.leader();
        plane.servers[leader].kill();
        // The remaining two accept writes.
        history.await_writes();
        plane.servers[leader].restart(&[]);
        plane.servers[leader].await_voters(3);
    }
    history.end();
}

#[test]
fn a_leader_that_was_stopped_and_goes_on_serves_nothing_stale() {
    let plane = ControlPlane::start(3);
    let history = History::begin(&plane.servers);
    for round in 0..3 {
        let leader = plane.leader();
        plane.servers[leader].signal("STOP");
        history.await_writes();
        let other = &plane.servers[(leader + 1) % 3];
        let value = format!("--from-literal=round={round}");
        other.kubectl(&["create", "configmap", &format!("round-{round}"), &value]).ok();
        plane.servers[leader].signal("CONT");
        // Its lease has expired, whatever its clock did during the pause, so it must not serve stale data.
        let found = plane.servers[leader].kubectl(&["get", "configmap", &format!("round-{round}")]);
        assert!(found.success, "round {round}: {}", found.stderr);
        plane.servers[leader].await_voters(3);
        // A paused follower does not block writes, however long the pause.
        let follower = (plane.leader() + 1) % 3;
        plane.servers[follower].signal("STOP");
        (0..5).for_each(|_| history.await_writes());
        plane.servers[follower].signal("CONT");
        plane.servers[follower].await_voters(3);
    }
    history.end();
}

#[test]
#[ignore = "needs root"]
fn a_bit_that_flips_in_memory_is_found_and_the_member_fetches_everything_again() {
    let plane = ControlPlane::start(3);
    let odd = (plane.leader() + 1) % 3;
    let survivor = (odd + 1) % 3;
    let written = "--from-literal=a=as-it-was-written";
    plane.servers[survivor].kubectl(&["create", "configmap", "fragile", written]).ok();
    // A successful read shows that this member has the object.
    plane.servers[odd].kubectl(&["get", "configmap", "fragile"]).ok();
    let history = History::begin(&plane.servers);
    let places = memory::flip(plane.servers[odd].pid(), b"as-it-was-written").expect("root may write memory");
    assert!(places > 0, "the value is nowhere in memory");
    // Until the value is replaced, only the full memory check, which runs once a minute, would detect the corruption.
    let replaced = r#"{"data":{"a":"replaced"}}"#;
    plane.servers[survivor].kubectl(&["patch", "configmap", "fragile", "--type=merge", "-p", replaced]).ok();
    eventually("the member finds out and begins again", || {
        let log = plane.servers[odd].log();
        let parts = ["differs from the majority", "restarting member to recover its state"];
        if parts.iter().all(|part| log.contains(part)) { Ok(()) } else { Err(log) }
    });
    history.await_writes();
    plane.servers[survivor].await_voters(3);
    let found = plane.servers[odd].kubectl(&["get", "configmap", "fragile", "-o", "jsonpath={.data.a}"]).ok();
    assert_eq!(found, "replaced");
    history.end();
}

#[test]
fn a_flipped_byte_on_the_disk_is_found_and_the_member_is_sent_everything_again() {
    let mut plane = ControlPlane::start(3);
    for number in 0..20 {
        plane.servers[0].kubectl(&["create", "configmap", &format!("kept-{number}")]).ok();
    }
    let damaged = (plane.leader() + 1) % 3;
    let survivor = (damaged + 1) % 3;
    let dir = plane.servers[damaged].data_dir().to_owned();
    let history = History::begin(&plane.servers);
    plane.servers[damaged].kill();
    let file = newest_segment(&dir.join("store"));
    flip_bit(&file);
    plane.servers[survivor].kubectl(&["create", "configmap", "meanwhile"]).ok();

    plane.servers[damaged].restart(&[]);
    plane.servers[survivor].await_voters(3);
    let (name, log) =
        (file.file_name().expect("it is a file").to_string_lossy(), plane.servers[damaged].log());
    assert!(log.contains(&format!("{name} is damaged at offset")), "{log}");
    let kept: Vec<String> = (0..20).map(|number| format!("configmap/kept-{number}")).collect();
    plane.servers[damaged].kubectl(&["get", "configmap", "meanwhile"]).ok();
    assert_kept(&plane.servers[damaged], &kept);

    // An operator who distrusts a member's data can also force a reseed.
    plane.servers[damaged].kill();
    plane.servers[damaged].restart(&["--reseed"]);
    plane.servers[survivor].await_voters(3);
    assert_kept(&plane.servers[damaged], &kept);
    history.end();
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_writes_serves_reads_and_goes_on_when_there_is_space() {
    // Mounting the small file system needs root.
    let disk = SmallDisk::mount("160m");
    let server = Server::start(&disk.path().join("data"), &StartMode::Init).expect("it starts");
    server.await_voters(1);
    server.kubectl(&["create", "configmap", "before"]).ok();
    let history = History::begin(std::slice::from_ref(&server));
    fs::write(disk.path().join("ballast"), vec![0; 40 << 20]).expect("there is space for it");
    let refused = fill(&server, |outcome| (!outcome.success).then_some(outcome.stderr));
    assert!(refused.contains("full"), "{refused}");
    server.kubectl(&["get", "configmap", "before"]).ok();
    server.await_failing_checks(&["storage"]);
    fs::remove_file(disk.path().join("ballast")).expect("the ballast is there");
    server.await_failing_checks(&[]);
    eventually("writes go on", || {
        let outcome = server.kubectl(&["create", "configmap", "after"]);
        if outcome.success { Ok(()) } else { Err(outcome.stderr) }
    });
    history.await_writes();
    history.end();
}

#[test]
#[ignore = "needs root"]
fn a_member_starts_on_a_disk_without_any_space_and_goes_on_when_there_is_some() {
    let disk = SmallDisk::mount("160m");
    let mut server = Server::start(&disk.path().join("data"), &StartMode::Init).expect("it starts");
    server.await_voters(1);
    server.kubectl(&["create", "configmap", "before"]).ok();
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 40 << 20]).expect("there is space for it");
    fill(&server, |outcome| (!outcome.success).then_some(()));
    server.kill();
    let mut rest = File::options().append(true).open(&ballast).expect("the ballast is there");
    std::io::copy(&mut std::io::repeat(0), &mut rest).expect_err("the disk has an end");
    drop(rest);

    server.restart(&[]);
    eventually("it serves reads", || {
        let outcome = server.kubectl(&["get", "configmap", "before"]);
        if outcome.success { Ok(()) } else { Err(outcome.stderr) }
    });
    fs::remove_file(&ballast).expect("the ballast is there");
    eventually("writes go on", || {
        let outcome = server.kubectl(&["create", "configmap", "after"]);
        if outcome.success { Ok(()) } else { Err(outcome.stderr) }
    });
    server.await_failing_checks(&[]);
}

#[test]
#[ignore = "needs root"]
fn a_leader_with_a_full_disk_holds_up_nobody_and_catches_up_when_there_is_space() {
    let disk = SmallDisk::mount("160m");
    let mut plane = ControlPlane::start(2);
    let begin = StartMode::Join(plane.servers[0].api(), plane.servers[0].token());
    plane.servers.push(Server::start(&disk.path().join("data"), &begin).expect("it joins"));
    plane.servers[0].await_voters(3);
    plane.servers[0].isopod(&["member", "transfer-leader", &plane.servers[2].name()]).ok();
    let history = History::begin(&plane.servers);
    fs::write(disk.path().join("ballast"), vec![0; 110 << 20]).expect("there is space for it");
    let next = fill(&plane.servers[0], |outcome| {
        // A write during the leadership transfer may get a retryable error, but never a full-disk error.
        assert!(!outcome.stderr.contains("full"), "{}", outcome.stderr);
        Some(plane.leader()).filter(|leader| *leader != 2)
    });
    (0..5).for_each(|_| history.await_writes());
    plane.servers[next].kubectl(&["create", "configmap", "meanwhile"]).ok();

    fs::remove_file(disk.path().join("ballast")).expect("the ballast is there");
    plane.servers[next].await_voters(3);
    plane.servers[2].kubectl(&["get", "configmap", "meanwhile"]).ok();
    history.end();
}

#[test]
fn a_member_whose_log_cannot_be_written_goes_on() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // The second start tries to log a note about `--init`.
    for name in ["founded", "continued"] {
        let server =
            Server::start_with_full_log(&directory.path().join("data"), &StartMode::Init).expect("it starts");
        server.await_failing_checks(&[]);
        server.kubectl(&["create", "configmap", name]).ok();
    }
}

/// Creates objects of nearly a megabyte, outside the namespace that `History` watches, until `seen` returns a value for
/// an outcome.
#[track_caller]
fn fill<T>(server: &Server, mut seen: impl FnMut(Outcome) -> Option<T>) -> T {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let large = directory.path().join("large");
    fs::write(&large, vec![b'x'; 900 << 10]).expect("it can be written");
    let from_file = format!("--from-file={}", large.display());
    let found = (0..200).find_map(|number| {
        let name = format!("large-{number}");
        seen(server.kubectl(&["create", "-n", "kube-public", "configmap", &name, &from_file]))
    });
    found.expect("the disk is full at last")
}

/// Flips one bit in the middle of the log's content, well before its end.
fn flip_bit(path: &Path) {
    let mut bytes = fs::read(path).expect("it can be read");
    // The last sector of an encrypted file holds its length, and is never zero.
    let end = bytes[..bytes.len() - 512].iter().rposition(|byte| *byte != 0).expect("the log is not empty");
    bytes[end / 2] ^= 0x10;
    fs::write(path, bytes).expect("it can be written");
}

fn newest_segment(store: &Path) -> PathBuf {
    let files = fs::read_dir(store).expect("the store has a directory").map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|own| own == "seg")).max().expect("it has a log")
}
