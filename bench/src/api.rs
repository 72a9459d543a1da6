//! The API of one member without nodes, compared with kube-apiserver and etcd.
//!
//! Both run at the same time and take each load in alternating rounds, because the speed of a shared machine drifts.

pub(crate) mod admission;
mod control_plane;
mod lists;
mod watches;

use std::time::Duration;

use anyhow::Context as _;

use self::control_plane::ControlPlane;
pub(crate) use self::control_plane::Kubernetes;
use crate::bench::Bench;
use crate::connection::{ApiRequest, Connection, get, merge, post};
use crate::figure::{Figure, Unit, compare, median};
use crate::load::Load;
use crate::smoke;
use crate::workload::{namespace, pods};

const KUBERNETES: &str = "Kubernetes";
const CONNECTIONS: usize = 64;
const ROUNDS: usize = 5;
/// Pods created per round: 10,000 in all.
const CREATES: usize = 2_000;
/// Pause before a round, so that the other server's background work does not slow it.
const PAUSE: Duration = Duration::from_millis(300);

/// Even in a smoke test, the list must have more than one page.
fn creates_per_round() -> usize {
    smoke::count(CREATES).max(600)
}

fn pod_count() -> usize {
    smoke::count(ROUNDS) * creates_per_round()
}

pub(crate) async fn run(bench: &Bench, kubernetes: &Kubernetes) -> anyhow::Result<Vec<Figure>> {
    let mut planes = vec![ControlPlane::member(bench).await?];
    planes.extend(ControlPlane::kubernetes(bench, kubernetes).await?);
    let planes = &planes[..];
    let mut figures = each(planes, async |plane| {
        namespace(&mut Connection::open(&plane.endpoint).await?).await?;
        let startup = plane.startup.as_secs_f64() * 1000.0;
        Ok(vec![Figure::new("Process start to /readyz", startup, Unit::Milliseconds)])
    })
    .await?;
    figures.extend(memory(planes, "Resident memory, empty").await?);
    figures.extend(each(planes, async |plane| watches::run(&plane.endpoint).await).await.context("watches")?);

    let create = |index| post(&pods(), minimal_pod(&format!("p-{index}")));
    figures.extend(alternate(planes, "Pod creates, 64 connections", creates_per_round(), create).await?);
    figures.extend(memory(planes, "Resident memory, 10,000 pods").await?);
    figures.extend(each(planes, async |plane| lists::run(&plane.endpoint).await).await.context("lists")?);
    figures.extend(gets_and_patches(planes).await?);
    Ok(figures)
}

async fn gets_and_patches(planes: &[ControlPlane]) -> anyhow::Result<[Figure; 2]> {
    fn path(index: usize) -> String {
        format!("{}/p-{}", pods(), index % pod_count())
    }
    let patch = |index| merge(&path(index), format!(r#"{{"metadata":{{"labels":{{"r":"{index}"}}}}}}"#));
    let [gets, _] =
        alternate(planes, "Pod gets, 64 connections", smoke::count(3_000), |index| get(&path(index))).await?;
    let [patches, _] = alternate(planes, "Merge patches, 64 connections", smoke::count(1_500), patch).await?;
    Ok([gets, patches])
}

/// Measures Isopod, then Kubernetes if it runs, and pairs the figures.
async fn each(
    planes: &[ControlPlane],
    measure: impl AsyncFn(&ControlPlane) -> anyhow::Result<Vec<Figure>>,
) -> anyhow::Result<Vec<Figure>> {
    let ours = measure(&planes[0]).await?;
    let Some(kubernetes) = planes.get(1) else { return Ok(ours) };
    Ok(compare(ours, KUBERNETES, &measure(kubernetes).await.context(KUBERNETES)?))
}

async fn memory(planes: &[ControlPlane], name: &str) -> anyhow::Result<Vec<Figure>> {
    each(planes, async |plane| Ok(vec![Figure::new(name, plane.resident_mib()?, Unit::Mebibytes)])).await
}

/// Sends `count` requests per round to each server in turn. Returns the median rate and the CPU time per request.
async fn alternate(
    planes: &[ControlPlane],
    name: &'static str,
    count: usize,
    request: fn(usize) -> ApiRequest,
) -> anyhow::Result<[Figure; 2]> {
    let rounds = smoke::count(ROUNDS);
    let mut results = vec![(Vec::new(), Duration::ZERO); planes.len()];
    for round in 0..rounds {
        for (plane, (rates, cpu)) in planes.iter().zip(&mut results) {
            tokio::time::sleep(smoke::time(PAUSE)).await;
            let next = move |index| request(round * count + index);
            let load = Load::connect(&plane.endpoint, CONNECTIONS.min(count)).await.context(name)?;
            let before = plane.cpu_time()?;
            rates.push(load.run(count, next).await.context(name)?.per_second);
            *cpu += plane.cpu_time()?.saturating_sub(before);
        }
    }
    type RatesAndCpu = (Vec<f64>, Duration);
    let figure = |name: String, unit, value: &dyn Fn(&RatesAndCpu) -> f64| {
        Figure::new(name, value(&results[0]), unit).baseline(KUBERNETES, results.get(1).map(value))
    };
    let micros_each = |cpu: &Duration| cpu.as_secs_f64() * 1e6 / (rounds * count) as f64;
    Ok([
        figure(name.to_owned(), Unit::PerSecond, &|(rates, _)| median(rates.clone())),
        figure(format!("{name}, CPU time each"), Unit::Microseconds, &|(_, cpu)| micros_each(cpu)),
    ])
}

/// The smallest pod that no scheduler handles: kube-apiserver runs without one, and Isopod's would record an event for each
/// pod. Defaulting grows it to about 2 KB.
fn minimal_pod(name: &str) -> String {
    format!(
        r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"{name}"}},"spec":{{"schedulerName":"none","containers":[{{"name":"c","image":"x"}}]}}}}"#
    )
}
