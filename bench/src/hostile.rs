//! What a pod notices of a neighbour that means harm: the waiting time of its callers, calm and under each attack.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use isopod_node::local::HttpHandler;
use isopod_node::runtime::{Config, Container, Runtime};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::bench::Bench;
use crate::container::{Neighbour, ask, handler, start};
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::process;
use crate::workload;

const HOSTILE: &[u8] = include_bytes!("../../tests/guests/unruly/unruly.wasm");
/// What one does that needs instructions no compiler writes by itself.
const TABLE_GROWER: &str = include_str!("hostile/tables.wat");
/// What the neighbour does, and by which path it is asked for it.
const ATTACKS: [(&str, &str); 11] = [
    ("endless loops", "/spin"),
    (CROWD, "/spin"),
    ("all the memory it gets", "/hog"),
    (LIMITED, "/hog"),
    (TABLES, "/"),
    ("endless recursion", "/recurse"),
    ("all the handles it gets", "/handles"),
    ("headers without end", "/host-memory?headers"),
    ("a flood of log lines", "/flood?1000000"),
    ("a storm of requests to others", STORM),
    (STORMED, STORM),
];
const CROWD: &str = "a crowd of endless loops";
/// The one attack of a pod with a limit of processor time, and its thousandths of a core.
const LIMITED: &str = "all the memory it gets with half a core";
const LIMIT_MILLIS: u32 = 500;
const TABLES: &str = "all the tables it gets";
const STORM: &str = "/storm?5000";
/// The one attack whose requests go to the pod that is looked at.
const STORMED: &str = "a storm of requests to itself";
/// Requests that it works on at a time, and for a crowd.
const ATTACKERS: usize = 8;
const CROWD_ATTACKERS: usize = 400;
/// How often each attack comes, after a calm time as long; the median counts.
const TURNS: usize = 5;
const TIME: Duration = Duration::from_secs(2);
/// Between two requests to the pod that is looked at.
const PAUSE: Duration = Duration::from_micros(500);
/// What it may lose by an attack.
const LOSS: f64 = 1.2;
/// When a container that is to end must have ended.
const STOP_MS: f64 = 20.0;

/// Measures both pods in this process.
pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let folder = process::folder(&bench.dir)?;
    let runtime = Runtime::new(Config::new(folder.path().join("code")))?;
    let hello = async |name| {
        let logs = folder.path().join(name);
        start(&runtime, workload::COMPONENT, &logs, Neighbour::nobody(), |_| ()).await
    };
    let (quiet, other) = (hello("quiet").await?, hello("other").await?);
    let (asked, other) = (handler(&quiet)?, handler(&other)?);
    let table_grower = Bytes::from(wat::parse_str(TABLE_GROWER)?);
    let mut figures = Vec::new();
    let [mut slowest_stop, mut longest_wait] = [(Duration::ZERO, ""); 2];
    for (what, path) in ATTACKS {
        let target = if what == STORMED { &asked } else { &other };
        let component = if what == TABLES { table_grower.clone() } else { HOSTILE.into() };
        let attackers = if what == CROWD { CROWD_ATTACKERS } else { ATTACKERS };
        let limit = (what == LIMITED).then_some(LIMIT_MILLIS);
        let [mut calm, mut attacked] = [const { Vec::new() }; 2];
        for turn in 0..TURNS {
            // Each beside a calm time of its own: other programs of the machine are not the same all the time.
            calm.push(wait_times(&asked).await?.p99());
            let logs = folder.path().join(format!("{what} {turn}"));
            let outbound = Arc::new(Neighbour(target.clone()));
            let hostile =
                start(&runtime, component.clone(), &logs, outbound, |spec| spec.cpu_limit_millis = limit)
                    .await?;
            let (during, stop) =
                attack(&hostile, &asked, (path, attackers)).await.with_context(|| what.to_owned())?;
            longest_wait = longest_wait.max((during.max(), what));
            attacked.push(during.p99());
            slowest_stop = slowest_stop.max((stop, what));
        }
        let [calm_ms, attacked_ms] = [calm, attacked].map(|turns| Latencies::new(turns).p50_ms());
        figures.push(
            Figure::new(format!("hello beside {what}, p99"), attacked_ms, Unit::Milliseconds)
                .beside("calm", calm_ms)
                .goal(LOSS * calm_ms),
        );
    }
    let worst = |name: &str, (time, what): (Duration, &str)| {
        Figure::new(format!("{name}: {what}"), time.as_secs_f64() * 1000.0, Unit::Milliseconds)
    };
    figures.push(worst("the longest wait", longest_wait));
    figures.push(worst("the slowest to be stopped", slowest_stop).goal(STOP_MS));
    Ok(figures)
}

/// The waiting times beside an attack, and how long it took to stop the attacker in the middle of it.
async fn attack(
    hostile: &Container,
    asked: &Arc<dyn HttpHandler>,
    (path, at_a_time): (&'static str, usize),
) -> anyhow::Result<(Latencies, Duration)> {
    let mut attackers = JoinSet::new();
    for _ in 0..at_a_time {
        let handler = handler(hostile)?;
        attackers.spawn(async move {
            loop {
                // It fails, as it should.
                let _ = ask(&*handler, path).await;
                tokio::task::yield_now().await;
            }
        });
    }
    let times = wait_times(asked).await?;
    let stopping = Instant::now();
    hostile.stop(Duration::ZERO).await;
    let stop = stopping.elapsed();
    attackers.shutdown().await;
    Ok((times, stop))
}

/// How long callers wait who come one after the other. They come from outside, as from a socket, so that the time counts
/// in which no thread looks at them.
#[allow(clippy::disallowed_methods, reason = "it sleeps on a thread of its own, which serves nobody")]
async fn wait_times(asked: &Arc<dyn HttpHandler>) -> anyhow::Result<Latencies> {
    let (asked, handle) = (asked.clone(), Handle::current());
    let measured = tokio::task::spawn_blocking(move || {
        let (begin, mut times) = (Instant::now(), Vec::new());
        while begin.elapsed() < TIME {
            let (handler, start) = (asked.clone(), Instant::now());
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            handle.spawn(async move { sender.send(ask(&*handler, "/bench").await) });
            receiver.recv()??;
            times.push(start.elapsed());
            std::thread::sleep(PAUSE);
        }
        anyhow::Ok(Latencies::new(times))
    });
    measured.await?
}
