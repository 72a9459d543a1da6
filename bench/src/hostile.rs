//! What a pod notices of a neighbour that means harm: the waiting time of its callers, calm and under each attack.
//!
//! The host of a virtual machine stops it for milliseconds, often enough to decide a p99. That only ever adds, so the goal is
//! held against the quietest turn of each side. Every turn is a whole attack, from the start of its container on. The median
//! stands below, and shows what happens in some turns only.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use isopod_node::local::HttpHandler;
use isopod_node::runtime::{Config, Container, ContainerSpec, Instances, Reuse, Runtime};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::bench::Bench;
use crate::container::{Neighbour, ask, handler, start};
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::process;
use crate::workload;

const HOSTILE: &[u8] = include_bytes!("../../tests/guests/unruly/unruly.wasm");
const ATTACKS: [Attack; 23] = [
    // What this one seems to cost is the machine's own unrest.
    Attack { at_a_time: 0, ..Attack::new("a neighbour that does nothing", "/") },
    Attack::new("endless loops", "/spin"),
    Attack { at_a_time: 400, ..Attack::new("a crowd of endless loops", "/spin") },
    Attack::new("loops that give way after each long turn", "/stutter?1500,1"),
    Attack::new("loops that give way twenty times in between", "/stutter?1500,20"),
    Attack::new("loops of turns that are not quite long", "/stutter?700,1"),
    Attack::new("loops of short turns", "/stutter?100,1"),
    Attack { at_a_time: 400, ..Attack::new("a crowd of loops of short turns", "/stutter?100,1") },
    Attack {
        at_a_time: 400,
        instances: KEPT,
        ..Attack::new("such loops in instances that are kept", "/stutter?100,1")
    },
    Attack {
        at_a_time: 2,
        memory_limit_bytes: 3 << 30,
        ..Attack::new("loops over 1 GiB in one instruction", "/bulk?fill")
    },
    Attack {
        at_a_time: 2,
        memory_limit_bytes: 5 << 30,
        wat: Some(include_str!("../../tests/guests/parts.wat")),
        ..Attack::new("strings of 1 GiB between the parts of a component", "/")
    },
    Attack::new("loops over 1 MiB of random bytes", "/bulk?random"),
    Attack::new("all the memory it gets", "/hog"),
    Attack { cpu_limit_millis: Some(500), ..Attack::new("all the memory it gets with half a core", "/hog") },
    Attack { wat: Some(include_str!("hostile/tables.wat")), ..Attack::new("all the tables it gets", "/") },
    Attack::new("endless recursion", "/recurse"),
    Attack::new("all the handles it gets", "/handles"),
    Attack::new("headers without end", "/host-memory?headers"),
    Attack::new("quick requests without a pause", "/"),
    Attack { at_a_time: 400, ..Attack::new("a crowd of quick requests", "/") },
    Attack::new("a flood of log lines", "/flood?1000000"),
    Attack::new("a storm of requests to others", "/storm?5000"),
    Attack { calls_the_quiet_pod: true, ..Attack::new("a storm of requests to itself", "/storm?5000") },
];
const KEPT: Instances =
    Instances::Reused(Reuse { requests: 1000, at_a_time: 1, idle: Duration::from_secs(60) });
const TIME: Duration = Duration::from_secs(2);
/// Between two requests to the pod that is looked at.
const PAUSE: Duration = Duration::from_micros(500);
/// What it may lose by an attack.
const LOSS: f64 = 1.2;
/// When a container that is to end must have ended.
const STOP_MS: f64 = 20.0;

/// Which attacks, and how often.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only the attacks with one of these in their name, as `memory` or `storm` [default: all]
    words: Vec<String>,
    /// How often each attack comes, after a calm time as long
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    turns: u8,
    /// Look at a pod that computes for milliseconds at each request, not at one that answers at once
    #[arg(long)]
    computing: bool,
}

/// The pod that is looked at.
#[derive(Clone)]
struct Asked {
    handler: Arc<dyn HttpHandler>,
    path: &'static str,
}

/// What the neighbour does.
struct Attack {
    name: &'static str,
    /// By which it is asked for it.
    path: &'static str,
    /// Its component, where it needs instructions that no compiler writes by itself.
    wat: Option<&'static str>,
    /// Requests that it works on at a time.
    at_a_time: usize,
    instances: Instances,
    memory_limit_bytes: u64,
    cpu_limit_millis: Option<u32>,
    /// Whether its own requests go to the pod that is looked at, and not to a third one.
    calls_the_quiet_pod: bool,
}

impl Attack {
    const fn new(name: &'static str, path: &'static str) -> Self {
        Self {
            name,
            path,
            wat: None,
            at_a_time: 8,
            instances: Instances::Fresh,
            memory_limit_bytes: 64 << 20,
            cpu_limit_millis: None,
            calls_the_quiet_pod: false,
        }
    }

    /// The waiting times beside it, and how long it took to stop the attacker in the middle of it.
    async fn run(&self, hostile: &Container, asked: &Asked) -> anyhow::Result<(Latencies, Duration)> {
        let (mut attackers, is_over) = (JoinSet::new(), Arc::new(AtomicBool::new(false)));
        for _ in 0..self.at_a_time {
            let (handler, path, is_over) = (handler(hostile)?, self.path, is_over.clone());
            attackers.spawn(async move {
                // A container that stops refuses at once: to ask it again and again would take both cores from it.
                while !is_over.load(Ordering::Relaxed) {
                    // It fails, as it should.
                    let _ = ask(&*handler, path).await;
                    tokio::task::yield_now().await;
                }
            });
        }
        let times = wait_times(asked).await?;
        is_over.store(true, Ordering::Relaxed);
        let stopping = Instant::now();
        hostile.stop(Duration::ZERO).await;
        let stop = stopping.elapsed();
        attackers.shutdown().await;
        Ok((times, stop))
    }
}

/// Measures both pods in this process.
pub(crate) async fn run(
    bench: &Bench,
    Args { words, turns, computing }: &Args,
) -> anyhow::Result<Vec<Figure>> {
    let is_chosen =
        |attack: &&Attack| words.is_empty() || words.iter().any(|word| attack.name.contains(word));
    let attacks: Vec<_> = ATTACKS.iter().filter(is_chosen).collect();
    let names = || ATTACKS.map(|attack| attack.name).join("; ");
    ensure!(!attacks.is_empty(), "no attack has one of {words:?} in its name; there are: {}", names());
    let folder = process::folder(&bench.dir)?;
    let runtime = Runtime::new(Config::new(folder.path().join("code")))?;
    let peaceful = async |name, component: &'static [u8]| {
        let logs = folder.path().join(name);
        start(&runtime, component, &logs, Neighbour::nobody(), |_| ()).await
    };
    let (name, component, path) =
        if *computing { ("computing", HOSTILE, "/canary") } else { ("hello", workload::COMPONENT, "/bench") };
    let (quiet, other) = (peaceful("quiet", component).await?, peaceful("other", workload::COMPONENT).await?);
    let (asked, other) = (Asked { handler: handler(&quiet)?, path }, handler(&other)?);
    let mut figures = Vec::new();
    let [mut usual_stop, mut slowest_stop, mut longest_wait] = [(Duration::ZERO, ""); 3];
    for attack @ Attack { name: what, .. } in attacks {
        let target = if attack.calls_the_quiet_pod { &asked.handler } else { &other };
        let component = attack.wat.map(wat::parse_str).transpose()?.map_or(HOSTILE.into(), Bytes::from);
        let change = |spec: &mut ContainerSpec| {
            (spec.instances, spec.cpu_limit_millis) = (attack.instances, attack.cpu_limit_millis);
            spec.memory_limit_bytes = Some(attack.memory_limit_bytes);
        };
        let [mut calm, mut attacked, mut stops] = [const { Vec::new() }; 3];
        for turn in 0..*turns {
            // Each beside a calm time of its own: other programs of the machine are not the same all the time.
            calm.push(wait_times(&asked).await?.p99());
            let logs = folder.path().join(format!("{what} {turn}"));
            let outbound = Arc::new(Neighbour(target.clone()));
            let hostile = start(&runtime, component.clone(), &logs, outbound, change).await?;
            let (during, stop) = attack.run(&hostile, &asked).await.context(*what)?;
            longest_wait = longest_wait.max((during.max(), what));
            attacked.push(during.p99());
            slowest_stop = slowest_stop.max((stop, what));
            stops.push(stop);
        }
        stops.sort_unstable();
        usual_stop = usual_stop.max((stops[stops.len() / 2], what));
        figures.extend(compared(name, what, &Latencies::new(attacked), &Latencies::new(calm)));
    }
    let worst = |name: &str, (time, what): (Duration, &str)| {
        Figure::new(format!("{name}: {what}"), time.as_secs_f64() * 1000.0, Unit::Milliseconds)
    };
    figures.push(worst("the longest wait", longest_wait));
    figures.push(worst("the slowest to be stopped, median", usual_stop).goal(STOP_MS));
    figures.push(worst("the slowest single stop", slowest_stop).goal(STOP_MS));
    Ok(figures)
}

/// The rows of one attack, from the p99 of each turn.
fn compared(who: &str, what: &str, attacked: &Latencies, calm: &Latencies) -> [Figure; 2] {
    let quietest = Figure::new(format!("{who} beside {what}, p99"), attacked.min_ms(), Unit::Milliseconds);
    let median = Figure::new("  the median turn, not the quietest", attacked.p50_ms(), Unit::Milliseconds);
    [quietest.beside("calm", calm.min_ms()).goal(LOSS * calm.min_ms()), median.beside("calm", calm.p50_ms())]
}

/// How long callers wait who come one after the other. They come from outside, as from a socket, so that the time counts
/// in which no thread looks at them.
#[allow(clippy::disallowed_methods, reason = "it sleeps on a thread of its own, which serves nobody")]
async fn wait_times(asked: &Asked) -> anyhow::Result<Latencies> {
    let (asked, handle) = (asked.clone(), Handle::current());
    let measured = tokio::task::spawn_blocking(move || {
        let (begin, mut times) = (Instant::now(), Vec::new());
        while begin.elapsed() < TIME {
            let (Asked { handler, path }, start) = (asked.clone(), Instant::now());
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            handle.spawn(async move { sender.send(ask(&*handler, path).await) });
            receiver.recv()??;
            times.push(start.elapsed());
            std::thread::sleep(PAUSE);
        }
        anyhow::Ok(Latencies::new(times))
    });
    measured.await?
}
