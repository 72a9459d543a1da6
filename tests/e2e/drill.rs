//! `isopod drill`: members and nodes die in turn under load, and nothing that was acknowledged is lost.

use std::process::Command;

use isopod_tests::Ranges;
use isopod_tests::command::{isopod, run};
use serde_json::Value;

#[test]
fn a_drill_kills_members_and_nodes_and_loses_no_acknowledged_write() {
    let ranges = Ranges::claim();
    // Without `unshare` on its path it cannot create namespaces, even as root.
    let args = ["drill", "-o", "json", "--outage", "2s"];
    let drilled = run(Command::new(isopod()).env("PATH", "/nonexistent").args(args).args(ranges.args()), "");
    assert!(drilled.stderr.contains("skipping the partitions"), "{}", drilled.stderr);
    let drilled = drilled.ok();
    let drilled: Value = serde_json::from_str(&drilled).expect("one JSON object");
    let faults: Vec<&str> = drilled["faults"]
        .as_array()
        .expect("a list of faults")
        .iter()
        .map(|fault| fault["what"].as_str().expect("a text"))
        .collect();
    for kind in [
        "which leads",
        "which follows",
        "hand over",
        "SIGSTOP",
        "pause all members",
        "pause node-1",
        "node-1",
        "node-2",
        "join",
        "remove",
    ] {
        assert!(faults.iter().any(|fault| fault.contains(kind)), "{kind}: {faults:?}");
    }
    assert_sound(&drilled);
    let replaced: Vec<_> = drilled["faults"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|f| f["podsReplacedMs"].is_number())
        .collect();
    assert_eq!(replaced.len(), 2, "{drilled}");
    // Only requests that were in flight on a killed node may fail.
    let (sent, failed) = (&drilled["requests"]["sent"], &drilled["requests"]["failed"]);
    assert!(failed.as_u64() < sent.as_u64().map(|sent| sent / 20), "{drilled}");
}

#[test]
#[ignore = "needs root"]
fn a_drill_partitions_the_leader_and_a_node() {
    let args = "drill -o json --outage 6s --faults partition-leader,partition-node,hand-over".split(' ');
    let drilled = run(Command::new(isopod()).args(args), "").ok();
    let drilled: Value = serde_json::from_str(&drilled).expect("one JSON object");
    assert_sound(&drilled);
    assert_eq!(drilled["faults"][0]["failed"], 0, "{drilled}");
    // The partition was real: another member has taken over.
    let leader = |fault: usize| {
        drilled["faults"][fault]["what"].as_str().and_then(|what| what.split([' ', ',']).nth(1))
    };
    assert_ne!(leader(0), leader(2), "{drilled}");
}

#[test]
#[ignore = "long"]
fn long_outages_of_a_drill_end_with_a_working_cluster() {
    let args = "drill -o json --outage 60s --faults pause-members,pause-node,partition-leader,partition-node";
    let drilled = run(Command::new(isopod()).args(args.split(' ')), "").ok();
    assert_sound(&serde_json::from_str(&drilled).expect("one JSON object"));
}

/// No acknowledged write was lost, no non-retryable error occurred, and the scaled-to-zero application woke up.
#[track_caller]
fn assert_sound(drilled: &Value) {
    assert_eq!(drilled["writes"]["lost"], 0, "{drilled}");
    assert_eq!(drilled["writes"]["refused"], Value::Array(Vec::new()), "{drilled}");
    assert!(drilled["writes"]["acknowledged"].as_u64() > Some(100), "{drilled}");
    let history = &drilled["keyValue"];
    assert_eq!(history["violations"], Value::Array(Vec::new()), "{drilled}");
    assert!(history["increments"].as_u64() > Some(20) && history["reads"].as_u64() > Some(20), "{drilled}");
    for fault in drilled["faults"].as_array().expect("a list of faults") {
        assert!(fault["wakeMs"].as_f64() > Some(0.0), "{drilled}");
    }
}

#[test]
fn a_cluster_grows_from_one_member_to_five_and_shrinks_again_under_load() {
    let ranges = Ranges::claim();
    let args = ["drill", "-o", "json", "--members", "1", "--faults", "grow,grow,shrink,shrink"];
    let drilled = run(Command::new(isopod()).args(args).args(ranges.args()), "").ok();
    let drilled: Value = serde_json::from_str(&drilled).expect("one JSON object");
    assert_eq!(drilled["faults"].as_array().map(Vec::len), Some(4), "{drilled}");
    assert_sound(&drilled);
    assert_eq!(drilled["requests"]["failed"], 0, "{drilled}");
}

#[test]
fn a_drill_does_not_begin_what_the_cluster_cannot_stand() {
    for (args, why) in [
        (["--members", "1", "--faults", "kill-leader"], "--members 3"),
        (["--members", "1", "--faults", "shrink"], "put grow before"),
        (["--members", "3", "--faults", "partition-node"], "partitions need network namespaces"),
    ] {
        let refused =
            run(Command::new(isopod()).env("PATH", "/nonexistent").arg("drill").args(args), "").err();
        assert!(refused.contains(why), "{refused}");
    }
}

#[test]
fn a_drill_requires_an_empty_directory() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(directory.path().join("precious"), "mine").expect("it can be written");
    let refused = run(Command::new(isopod()).arg("drill").arg("--data-dir").arg(directory.path()), "").err();
    assert!(refused.contains("is not empty"), "{refused}");
    assert!(directory.path().join("precious").exists());
}
