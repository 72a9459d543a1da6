//! `isopod version`: prints the versions of this binary, its Kubernetes API and its WebAssembly engine.

use crate::output::{self, Format};

/// The version of the package.
pub(crate) const SHORT: &str = env!("CARGO_PKG_VERSION");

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
            output::line(format_args!("isopod {SHORT} (Kubernetes API {kubernetes}, {engine})"))
        }
        Format::Json => output::line(
            serde_json::json!({ "isopod": SHORT, "kubernetes": kubernetes, "wasmtime": wasmtime }),
        ),
    }
}
