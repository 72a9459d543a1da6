//! Creates and deletes many pods repeatedly, to detect leaks of memory, descriptors, threads and tasks. A ratio above
//! 1.05 suggests one.

use std::time::Duration;

use anyhow::Context as _;

use crate::bench::Bench;
use crate::connection::{Connection, delete, get};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median};
use crate::process::{Cores, Server};
use crate::smoke;
use crate::workload::{HELLO, NAMESPACE, namespace, push, remove, replicate};

/// Pods created and deleted per round.
const PODS: usize = 2_000;
/// Warm-up rounds, after which caches and pools have reached their size. Usage then varies by a tenth, so the medians
/// of the first and second half of the remaining rounds are compared.
const WARM: usize = 2;
/// Timeout for the pods to start, and to be removed.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Pause for delayed clean-up to finish.
const SETTLE: Duration = Duration::from_secs(15);

/// Arguments of `soak`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of rounds; each takes about 20 seconds
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(4..))]
    rounds: u8,
}

/// Resource usage of a cluster without pods.
struct Usage {
    memory_mib: f64,
    descriptors: f64,
    threads: f64,
    tasks: f64,
}

/// Measures one cluster after each round.
pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let count = usize::from(args.rounds);
    let server = Server::dev(bench, Cores::All).await?;
    let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
    push(bench, &server.banner.kubeconfig).await?;
    let mut connection = Connection::open(&endpoint).await?;
    namespace(&mut connection).await?;
    let events = format!("/api/v1/namespaces/{NAMESPACE}/events");
    let mut rounds = Vec::with_capacity(count);
    for round in 1..=count {
        replicate(&mut connection, &HELLO, smoke::count(PODS), TIMEOUT).await?;
        remove(&mut connection, &HELLO, TIMEOUT).await?;
        // Events are retained for an hour by design. Delete them, so that they do not look like a leak.
        connection.expect(delete(&events)).await?;
        tokio::time::sleep(smoke::time(SETTLE)).await;
        let usage = usage(&server, &mut connection).await?;
        eprintln!(
            "round {round}: {:.1} MiB, {} descriptors, {} threads, {} tasks",
            usage.memory_mib, usage.descriptors, usage.threads, usage.tasks
        );
        rounds.push(usage);
    }
    server.stop().await?;

    let (before, after) = rounds[WARM..].split_at((count - WARM) / 2);
    let figure = |what: &str, unit, of: fn(&Usage) -> f64| {
        let [before, after] = [before, after].map(|rounds| median(rounds.iter().map(of).collect()));
        let what = format!("{what} after {count} rounds");
        Figure::new(what, after, unit).baseline("earlier rounds", before)
    };
    Ok(vec![
        figure("Resident memory", Unit::Mebibytes, |usage| usage.memory_mib),
        figure("Open descriptors", Unit::Count, |usage| usage.descriptors),
        figure("Threads", Unit::Count, |usage| usage.threads),
        figure("Tasks", Unit::Count, |usage| usage.tasks),
    ])
}

async fn usage(server: &Server, connection: &mut Connection) -> anyhow::Result<Usage> {
    let metrics = connection.expect(get("/metrics")).await?;
    let metrics = std::str::from_utf8(&metrics)?;
    let tasks = metrics.lines().find_map(|line| line.strip_prefix("isopod_tasks "));
    Ok(Usage {
        memory_mib: server.resident_mib()?,
        descriptors: server.descriptors()? as f64,
        threads: server.threads()? as f64,
        tasks: tasks.context("the metric isopod_tasks is missing")?.trim().parse()?,
    })
}
