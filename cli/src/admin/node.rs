//! `isopod node`: runs pods for a cluster of `isopod server` members.

mod address;
mod identity;
mod labels;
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
use super::service::{self, ServiceFlags};
use crate::output::{self, Format, Stdout};
use crate::signals;

/// The banner text of a node that started while the API was unreachable.
pub(crate) const OFFLINE: &str = "is serving its cached pods and waiting for the API";

/// Arguments of `node`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory for the node's state; a node that has already joined needs no token
    #[arg(long, env = "ISOPOD_DATA_DIR", value_name = "DIR")]
    data_dir: PathBuf,
    /// API addresses of members; the first that responds is used [default: all known members]
    #[arg(long, env = "ISOPOD_SERVER", value_name = "HOST:6443", value_delimiter = ',')]
    server: Vec<String>,
    /// Join token from `isopod token create --role node`
    #[arg(long, env = "ISOPOD_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Name of the node [default: the hostname]
    #[arg(long, env = "ISOPOD_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Pod address range of this node, loopback or private [default: a free subnet of the cluster's range]
    #[arg(long, env = "ISOPOD_POD_CIDR", value_name = "CIDR", value_parser = ranges::parse)]
    pod_cidr: Option<Ipv4Net>,
    #[command(flatten)]
    service: ServiceFlags,
    #[command(flatten)]
    flags: Flags,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
}

/// Runs until Ctrl-C, SIGTERM or a restart.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let started = Instant::now();
    args.service.start_logging();
    let data_dir = std::path::absolute(&args.data_dir)?;
    let mut setup = Setup::new(args.flags, data_dir, args.name, args.pod_cidr)?;
    setup.check_address()?;
    if args.service.check_config {
        setup.check_files()?;
        args.service.finish_check();
        return Ok(());
    }
    let (name, drains) = (setup.name.clone(), setup.drains());
    let node = Box::pin(setup.start_alone(&args.server, args.token.as_deref())).await?;
    banner(&name, &node, args.output, started.elapsed()).context("cannot write to standard output")?;
    service::ready();
    let shutdown = CancellationToken::new();
    run_until(node.run(shutdown.clone()), &name, drains, async {
        service::stop_requested().await;
        shutdown.cancel();
    })
    .await
}

/// Waits for the node to stop. `stop` resolves when shutdown begins; another signal aborts the wait.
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
    if drains && !isopod_node::handover::is_leaving() {
        output::note(format_args!("node {name} is terminating its pods; signal again to exit immediately"));
    }
    // Cancel-safe: both branches end the process.
    tokio::select! {
        outcome = running => outcome.map_err(Into::into),
        () = signals::interrupted() => bail!("node {name} exited before its pods terminated"),
    }
}

fn banner(name: &str, node: &Node, output: Format, elapsed: Duration) -> anyhow::Result<()> {
    let (ms, ingress) = (elapsed.as_millis(), node.ingress().map(|ingress| format!("http://{ingress}")));
    let mut out = Stdout;
    match output {
        Format::Text if !node.is_registered() => writeln!(out, "node {name} {OFFLINE}")?,
        Format::Text => {
            writeln!(out, "node {name} is ready in {ms} ms")?;
            write!(out, "{}", super::public::banner(node.public_addresses()))?;
            if let Some(ingress) = node.ingress() {
                writeln!(out, "  services http://<service>.<namespace>.localhost:{}", ingress.port())?;
            }
            writeln!(out, "Next steps:\n  kubectl get nodes")?;
        }
        Format::Json => {
            let facts = json!({
                "readyMs": ms, "name": name, "ingress": ingress, "pid": std::process::id(),
                "httpListen": node.public_addresses().http, "httpsListen": node.public_addresses().https,
                "registered": node.is_registered(),
            });
            writeln!(out, "{facts}")?;
        }
    }
    Ok(out.flush()?)
}
