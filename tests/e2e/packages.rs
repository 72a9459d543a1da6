//! The tarball and the Debian package hold a binary that works outside the checkout, and its licence notices.
//!
//! `ISOPOD_BIN` selects the binary, such as that of `--profile dist`.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;

use isopod_tests::command::{isopod, run};
use isopod_tests::{Cluster, Ranges};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const NOTICES: &str = "usr/share/doc/isopod/THIRD-PARTY-NOTICES";

const FILES: &[&str] = &[
    "usr/bin/isopod",
    "usr/lib/systemd/system/isopod-server.service",
    "usr/lib/systemd/system/isopod-node.service",
    "etc/isopod/server.env",
    "etc/isopod/node.env",
    "etc/isopod/server.toml",
    "etc/isopod/node.toml",
    "usr/share/bash-completion/completions/isopod",
    "usr/share/zsh/vendor-completions/_isopod",
    "usr/share/fish/vendor_completions.d/isopod.fish",
    "usr/share/doc/isopod/docs/install.md",
    NOTICES,
];

fn shell(directory: &Path, script: &str) -> String {
    run(Command::new("bash").args(["-euc", script]).current_dir(directory), "").ok()
}

fn check_notices(notices: &str) {
    let (index, texts) = notices.split_once("\nTexts\n=====\n").expect("a section of texts");
    // An entry, followed by the texts that it cites.
    let notice = |name: &str| {
        let entry = index.split("\n\n").find(|entry| entry.starts_with(&format!("{name} ")))?;
        let cited = entry.split("[text ").skip(1).map(|citation| {
            let number = citation.split(']').next().expect("a number");
            let (_, text) = texts.split_once(&format!("---- text {number} ----")).expect("a cited text");
            text.split("---- text ").next().expect("a text")
        });
        Some(cited.fold(entry.to_owned(), |all, text| all + text))
    };
    for (name, expected) in [
        ("wasmtime", "LLVM Exceptions"),
        ("object_store", "The Apache Software Foundation"),
        // C code that is compiled in.
        ("libsqlite3-sys", "The author disclaims copyright"),
        ("libmimalloc-sys", "Microsoft Corporation"),
        ("ring", "BoringSSL"),
        // Crates without a licence file.
        ("kube", "Apache License"),
        ("cel", "Permission is hereby granted"),
        ("cel", "Clark McCauley"),
        ("WASI preview 1 adapter", "LLVM Exceptions"),
        ("Kubernetes:", "The Kubernetes Authors"),
        ("preact", "Jason Miller"),
        ("rustc", "The Rust Project Developers"),
    ] {
        assert!(notice(name).is_some_and(|notice| notice.contains(expected)), "{name} lacks {expected:?}");
    }
    for name in ["serde_derive", "cc", "proptest", "windows-sys", "isopod-spec"] {
        assert!(notice(name).is_none(), "{name} is listed, but is our own or is not linked");
    }
    let mut seen = HashSet::new();
    for text in texts.split("---- text ").skip(1) {
        let (number, text) = text.split_once(" ----").expect("a numbered text");
        assert!(seen.insert(text.trim()), "text {number} repeats an earlier one");
    }
}

#[test]
fn the_packaged_binary_runs_the_demo() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let directory = directory.path();
    // Stripped, so that there is less to compress.
    run(Command::new("strip").arg(isopod()).arg("-o").arg(directory.join("built")), "").ok();
    let mut build = Command::new(format!("{ROOT}/packaging/build"));
    run(build.args(["--binary", "built", "--out", "."]).current_dir(directory), "").ok();

    shell(directory, "sha256sum --check *.sha256; dpkg-deb --extract *.deb deb");
    let tarball = shell(directory, "tar --list --file *.tar.gz");
    for file in FILES {
        assert!(directory.join("deb").join(file).exists(), "the package lacks {file}");
        assert!(tarball.lines().any(|line| line.ends_with(file)), "the tarball lacks {file}");
    }
    assert!(shell(directory, "dpkg-deb --field *.deb Depends").starts_with("libc6 (>= 2."));
    check_notices(&std::fs::read_to_string(directory.join("deb").join(NOTICES)).expect("UTF-8 notices"));

    for role in ["server", "node"] {
        let flags = format!("--config deb/etc/isopod/{role}.toml --data-dir unused --check-config");
        shell(directory, &format!("deb/usr/bin/isopod {role} {flags}"));
    }

    let ranges = Ranges::claim();
    let mut demo = Command::new(directory.join("deb/usr/bin/isopod"));
    demo.args([
        "demo",
        "--exit",
        "--data-dir",
        "data",
        "--listen",
        "127.0.0.1:0",
        "--ingress",
        "127.0.0.1:0",
    ]);
    let output = run(demo.args(ranges.args()).current_dir(directory), "").ok();
    assert!(output.contains("Hello from hello-"), "{output}");
}

#[test]
fn the_api_and_the_cli_name_the_commit() {
    let cluster = Cluster::start();
    let parse = |text: String| serde_json::from_str::<serde_json::Value>(&text).expect("JSON");
    let of_api = parse(cluster.kubectl(&["get", "--raw", "/version"]).ok());
    let of_cli = parse(cluster.isopod(&["version", "-o", "json"]).ok());
    assert_eq!(of_api["gitCommit"], of_cli["commit"]);
    assert_eq!(of_cli["commit"].as_str().map(str::len), Some(40), "{of_cli}");
}
