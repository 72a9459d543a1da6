//! Finds the commit that is being built and the crates that log filters cover, and sets the link options of `--profile dist`.

#![allow(clippy::print_stdout, reason = "cargo reads its instructions from standard output")]

use std::collections::BTreeSet;
use std::env::var;
use std::path::Path;
use std::process::Command;

/// Merges identical functions, which generics produce by the thousand. Rust does not promise distinct function addresses.
const FOLD_IDENTICAL_CODE: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-env-changed=ISOPOD_COMMIT");
    let commit = var("ISOPOD_COMMIT").ok().or_else(of_package).or_else(of_checkout);
    let commit = commit.filter(|commit| commit.bytes().all(|byte| byte.is_ascii_hexdigit()));
    println!("cargo::rustc-env=ISOPOD_COMMIT={}", commit.unwrap_or_default());

    // A published package has its own copy.
    let file = ["Cargo.lock", "../Cargo.lock"].into_iter().find(|file| Path::new(file).exists());
    let file = file.expect("cargo writes the lock file before it builds");
    println!("cargo::rerun-if-changed={file}");
    let lock = std::fs::read_to_string(file).expect("cargo has read the lock file");
    println!("cargo::rustc-env=ISOPOD_CONTROL_CRATES={}", crates_of("isopod-control", &lock));
    println!("cargo::rustc-env=ISOPOD_NODE_CRATES={}", crates_of("isopod-node", &lock));

    // `PROFILE` is "release" for every profile that inherits from it, but the output directory is `<profile>/build/...`.
    let out = var("OUT_DIR").unwrap_or_default();
    if out.rsplit_once("/build/").is_some_and(|(profile, _)| profile.ends_with("/dist")) {
        if linker_folds(Path::new(&out)) == Some(true) {
            println!("cargo::rustc-link-arg-bins={FOLD_IDENTICAL_CODE}");
        } else {
            println!(
                "cargo::warning=the linker does not accept {FOLD_IDENTICAL_CODE}; lld makes a smaller binary"
            );
        }
    }
}

/// The log targets of a crate and of all of Isopod's crates that it uses, except for the store.
fn crates_of<'a>(root: &'a str, lock: &'a str) -> String {
    let (mut found, mut pending) = (BTreeSet::from([root]), vec![root]);
    while let Some(name) = pending.pop() {
        let header = format!("name = \"{name}\"");
        let package = lock.split("[[package]]").find(|package| package.trim_start().starts_with(&header));
        let words = package.expect("the lock file has every dependency").split(['"', ' ']);
        let used = words.filter(|word| word.starts_with("isopod-") && *word != "isopod-raft-store");
        pending.extend(used.filter(|name| found.insert(*name)));
    }
    Vec::from_iter(found).join(" ").replace('-', "_")
}

/// Links an empty program with the build's own settings: lld, gold and mold have the option, and GNU ld does not.
fn linker_folds(out: &Path) -> Option<bool> {
    std::fs::write(out.join("probe.rs"), "fn main() {}").ok()?;
    let mut rustc = Command::new(var("RUSTC").ok()?);
    rustc.arg(out.join("probe.rs")).arg("--out-dir").arg(out).args(["--target", &var("TARGET").ok()?]);
    rustc.args(var("RUSTC_LINKER").ok().map(|linker| format!("-Clinker={linker}")));
    rustc.args(var("CARGO_ENCODED_RUSTFLAGS").ok()?.split_terminator('\x1f'));
    Some(rustc.arg(format!("-Clink-arg={FOLD_IDENTICAL_CODE}")).output().ok()?.status.success())
}

/// `cargo package` records the commit in this file.
fn of_package() -> Option<String> {
    let text = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(text.split_once("\"sha1\"")?.1.split('"').nth(1)?.to_owned())
}

fn of_checkout() -> Option<String> {
    // Sources that were unpacked inside some other repository are not part of it.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(file) = git(&["rev-parse", "--git-path", name]).filter(|file| Path::new(file).exists()) {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
