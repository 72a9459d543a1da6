//! Tests of the cache's format and limits, and of what it restores.

use std::fs;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::watcher::Event;
use tempfile::TempDir;

use super::log::{FILE, SLACK_BYTES};
use super::*;

const FORMAT_1: &str = include_str!("format-1.txt");

fn directory_with(content: &str) -> TempDir {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join(FILE), content).unwrap();
    directory
}

fn open(directory: &TempDir) -> Cache {
    Cache::open(directory.path(), "owner", ServerList::new(Vec::new())).unwrap()
}

/// The pods that a new run would start.
async fn restored(directory: &TempDir) -> Vec<String> {
    let inner = open(directory).0.unwrap();
    let events =
        watches::replay::<Pod>(inner.clone()).filter_map(|event| pods::restorable(inner.clone(), event));
    let events: Vec<_> = Box::pin(events).collect().await;
    let name = |event: Event<Pod>| if let Event::InitApply(pod) = event { pod.metadata.name } else { None };
    events.into_iter().filter_map(name).collect()
}

#[tokio::test]
async fn format_1_restores_only_pods_that_ran_and_have_not_ended() {
    let directory = directory_with(FORMAT_1);
    assert_eq!(restored(&directory).await, ["web"]);
    open(&directory).release("uid-web").await;
    assert!(restored(&directory).await.is_empty());
}

#[tokio::test]
async fn a_torn_last_line_is_dropped_and_other_damage_discards_everything() {
    assert_eq!(restored(&directory_with(&format!("{FORMAT_1}0123 pods/ns/x {{"))).await, ["web"]);
    for (from, to) in
        [("released/uid-ended", "released/uid-endex"), ("cache 1", "cache 2"), ("cache 1 ", "cache 1 0")]
    {
        assert!(restored(&directory_with(&FORMAT_1.replace(from, to))).await.is_empty(), "{to}");
    }
}

#[tokio::test]
async fn only_a_complete_list_removes_what_it_lacks() {
    for (events, left) in [(vec![Event::Init], 1), (vec![Event::Init, Event::InitDone], 0)] {
        let directory = directory_with(FORMAT_1);
        let cache = open(&directory);
        cache.record::<Pod>(stream::iter(events).boxed()).count().await;
        cache.0.unwrap().flush().await;
        assert_eq!(restored(&directory).await.len(), left);
    }
}

#[test]
fn a_sweep_erases_what_no_pod_needs() {
    let directory = directory_with(FORMAT_1);
    pods::sweep(&mut Log::open(directory.path(), "owner", &CacheKeys::default()).unwrap()).unwrap();
    let text = fs::read_to_string(directory.path().join(FILE)).unwrap();
    for kept in ["secrets/used", "claims/data", "volumes/pv", "released/uid-ended"] {
        assert!(text.contains(kept), "{kept}");
    }
    assert!(!text.contains("b2xk") && !text.contains("uid-deleted"), "{text}");
}

#[test]
fn a_sweep_keeps_the_secret_of_a_bound_store() {
    let directory = directory_with(FORMAT_1);
    let mut log = Log::open(directory.path(), "owner", &CacheKeys::default()).unwrap();
    let pod = r#"{"metadata": {"namespace": "ns", "annotations": {"isopod.dev/key-value-stores": "a=secret:unused"}}, "spec": {"containers": []}}"#;
    log.write(&Batch::from([("pods/ns/bound".to_owned(), Some(pod.to_owned()))])).unwrap();
    pods::sweep(&mut log).unwrap();
    assert!(log.get("/api/v1/namespaces/ns/secrets/unused").unwrap().is_some());
}

#[test]
fn every_format_is_read_and_rewritten_with_the_first_key() {
    const SECRET: &str = "/api/v1/namespaces/ns/secrets/used";
    let read = |directory: &TempDir, keys: &[u8]| {
        let keys = CacheKeys(keys.iter().map(|byte| [*byte; 32]).collect());
        Log::open(directory.path(), "owner", &keys).unwrap().get(SECRET).unwrap()
    };
    let expected = read(&directory_with(FORMAT_1), &[]);
    assert!(expected.is_some());
    for content in [FORMAT_1, include_str!("format-2.txt")] {
        let directory = directory_with(content);
        for keys in [&[7][..], &[8, 7], &[8]] {
            assert_eq!(read(&directory, keys), expected);
            assert!(!fs::read_to_string(directory.path().join(FILE)).unwrap().contains('{'));
        }
        assert_eq!(read(&directory, &[7]), None);
    }
}

fn batch(pods: usize, version: usize) -> Batch {
    (0..pods).map(|pod| (format!("pods/ns/{pod:05}"), Some(format!("{version:0200}")))).collect()
}

#[test]
fn a_change_among_ten_thousand_pods_costs_one_record_and_the_file_stays_bounded() {
    let directory = TempDir::new().unwrap();
    let mut log = Log::open(directory.path(), "owner", &CacheKeys::default()).unwrap();
    let mut size_after = |batch| {
        log.write(&batch).unwrap();
        fs::metadata(directory.path().join(FILE)).unwrap().len()
    };
    let full = size_after(batch(10_000, 0));
    assert_eq!(size_after(batch(10_000, 0)), full);
    assert_eq!(size_after(batch(1, 1)), full + full / 10_000);
    for version in 2..7 {
        assert!(size_after(batch(10_000, version)) <= 2 * full + SLACK_BYTES);
    }
    for log in [log, Log::open(directory.path(), "owner", &CacheKeys::default()).unwrap()] {
        assert!(log.get("pods/ns/09999").unwrap().unwrap().ends_with('6'));
    }
}

#[test]
fn a_cache_that_cannot_be_written_is_removed_until_it_can() {
    let directory = TempDir::new().unwrap();
    let mut log = Log::open(directory.path(), "owner", &CacheKeys::default()).unwrap();
    let obstacle = directory.path().join("objects.tmp");
    fs::create_dir(&obstacle).unwrap();
    assert!((0..4).any(|version| log.write(&batch(10_000, version)).is_err()));
    assert!(!directory.path().join(FILE).exists());
    fs::remove_dir(obstacle).unwrap();
    log.write(&batch(1, 9)).unwrap();
    assert_eq!(Log::open(directory.path(), "owner", &CacheKeys::default()).unwrap().keys("").count(), 10_000);
}
