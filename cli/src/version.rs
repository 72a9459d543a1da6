//! `isopod version`: prints the versions of this binary, its Kubernetes API and its WebAssembly engine.

use crate::output::{self, Format};

/// The version of the package.
pub(crate) const SHORT: &str = env!("CARGO_PKG_VERSION");

/// The commit that was built; empty if unknown.
pub(crate) const COMMIT: &str = env!("ISOPOD_COMMIT");

/// Arguments of `version`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// The Kubernetes version that this release implements.
pub(crate) fn kubernetes() -> &'static str {
    let node = isopod_spec::component::NODE_VERSION;
    node.split_once('+').map_or(node, |(version, _)| version)
}

/// Prints the versions. The client-only build has no `wasmtime`.
pub(crate) fn run(args: &Args, wasmtime: Option<&str>) -> anyhow::Result<()> {
    let kubernetes = kubernetes();
    match args.output {
        Format::Text => {
            let engine = wasmtime.map_or("client only".to_owned(), |version| format!("wasmtime {version}"));
            let commit = COMMIT.get(..12).map(|commit| format!(", commit {commit}")).unwrap_or_default();
            output::line(format_args!("isopod {SHORT} (Kubernetes API {kubernetes}, {engine}{commit})"))
        }
        Format::Json => output::line(
            serde_json::json!({ "isopod": SHORT, "commit": COMMIT, "kubernetes": kubernetes, "wasmtime": wasmtime }),
        ),
    }
}
