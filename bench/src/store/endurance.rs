//! A long write load, to show that the store's memory and disk use stay bounded.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, Kind, Timers};
use super::load::{self, Operation, Window};
use crate::bench::Bench;
use crate::figure::number;
use crate::smoke;

const WRITERS: usize = 64;
const MINUTE: Duration = Duration::from_secs(60);

/// Writes to one member and prints a row every minute.
pub(super) async fn run(bench: &Bench, minutes: u32) -> anyhow::Result<()> {
    let cluster = Cluster::start(&Kind::Isopod, &bench.dir, 1, Timers::ISOPOD).await?;
    let begin = Instant::now();
    crate::print("minute   puts/s  memory MiB  disk MiB")?;
    for minute in 1..=minutes {
        let window = Window { begin: Instant::now(), end: begin + smoke::time(MINUTE) * minute };
        let outcome = load::run(cluster.address(0), WRITERS, Operation::Put, window).await?;
        let [rate, memory, disk] =
            [outcome.per_second, cluster.resident_mib()?, cluster.data_mib()?].map(number);
        crate::print(&format!("{minute:>6}  {rate:>7}  {memory:>10}  {disk:>8}"))?;
    }
    Ok(())
}
