//! The API of one member without nodes, under the loads that kube-apiserver was measured with, or is in the same run.

mod lists;
mod plane;
mod watching;

use std::time::Duration;

use anyhow::Context as _;

pub(crate) use self::plane::Kubernetes;
use self::plane::Plane;
use crate::bench::Bench;
use crate::connection::{ApiRequest, Connection, delete, get, merge, post};
use crate::figure::{Figure, Unit, median};
use crate::load::{Outcome, Until, drive};
use crate::plain_server::PlainServer;
use crate::reference::{self, KUBERNETES, Load};
use crate::workload::{namespace, pods};

/// How long reads are measured.
const READ_TIME: Duration = Duration::from_secs(4);
/// How often a member and a plain server are watched in turn.
const FLOOR_TURNS: usize = 3;
/// How often a member and Kubernetes are written to in turn.
const WRITE_TURNS: usize = 5;
/// What one of them has left to do after its turn is not to slow the other.
const REST: Duration = Duration::from_secs(1);

/// Measures everything on one member with a new folder, and on Kubernetes if its programs are given.
pub(crate) async fn run(bench: &Bench, kubernetes: &Kubernetes) -> anyhow::Result<Vec<Figure>> {
    let mut figures = measure(Plane::member(bench).await?).await?;
    let mut floors = Vec::new();
    for watchers in [1, watching::MANY] {
        floors.push(floor(bench, watchers).await.context("a plain server")?);
    }
    if let Some(plane) = Plane::kubernetes(bench, kubernetes).await? {
        eprintln!("  the same of Kubernetes …");
        let theirs = measure(plane).await.context("Kubernetes")?;
        let both = figures.into_iter().zip(&theirs);
        figures = both.map(|(ours, theirs)| ours.measured_beside(KUBERNETES, theirs)).collect();
    }
    figures.extend(floors);
    if let Some(theirs) = Plane::kubernetes(bench, kubernetes).await? {
        figures.extend(in_turns([Plane::member(bench).await?, theirs]).await.context("in turns")?);
    }
    Ok(figures)
}

async fn measure(plane: Plane) -> anyhow::Result<Vec<Figure>> {
    let endpoint = plane.endpoint.clone();
    let mut connection = Connection::open(&endpoint).await?;
    let ready = plane.took.as_secs_f64() * 1000.0;
    let mut figures = vec![
        Figure::new("member, exec to /readyz, empty", ready, Unit::Milliseconds)
            .beside(KUBERNETES, reference::READY_MS)
            .fixed_goal(500.0),
    ];
    namespace(&mut connection).await?;
    figures.extend(watching::run(&endpoint).await.context("watch")?);
    figures.extend(creates(&plane).await.context("creates")?);
    figures.push(
        Figure::new("member with 10,000 pods, resident memory", plane.resident_mib()?, Unit::Mebibytes)
            .beside(KUBERNETES, reference::PODS_MIB)
            .goal(reference::PODS_MIB / 4.0),
    );
    figures.extend(lists::run(&endpoint).await.context("lists")?);
    figures.extend(others(&plane).await?);
    figures.push(
        Figure::new("member, after this load, resident memory", plane.resident_mib()?, Unit::Mebibytes)
            .beside(KUBERNETES, reference::LOADED_MIB)
            .fixed_goal(200.0),
    );
    plane.stop().await?;
    Ok(figures)
}

/// The part of a watch's latency that is not ours: what a server takes that only writes down and passes on.
async fn floor(bench: &Bench, watchers: usize) -> anyhow::Result<Figure> {
    // Side by side, each after the other went: a machine's disk and its clocks have moods.
    let (plane, plain) = (Plane::member(bench).await?, PlainServer::start(bench).await?);
    namespace(&mut Connection::open(&plane.endpoint).await?).await?;
    let mut p50 = [const { Vec::new() }; 2];
    for _ in 0..FLOOR_TURNS {
        for (times, endpoint) in p50.iter_mut().zip([&plane.endpoint, &plain.endpoint]) {
            times.push(watching::events(endpoint, watchers).await?.p50_ms());
        }
    }
    plane.stop().await?;
    let [ours, theirs] = p50.map(median);
    let what = format!("watch, create to event, {watchers} watching, p50 of {FLOOR_TURNS} turns");
    Ok(Figure::new(what, ours, Unit::Milliseconds).beside("a plain server", theirs))
}

/// Creates and patches once more, both planes in turn: a member is done with one such load in half a second, which says as much of
/// that moment as of the member.
async fn in_turns(planes: [Plane; 2]) -> anyhow::Result<[Figure; 2]> {
    let Load { connections, count, .. } = reference::PATCHES;
    let [mut creates, mut patches] = [const { [const { Vec::new() }; 2] }; 2];
    for plane in &planes {
        namespace(&mut Connection::open(&plane.endpoint).await?).await?;
    }
    for turn in 0..WRITE_TURNS {
        for (at, Plane { endpoint, .. }) in planes.iter().enumerate() {
            tokio::time::sleep(REST).await;
            let create = move |index| post(&pods(), minimal_pod(&format!("t{turn}-{index}")));
            creates[at].push(drive(endpoint, connections, Until::Count(count), create).await?.per_second);
            let patch = move |index| label(&format!("{}/t{turn}-{index}", pods()), index);
            patches[at].push(drive(endpoint, connections, Until::Count(count), patch).await?.per_second);
        }
    }
    for plane in planes {
        plane.stop().await?;
    }
    Ok([("creates", creates, 6.0), ("patches", patches, 10.0)].map(|(what, rates, times)| {
        let [ours, theirs] = rates.map(median);
        let what = format!("{what}, {connections} connections, median of {WRITE_TURNS} turns");
        Figure::new(what, ours, Unit::PerSecond).beside(KUBERNETES, theirs).goal(times * theirs)
    }))
}

/// A merge patch of one label.
fn label(path: &str, value: usize) -> ApiRequest {
    merge(path, format!(r#"{{"metadata":{{"labels":{{"r":"{value}"}}}}}}"#))
}

async fn creates(plane: &Plane) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for load in &reference::CREATES {
        let (path, prefix) = (pods(), load.prefix);
        let make = move |index| post(&path, minimal_pod(&format!("{prefix}-{index}")));
        let (outcome, figure) = measured(plane, ("creates", load), Until::Count(load.count), make).await?;
        figures.extend(figure);
        if load.connections == 1 {
            figures.push(
                Figure::new("creates, 1 connection, p50", outcome.latencies.p50_ms(), Unit::Milliseconds)
                    .beside(KUBERNETES, reference::CREATE_P50_MS)
                    .fixed_goal(0.4),
            );
        }
    }
    Ok(figures)
}

/// Reads, patches and deletes of what [`creates`] left.
async fn others(plane: &Plane) -> anyhow::Result<Vec<Figure>> {
    let path = |load: &Load| {
        let (pods, prefix, count) = (pods(), load.prefix, load.count);
        move |index: usize| format!("{pods}/{prefix}-{}", index % count)
    };
    let load = &reference::GETS;
    let name = path(load);
    let read = move |index| get(&name(index));
    let reads = measured(plane, ("gets", load), Until::Elapsed(READ_TIME), read).await;

    let load = &reference::PATCHES;
    let name = path(load);
    let patch = move |index| label(&name(index), index);
    let patches = measured(plane, ("patches", load), Until::Count(load.count), patch).await;

    let load = &reference::DELETES;
    let name = path(load);
    let remove = move |index| delete(&name(index));
    let deletes = measured(plane, ("deletes", load), Until::Count(load.count), remove).await;

    let parts = [reads.context("gets")?, patches.context("patches")?, deletes.context("deletes")?];
    Ok(parts.into_iter().flat_map(|(_, figures)| figures).collect())
}

/// Drives a load; the figures are its rate, and what one request took of the member's processor time, which says more
/// than the rate when the machine is not idle.
async fn measured(
    plane: &Plane,
    (what, load): (&str, &Load),
    until: Until,
    make: impl Fn(usize) -> ApiRequest + Send + Sync + 'static,
) -> anyhow::Result<(Outcome, [Figure; 2])> {
    let before = plane.cpu_time()?;
    let outcome = drive(&plane.endpoint, load.connections, until, make).await?;
    let each = (plane.cpu_time()? - before).as_secs_f64() * 1e6 / outcome.latencies.count() as f64;
    let what = match load.connections {
        1 => format!("{what}, 1 connection"),
        many => format!("{what}, {many} connections"),
    };
    let rate = Figure::new(&*what, outcome.per_second, Unit::PerSecond).beside(KUBERNETES, load.per_second);
    let rate = match load.goal {
        Some(goal) => rate.goal(goal),
        None => rate,
    };
    let time = Figure::new(format!("{what}, processor time of the member for one"), each, Unit::Microseconds);
    Ok((outcome, [rate, time]))
}

/// As small as a pod can be that no scheduler looks at: kube-apiserver has none, and ours would say of each pod that it found no
/// node. Defaults make it grow to about 2 KB.
fn minimal_pod(name: &str) -> String {
    format!(
        r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"{name}"}},"spec":{{"schedulerName":"none","containers":[{{"name":"c","image":"x"}}]}}}}"#
    )
}
