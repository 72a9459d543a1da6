//! Tests of writing decisions to a real store.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use expect_test::expect;
use isopod_kubelet_client::node_api::{NoNodes, NodeApi};
use isopod_kubelet_client::usage::Usage;
use isopod_raft_store::{Config, Driver, Store};
use isopod_reconcile::cache::{Batch, Change, ObjectKey, Raw};
use isopod_reconcile::events::Recorder;
use isopod_reconcile::runner::Context;
use isopod_spec::helpers;
use isopod_storage::objects::{Objects, Policy};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::volumes::{claim, class, using};
use super::{cache, created, node, one, pod, with};
use crate::fit_error::ClusterEvents;
use crate::pending::AWAITED_MAX;
use crate::{PODS_PER_PASS, PODS_PER_WRITE, Scheduler};

/// Opens a store in a directory. Writes wait until the driver runs.
async fn open(directory: &Path) -> (Objects, Driver) {
    let (store, driver) = Store::open(Config::new(directory)).await.unwrap();
    (Objects::new(store, Policy { service_range: "127.43.0.0/16".parse().unwrap() }), driver)
}

fn namespace() -> Namespace {
    let metadata = ObjectMeta { name: Some("ns".into()), ..ObjectMeta::default() };
    Namespace { metadata, ..Namespace::default() }
}

fn web(name: &str, requests: &[(&str, &str)]) -> Pod {
    with(pod(name, requests), |spec| spec.containers[0].image = Some("web:v1".into()))
}

/// The scheduler of a new leader, which has seen this node and all pods.
fn elected(objects: &Objects, node: &Node) -> Scheduler {
    let (recorder, _) = Recorder::new(objects.clone());
    let nodes: Arc<dyn NodeApi> = Arc::new(NoNodes);
    let usage = Arc::new(Usage::new(nodes.clone()));
    let mut scheduler = Scheduler::new(Context { objects: objects.clone(), recorder, nodes, usage });
    let mut changes = vec![Change::Node(created(&node.metadata, node))];
    changes.extend(pods(objects).iter().map(|pod| Change::Pod(created(&pod.metadata, pod))));
    let raw = Raw::Events(Vec::new());
    scheduler.observe(&Batch { view: Arc::default(), changes, kinds: objects.kinds(), raw });
    scheduler
}

fn pods(objects: &Objects) -> Vec<Pod> {
    objects.list(&objects.store().snapshot(), None)
}

async fn finish_writing(scheduler: &mut Scheduler) {
    while let Some(written) = scheduler.writing.join_next().await {
        scheduler.finish(written);
    }
}

#[tokio::test]
async fn the_next_leader_knows_which_node_is_emptied_for_a_pod() {
    let directory = tempfile::tempdir().unwrap();
    let (objects, driver) = open(directory.path()).await;
    tokio::spawn(driver.run(CancellationToken::new()));
    objects.create(namespace()).await.unwrap();
    let n1 = node("n1", "4", "4Gi", "110");
    for (name, class) in [("old", None), ("new", Some("system-cluster-critical"))] {
        let pod = with(web(name, &[("cpu", "4")]), |spec| {
            spec.priority_class_name = class.map(str::to_owned);
        });
        objects.create(pod).await.unwrap();
        let mut scheduler = elected(&objects, &n1);
        scheduler.decide();
        finish_writing(&mut scheduler).await;
    }
    let new = objects.get::<Pod>("ns", "new").await.unwrap().unwrap();
    assert_eq!(new.status.as_ref().unwrap().nominated_node_name.as_deref(), Some("n1"));
    let mut seen = cache(&[n1], &pods(&objects));
    expect!["0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to a terminating pod on the nominated node."].assert_eq(&one(&mut seen, new));
}

#[tokio::test]
async fn thousands_of_pods_are_decided_in_one_pass_and_their_bindings_share_entries() {
    let directory = tempfile::tempdir().unwrap();
    {
        let (objects, driver) = open(directory.path()).await;
        let shutdown = CancellationToken::new();
        let driver = tokio::spawn(driver.run(shutdown.clone()));
        objects.create(namespace()).await.unwrap();
        let pods: Vec<Pod> = (0..2000).map(|number| web(&format!("p{number}"), &[])).collect();
        assert!(objects.create_many(pods).await.iter().all(Result::is_ok));
        shutdown.cancel();
        driver.await.unwrap().unwrap();
    }
    let (objects, driver) = open(directory.path()).await;
    let mut scheduler = elected(&objects, &node("n1", "64", "64Gi", "5000"));
    scheduler.per_pass = *PODS_PER_PASS.end();
    scheduler.decide();
    assert_eq!(scheduler.writing.len(), 2000_usize.div_ceil(PODS_PER_WRITE));
    // The driver is polled after the write tasks, so it sees all of their bindings.
    tokio::spawn(driver.run(CancellationToken::new()));
    finish_writing(&mut scheduler).await;
    let bound = pods(&objects).iter().filter(|pod| helpers::node_name(pod) == Some("n1")).count();
    let status = objects.store().status();
    assert_eq!((bound, status.txns), (2000, 2000));
    assert!(status.entries <= 20, "{} entries", status.entries);
}

#[tokio::test]
async fn a_pod_keeps_its_place_while_its_claim_is_bound() {
    let directory = tempfile::tempdir().unwrap();
    let (objects, driver) = open(directory.path()).await;
    tokio::spawn(driver.run(CancellationToken::new()));
    objects.create(namespace()).await.unwrap();
    let whole = |name| web(name, &[("cpu", "4")]);
    let first = with(whole("first"), |spec| spec.volumes = using("first", "data").spec.unwrap().volumes);
    objects.create(first).await.unwrap();
    let mut scheduler = elected(&objects, &node("n1", "4", "4Gi", "110"));
    // The store has no such claim, so it is never bound.
    scheduler.cache.observe_volumes(&claim("data", json!({}), json!({})));
    scheduler.cache.observe_volumes(&class("example.com/other", "WaitForFirstConsumer"));
    let volumes_change = ClusterEvents { volumes_change: true, ..ClusterEvents::default() };
    for _ in 0..2 {
        scheduler.decide();
        assert_eq!(scheduler.writing.len(), 1, "it is not in its own way");
        finish_writing(&mut scheduler).await;
        assert!(one(&mut scheduler.cache, whole("second")).contains("Insufficient cpu"));
        scheduler.pending.wake(volumes_change, Instant::now());
    }
    let second = whole("second");
    scheduler.pending.observe(&created(&second.metadata, &second));
    // The first pod now fits no node; the second is requeued although it was unschedulable.
    let key = ObjectKey::of(&second.metadata);
    let taken = scheduler.pending.take(2);
    scheduler.pending.refused(
        &key,
        ClusterEvents { pods_leave: true, ..ClusterEvents::default() },
        Instant::now(),
    );
    assert!(!scheduler.pending.awaits(&taken[0].key, Instant::now() + AWAITED_MAX), "not for ever");
    assert!(
        scheduler.pending.awaits(&taken[0].key, Instant::now() + AWAITED_MAX),
        "the next time counts anew"
    );
    assert!(scheduler.pending.awaits(&taken[0].key, Instant::now()));
    scheduler.pending.wake(volumes_change, Instant::now());
    scheduler.cache.observe_volumes(&class("example.com/other", "Immediate"));
    scheduler.decide();
    assert!(scheduler.pending.has_active(Instant::now() + Duration::from_secs(60)));
    assert_eq!(one(&mut scheduler.cache, second), "n1");
}
