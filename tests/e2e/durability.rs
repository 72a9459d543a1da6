//! The binary's files survive a power loss, judged by its system calls.

use std::path::{Path, PathBuf};
use std::process::Command;

use isopod_tests::Ranges;
use isopod_tests::command::{isopod, run};

/// Directories of a node whose content is rebuilt when it is lost.
const REBUILT: [&str; 4] = ["cache", "code", "images", "volumes"];

#[test]
fn strace_shows_a_directory_sync_after_each_replacement() {
    let (directory, ranges) = (tempfile::tempdir().expect("a temporary directory"), Ranges::claim());
    let data = directory.path().canonicalize().expect("it exists");
    let trace = data.join("trace");
    let mut demo = Command::new("strace");
    demo.args(["-fyz", "--seccomp-bpf", "--trace=/^(rename|mkdir|fsync)", "-o"]).arg(&trace).arg(isopod());
    demo.args("demo --exit --listen 127.0.0.1:0 --ingress 127.0.0.1:0 --data-dir".split(' ')).arg(&data);
    run(demo.args(ranges.args()), "").ok();

    let (mut replaced, mut unsynced) = (Vec::<PathBuf>::new(), Vec::<PathBuf>::new());
    for line in std::fs::read_to_string(trace).expect("a trace").lines() {
        if line.contains(" fsync(") {
            let synced = line.split(['<', '>']).nth(1).map(Path::new);
            unsynced.retain(|path| path.parent() != synced);
        } else if let Some(path) = line.rsplit('"').nth(1).map(Path::new) {
            let Ok(relative) = path.strip_prefix(&data) else { continue };
            if !relative.iter().any(|part| REBUILT.iter().any(|name| part == *name)) {
                unsynced.push(path.into());
                replaced.extend(line.contains(" rename").then(|| path.into()));
            }
        }
    }
    for expected in ["member.json", "pki/sa.key", "registry/blobs"] {
        assert!(
            replaced.iter().any(|path| path.starts_with(data.join(expected))),
            "{expected}: {replaced:?}"
        );
    }
    // A replaced file, or a new directory that holds one.
    unsynced.retain(|path| replaced.iter().any(|file| file.starts_with(path)));
    assert!(unsynced.is_empty(), "the directories of these were not synced: {unsynced:?}");
}
