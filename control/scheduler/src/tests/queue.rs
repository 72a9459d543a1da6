//! Tests of queue order and retries.

use std::time::Duration;

use isopod_reconcile::cache::ObjectKey;
use tokio::time::Instant;

use super::{bound, created, deleted, labelled, pod, with};
use crate::fit_error::ClusterEvents;
use crate::next_pass;
use crate::pending::Pending;
use crate::requirements::Candidate;

fn names(candidates: &[Candidate]) -> Vec<&str> {
    candidates.iter().map(|candidate| candidate.key.name()).collect()
}

#[tokio::test]
async fn higher_priority_goes_first_then_who_came_first() {
    let mut pending = Pending::default();
    let other = with(pod("other", &[]), |spec| spec.scheduler_name = Some("mine".into()));
    let important = with(pod("important", &[]), |spec| spec.priority = Some(10));
    for pod in [pod("z", &[]), other, bound(pod("bound", &[]), "n1"), pod("a", &[]), important] {
        pending.observe(&created(&pod.metadata, &pod));
    }
    assert!(pending.has_active(Instant::now()));
    assert_eq!(names(&pending.take(2)), ["important", "z"]);
    assert_eq!(names(&pending.take(9)), ["a"]);
    assert!(!pending.has_active(Instant::now()));
}

#[tokio::test]
async fn a_refused_pod_waits_for_the_cluster_to_change_and_at_least_its_backoff() {
    let (mut pending, now) = (Pending::default(), Instant::now());
    let pod = pod("a", &[]);
    let key = ObjectKey::of(&pod.metadata);
    pending.observe(&created(&pod.metadata, &pod));
    pending.take(1);
    pending.refused(&key, ClusterEvents::ANY, now);
    // The write of its own condition comes back as a change, which must not requeue it.
    pending.observe(&created(&pod.metadata, &pod));
    assert!(!pending.has_active(now + Duration::from_secs(60)));
    pending.wake(ClusterEvents::ANY, now + Duration::from_millis(100));
    assert!(!pending.has_active(now + Duration::from_millis(900)));
    assert!(pending.has_active(now + Duration::from_secs(1)));
    pending.take(1);
    pending.refused(&key, ClusterEvents::ANY, now);
    pending.wake(ClusterEvents::ANY, now + Duration::from_secs(2));
    assert!(pending.has_active(now), "the second backoff of two seconds is over");
    pending.take(1);
    pending.refused(&key, ClusterEvents::ANY, now);
    assert!(
        pending.has_active(now + Duration::from_secs(300)),
        "tried again even if nothing seems to change"
    );
}

#[tokio::test]
async fn the_backoff_doubles_up_to_ten_seconds() {
    type End = fn(&mut Pending, &ObjectKey, Instant);
    let refused: End = |pending, key, now| {
        pending.refused(key, ClusterEvents::ANY, now);
        pending.wake(ClusterEvents::ANY, now);
    };
    // A pod whose binding failed is retried without a cluster event.
    let failed: End = |pending, key, now| pending.failed(key, now);
    for (what, end) in [("refused", refused), ("not bound", failed)] {
        let (mut pending, now) = (Pending::default(), Instant::now());
        let pod = pod("a", &[]);
        let key = ObjectKey::of(&pod.metadata);
        pending.observe(&created(&pod.metadata, &pod));
        for seconds in [1, 2, 4, 8].into_iter().chain([10; 40]) {
            assert_eq!(names(&pending.take(1)), ["a"]);
            end(&mut pending, &key, now);
            let due = now + Duration::from_secs(seconds);
            assert!(!pending.has_active(due - Duration::from_millis(1)), "{what}, before {seconds} s");
            assert!(pending.has_active(due), "{what}, after {seconds} s");
        }
    }
}

#[tokio::test]
async fn a_changed_pod_is_tried_anew_and_a_deleted_one_forgotten() {
    let (mut pending, now) = (Pending::default(), Instant::now());
    let mut pod = pod("a", &[]);
    let key = ObjectKey::of(&pod.metadata);
    pending.observe(&created(&pod.metadata, &pod));
    pending.take(1);
    pending.refused(&key, ClusterEvents::ANY, now);
    pod.metadata.generation = Some(2);
    pending.observe(&created(&pod.metadata, &pod));
    assert!(pending.has_active(now));
    pending.observe(&deleted(&pod.metadata, &pod));
    assert!(!pending.has_active(now));
    pending.failed(&key, now);
    assert_eq!(pending.next_due(), None);
}

#[tokio::test]
async fn a_refused_pod_is_woken_by_what_can_help_it_only() {
    let of = |nodes_change, pods_leave, pods_come| ClusterEvents {
        nodes_change,
        pods_leave,
        pods_come,
        ..ClusterEvents::default()
    };
    for (retry_on, change, wakes) in [
        (of(true, false, false), of(true, false, false), true),
        (of(true, false, false), of(false, true, true), false),
        (of(true, true, false), of(false, true, false), true),
        (of(true, true, false), of(false, false, true), false),
        (of(true, false, true), of(false, false, true), true),
    ] {
        let (mut pending, now) = (Pending::default(), Instant::now());
        let pod = pod("a", &[]);
        pending.observe(&created(&pod.metadata, &pod));
        pending.take(1);
        pending.refused(&ObjectKey::of(&pod.metadata), retry_on, now);
        let later = now + Duration::from_secs(2);
        pending.wake(change, later);
        assert_eq!(pending.has_active(later), wakes, "{retry_on:?} {change:?}");
    }
}

#[tokio::test]
async fn other_labels_help_a_refused_pod_only_where_pods_stood_in_its_way() {
    let nodes = ClusterEvents { nodes_change: true, ..ClusterEvents::default() };
    for (retry_on, tried) in [
        (nodes, false),
        (ClusterEvents { pods_leave: true, ..nodes }, true),
        (ClusterEvents { pods_come: true, ..nodes }, true),
    ] {
        let (mut pending, now) = (Pending::default(), Instant::now());
        let pod = pod("a", &[]);
        pending.observe(&created(&pod.metadata, &pod));
        pending.take(1);
        pending.refused(&ObjectKey::of(&pod.metadata), retry_on, now);
        let pod = labelled(pod, &[("app", "b")]);
        pending.observe(&created(&pod.metadata, &pod));
        assert_eq!(pending.has_active(now), tried, "{retry_on:?}");
        pending.wake(nodes, now + Duration::from_secs(2));
        assert!(pending.has_active(now + Duration::from_secs(2)));
        let candidates = pending.take(1);
        assert_eq!(candidates[0].requirements.labels["app"], "b", "it is decided as it is now");
    }
}

#[test]
fn a_pass_has_as_many_pods_as_it_can_decide_in_time() {
    let after = |planned, pods, micros| next_pass(planned, pods, Duration::from_micros(micros));
    assert_eq!(after(256, 256, 1_000), 512, "it grows step by step");
    assert_eq!(after(4_096, 4_096, 8_000), 4_096);
    assert_eq!(after(4_096, 4_096, 40_000), 1_024, "and shrinks at once");
    assert_eq!(after(256, 3, 1), 256, "a few pods say little");
    assert_eq!(after(256, 256, 10_000_000), 64);
}
