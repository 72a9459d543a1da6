//! `isopod node`: one node, which runs pods for a cluster of `isopod server` members.

mod address;
mod identity;
pub(crate) mod setup;

use std::io::Write as _;
use std::path::PathBuf;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;
use isopod_control::membership::ranges;
use isopod_node::run::Node;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use self::setup::{Flags, Setup};
use crate::version::Output;
use crate::{logging, signals};

/// What a banner says of a node that started without the API.
pub(crate) const OFFLINE: &str = "serves its last pods from disk and waits for the API";

/// Arguments of `node`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Folder of the node's state; one that joined already needs no token
    #[arg(long, env = "ISOPOD_DATA_DIR", value_name = "D")]
    data_dir: PathBuf,
    /// Addresses of the API of members, of which the first that answers is used [default: all that it knows]
    #[arg(long, env = "ISOPOD_SERVER", value_name = "HOST:6443", value_delimiter = ',')]
    server: Vec<String>,
    /// What `isopod token create --role node` printed on a machine of that cluster
    #[arg(long, env = "ISOPOD_TOKEN", value_name = "T", hide_env_values = true)]
    token: Option<String>,
    /// Name of the node [default: the host's name]
    #[arg(long, env = "ISOPOD_NAME", value_name = "N")]
    name: Option<String>,
    /// This node's range of pod addresses, loopback or private [default: a free part of the cluster's]
    #[arg(long, env = "ISOPOD_POD_CIDR", value_name = "R", value_parser = ranges::parse)]
    pod_cidr: Option<Ipv4Net>,
    #[command(flatten)]
    flags: Flags,
    /// Form of the banner
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// Runs until Ctrl-C or SIGTERM.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let started = Instant::now();
    logging::to_stderr();
    let data_dir = std::path::absolute(&args.data_dir)?;
    let setup = Setup::new(args.flags, data_dir, args.name, args.pod_cidr)?;
    let (name, drains) = (setup.name.clone(), setup.drains());
    let node = Box::pin(setup.start_alone(&args.server, args.token.as_deref())).await?;
    banner(&name, &node, args.output, started.elapsed()).context("cannot write to standard output")?;
    let shutdown = CancellationToken::new();
    run_until(node.run(shutdown.clone()), &name, drains, async {
        signals::interrupted().await;
        shutdown.cancel();
    })
    .await
}

/// Waits for a running node to end. `stop` resolves when it has been told to; a signal after that ends the wait.
pub(crate) async fn run_until(
    running: impl Future<Output = Result<(), isopod_node::run::Error>>,
    name: &str,
    drains: bool,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let mut running = pin!(running);
    // Cancel-safe: the node is pinned outside and awaited to its end.
    tokio::select! {
        outcome = running.as_mut() => return outcome.map_err(Into::into),
        () = stop => {}
    }
    if drains {
        logging::tell(format_args!("node {name} ends its pods; ask again to end at once"));
    }
    // Cancel-safe: both branches end the process.
    tokio::select! {
        outcome = running => outcome.map_err(Into::into),
        () = signals::interrupted() => bail!("node {name} ended before its pods had"),
    }
}

fn banner(name: &str, node: &Node, output: Output, elapsed: Duration) -> anyhow::Result<()> {
    let (ms, ingress) = (elapsed.as_millis(), node.ingress().map(|ingress| format!("http://{ingress}")));
    let mut out = std::io::stdout().lock();
    match output {
        Output::Text if !node.is_registered() => writeln!(out, "node {name} {OFFLINE}")?,
        Output::Text => {
            writeln!(out, "node {name} is ready in {ms} ms")?;
            if let Some(ingress) = node.ingress() {
                writeln!(out, "  services http://<service>.<namespace>.localhost:{}", ingress.port())?;
            }
            writeln!(out, "try next:\n  kubectl get nodes")?;
        }
        Output::Json => {
            let facts = json!({
                "readyMs": ms, "name": name, "ingress": ingress, "pid": std::process::id(),
                "registered": node.is_registered(),
            });
            writeln!(out, "{facts}")?;
        }
    }
    Ok(out.flush()?)
}
