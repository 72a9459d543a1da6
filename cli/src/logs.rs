//! `isopod logs`: prints the container logs of a pod, a workload or a selector.

pub(crate) mod follow;

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::stream::FuturesUnordered;
use futures::{AsyncBufReadExt as _, StreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use kube::api::LogParams;
use kube::{Api, Client};

use crate::client::{self, Connection};
use crate::duration;
use crate::output::{self, Stdout};
use crate::target::{self, Scope};

/// The maximum number of concurrent log streams.
const PODS_MAX: usize = 64;
/// Kinds that replace their pods, so that `--follow` has to look for new ones.
const LONG_RUNNING: [&str; 5] = ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Service"];

/// Arguments of `logs`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// A pod name, or a workload or Service as KIND/NAME, e.g. deployment/web
    #[arg(value_name = "OBJECT", required_unless_present = "selector")]
    object: Option<String>,
    /// Label selector for the pods
    #[arg(short = 'l', long, value_name = "SELECTOR", conflicts_with = "object")]
    selector: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// Container to read
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Stream new lines; for a workload or Service, also those of new pods
    #[arg(short, long)]
    follow: bool,
    /// Read the container's previous run
    #[arg(short, long)]
    previous: bool,
    /// Print only the last N lines
    #[arg(long, value_name = "N")]
    tail: Option<i64>,
    /// Print only lines newer than this; a number means seconds
    #[arg(long, value_name = "DURATION", value_parser = duration::ANY.default_unit("s").whole_seconds())]
    since: Option<Duration>,
    /// Prefix each line with its timestamp
    #[arg(long)]
    timestamps: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Prints the lines; with more than one pod, each line begins with its pod's name.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    let namespace = args.scope.resolve(&client).to_owned();
    let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);

    let params = LogParams {
        container: args.container.clone(),
        follow: args.follow,
        previous: args.previous,
        tail_lines: args.tail,
        since_seconds: args.since.map(|since| since.as_secs().try_into().unwrap_or(i64::MAX)),
        timestamps: args.timestamps,
        ..LogParams::default()
    };
    if let Some(object) = args.object.as_deref().filter(|object| object.contains('/'))
        && args.follow
        && !args.previous
    {
        let (kind, name) = target::one(&client, object).await?;
        if LONG_RUNNING.contains(&kind.kind.as_str()) {
            return follow::workload(&client, &namespace, &kind.object(&namespace, &name), params).await;
        }
    }
    let names = pods_of(&args, &client, &namespace).await?;
    if names.len() > PODS_MAX {
        bail!("{} pods match; at most {PODS_MAX} can be read at once, so narrow the selector", names.len());
    }
    let prefix = |name| if names.len() > 1 { format!("{name}  ") } else { String::new() };
    let mut readers: FuturesUnordered<_> =
        names.iter().map(|name| copy(&pods, name, &params, prefix(name))).collect();
    while let Some(ended) = readers.next().await {
        ended?;
        if output::is_closed() {
            break;
        }
    }
    Ok(())
}

/// Copies one container's log to standard output, until the log ends or the output is closed.
async fn copy(pods: &Api<Pod>, name: &str, params: &LogParams, prefix: String) -> anyhow::Result<()> {
    let failed = || format!("cannot read the logs of pod {name}");
    let mut stream = std::pin::pin!(pods.log_stream(name, params).await.with_context(failed)?);
    // Bytes, because a log need not be UTF-8.
    let mut line = prefix.into_bytes();
    let prefix = line.len();
    while !output::is_closed() && stream.read_until(b'\n', &mut line).await.with_context(failed)? > 0 {
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        Stdout.write_all(&line)?;
        line.truncate(prefix);
    }
    Ok(())
}

/// The pods to read: those of the selector, those of a workload, or the named one.
async fn pods_of(args: &Args, client: &Client, namespace: &str) -> anyhow::Result<Vec<String>> {
    let selector = match (&args.selector, args.object.as_deref()) {
        (Some(selector), _) => selector.clone(),
        (None, Some(object)) if object.contains('/') => {
            let (kind, name) = target::one(client, object).await?;
            if kind.kind == "Pod" {
                return Ok(vec![name]);
            }
            let owner = client::get(client, &kind.object(namespace, &name)).await?;
            target::pod_selector(&owner).with_context(|| format!("{object} selects no pods"))?
        }
        (None, name) => return Ok(name.map(Into::into).into_iter().collect()),
    };
    let found: Vec<Pod> = client::select(client, Some(namespace), &selector).await?;
    let names: Vec<String> = found.into_iter().filter_map(|pod| pod.metadata.name).collect();
    if names.is_empty() {
        bail!("no pod in namespace {namespace} matches {selector}");
    }
    Ok(names)
}
