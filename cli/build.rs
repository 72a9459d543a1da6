//! Finds the commit that is being built, for `isopod version` and `/version`. It is empty if it cannot be determined.

#![allow(clippy::print_stdout, reason = "cargo reads its instructions from standard output")]

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=ISOPOD_COMMIT");
    let commit = std::env::var("ISOPOD_COMMIT").ok().or_else(of_package).or_else(of_checkout);
    let commit = commit.filter(|commit| commit.bytes().all(|byte| byte.is_ascii_hexdigit()));
    println!("cargo::rustc-env=ISOPOD_COMMIT={}", commit.unwrap_or_default());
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
