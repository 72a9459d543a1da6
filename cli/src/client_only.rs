//! Replaces the `admin` module in a build without the `server` feature: each command reports that it needs the full build.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::ArgMatches;

use crate::error;

/// This build has no WebAssembly engine.
pub(crate) const WASMTIME_VERSION: Option<&str> = None;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    Demo(Unavailable),
    Dev(Unavailable),
    Server(Unavailable),
    Node(Unavailable),
    Member(Unavailable),
    Token(Unavailable),
    Kubeconfig(Unavailable),
    Ca(Unavailable),
    Encryption(Unavailable),
    Backup(Unavailable),
    Snapshot(Unavailable),
    Doctor(Unavailable),
    Drill(Unavailable),
}

/// Needs the full build
#[derive(clap::Args)]
pub(crate) struct Unavailable {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    _arguments: Vec<OsString>,
}

/// Parses the process's arguments.
pub(crate) fn matches(command: clap::Command) -> ArgMatches {
    command.get_matches()
}

/// Reports that the command is not in this build.
pub(crate) fn run(_: Command, matches: &ArgMatches) -> ExitCode {
    let name = matches.subcommand_name().unwrap_or_default();
    let error = anyhow::anyhow!("`isopod {name}` needs the full build; this is the client-only build");
    error::exit_code(Err(error), |_| {
        Some("install isopod on Linux, without --no-default-features".to_owned())
    })
}
