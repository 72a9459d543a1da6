//! Many applications in one namespace, each a one-pod Deployment with a Service.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::try_join_all;

use crate::bench::Bench;
use crate::connection::{Connection, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::pods::{ReadyEvents, warm_cluster};
use crate::smoke;
use crate::workload::{HELLO, deployments, service, services};

/// Applications per batch.
const ROUND: usize = 1000;
/// Connections that create them.
const CREATORS: usize = 8;
/// Pause for background work to finish, and also the duration of the idle measurement.
const SETTLE: Duration = Duration::from_secs(3);

/// Arguments of `hosting`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of applications, in thousands
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    thousands: u8,
}

pub(crate) async fn run(bench: &Bench, args: &Args) -> anyhow::Result<Vec<Figure>> {
    let (server, endpoint, mut ready_events) = warm_cluster(bench).await?;
    let (round, settle) = (smoke::count(ROUND), smoke::time(SETTLE));
    let (empty, all, began) = (server.resident_mib()?, usize::from(args.thousands) * round, Instant::now());
    for first in (0..all).step_by(round) {
        tokio::try_join!(create(&endpoint, first..first + round), ready(&mut ready_events))?;
    }
    let mut figures =
        vec![Figure::new("Time until all are ready", began.elapsed().as_secs_f64(), Unit::Seconds)];
    tokio::time::sleep(settle).await;
    let before = server.cpu_time()?;
    tokio::time::sleep(settle).await;
    let idle = server.cpu_time()?.saturating_sub(before).div_duration_f64(settle);
    let each = (server.resident_mib()? - empty) * 1024.0 / all as f64;
    figures.push(Figure::new("Resident memory per application", each, Unit::Kibibytes));
    figures.push(Figure::new("Idle CPU, of one core", 100.0 * idle, Unit::Percent));
    server.stop().await?;
    Ok(figures)
}

async fn create(endpoint: &Endpoint, numbers: Range<usize>) -> anyhow::Result<()> {
    let creator = async |first| {
        let mut connection = Connection::open(endpoint).await?;
        for number in numbers.clone().skip(first).step_by(CREATORS) {
            let name = format!("app-{number}");
            connection.expect(post(&services(), service(&name))).await?;
            connection.expect(post(&deployments(), HELLO.deployment(&name, 1))).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CREATORS).map(creator)).await.map(drop)
}

async fn ready(ready_events: &mut ReadyEvents) -> anyhow::Result<()> {
    for _ in 0..smoke::count(ROUND) {
        ready_events.next().await?;
    }
    Ok(())
}
