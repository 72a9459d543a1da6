//! The `isopod` binary: parses the command line and dispatches to one module per command.
//!
//! The modules here are the API client. [`admin`] has the commands that need the `server` feature.

#![deny(clippy::print_stderr, reason = "it panics on a closed pipe; use `output`")]

#[cfg(all(feature = "server", not(target_os = "linux")))]
compile_error!(
    "Isopod's control plane and nodes run on Linux only. Build the client-only CLI with `--no-default-features`."
);

#[cfg_attr(not(all(feature = "server", target_os = "linux")), path = "client_only.rs")]
mod admin;
mod apply;
mod artifact;
mod client;
mod completion;
mod dashboard;
mod delete;
mod duration;
mod error;
mod get;
mod image;
mod inspect;
mod kinds;
mod kv;
mod logs;
mod manifest;
mod new;
mod output;
mod paths;
mod push;
mod registry;
mod run;
mod signals;
mod source;
mod target;
mod tenant;
#[cfg(test)]
mod tests;
mod version;
mod why;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

/// mimalloc returns memory to the system after a burst of pods, and is fast across threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A WebAssembly-first orchestrator with the Kubernetes API, in one binary.
#[derive(Parser)]
#[command(name = "isopod", version = version::SHORT, propagate_version = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create a project from a template
    New(new::Args),
    /// Build, push and deploy a project, a WebAssembly file or an image
    Run(Box<run::Args>),
    /// Push a WebAssembly file or a project to the cluster's registry
    Push(push::Args),
    /// List, delete and prune the images of the cluster's registry
    Image(image::Args),
    /// Show the imports and exports of a WebAssembly file or image
    Inspect(inspect::Args),
    /// Create or update objects from manifest files
    Apply(apply::Args),
    /// List or show objects
    Get(get::Args),
    /// Print container logs
    Logs(logs::Args),
    /// Delete objects and wait until they are gone
    Delete(delete::Args),
    /// Explain the state of an object
    Why(why::Args),
    /// Open the dashboard in a browser
    Dashboard(dashboard::Args),
    /// Read and change the built-in key-value stores
    Kv(kv::Args),
    /// Create confined namespaces for teams or customers
    Tenant(Box<tenant::Args>),
    #[command(flatten)]
    Admin(Box<admin::Command>),
    /// Print version information
    Version(version::Args),
    /// Print a shell completion script
    Completion(completion::Args),
}

fn main() -> ExitCode {
    let matches = admin::matches(Cli::command());
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let outcome = match cli.command {
        Command::New(args) => new::run(&args),
        Command::Run(args) => block_on(run::run(*args)),
        Command::Push(args) => block_on(push::run(args)),
        Command::Image(args) => block_on(image::run(args)),
        Command::Inspect(args) => block_on(inspect::run(args)),
        Command::Apply(args) => block_on(apply::run(args)),
        Command::Get(args) => block_on(get::run(args)),
        Command::Logs(args) => block_on(logs::run(args)),
        Command::Delete(args) => block_on(delete::run(args)),
        Command::Dashboard(args) => block_on(dashboard::run(args)),
        Command::Why(args) => block_on(why::run(args)),
        Command::Kv(args) => block_on(kv::run(args)),
        Command::Tenant(args) => block_on(tenant::run(*args)),
        Command::Admin(command) => return admin::run(*command, &matches),
        Command::Version(args) => version::run(&args, admin::WASMTIME_VERSION),
        Command::Completion(args) => completion::run::<Cli>(&args),
    };
    error::exit_code(outcome, |_| None)
}

fn block_on(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(command);
    // Blocking work, such as a compilation or a read of stdin, must not delay the exit.
    runtime.shutdown_background();
    outcome
}
