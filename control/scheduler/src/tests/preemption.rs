//! Tests of preemption.

use expect_test::expect;
use isopod_reconcile::cache::{Change, ObjectKey};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{bound, cache, created, decide, deleted, labelled, node, one, pod, selector, string_map, with};
use crate::cache::SchedulerCache;

pub(super) fn ranked(pod: Pod, priority: i32) -> Pod {
    with(pod, |spec| spec.priority = Some(priority))
}

/// A pod that takes one of four cpus of a node.
fn quarter(name: &str, priority: i32) -> Pod {
    ranked(pod(name, &[("cpu", "1")]), priority)
}

fn four(name: &str) -> Node {
    node(name, "4", "4Gi", "110")
}

fn started(mut pod: Pod, second: i64) -> Pod {
    let second = jiff::Timestamp::from_second(second).unwrap();
    pod.status.get_or_insert_default().start_time = Some(Time(second));
    pod
}

/// On `n1` four pods of priorities 1 to 4.
fn full() -> SchedulerCache {
    let there = [1, 2, 3, 4].map(|priority| bound(quarter(&format!("p{priority}"), priority), "n1"));
    cache(&[four("n1")], &there)
}

#[test]
fn the_least_important_pods_leave_and_no_more_than_needed() {
    let half = |priority| ranked(pod("new", &[("cpu", "2")]), priority);
    expect![[r#"0/1 nodes are available: 1 Insufficient cpu. n1 without ["p2", "p1"]"#]]
        .assert_eq(&one(&mut full(), half(10)));
    expect![[r#"0/1 nodes are available: 1 Insufficient cpu. n1 without ["p1"]"#]]
        .assert_eq(&one(&mut full(), quarter("new", 2)));
    expect!["0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod."].assert_eq(&one(&mut full(), quarter("new", 1)));
    expect!["0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 Insufficient cpu."].assert_eq(&one(&mut full(), half(2)));
    let patient = with(half(10), |spec| spec.preemption_policy = Some("Never".into()));
    expect![
        "0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to preemptionPolicy=Never."
    ]
    .assert_eq(&one(&mut full(), patient));
    let huge = ranked(pod("new", &[("cpu", "5")]), 10);
    expect!["0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling."].assert_eq(&one(&mut full(), huge));
}

#[test]
fn the_node_that_loses_least_is_taken() {
    let whole = |name: &str, priority, node: &str| bound(ranked(pod(name, &[("cpu", "4")]), priority), node);
    let half = |name: &str, priority, node: &str| bound(ranked(pod(name, &[("cpu", "2")]), priority), node);
    let nodes = ["n1", "n2", "n3"].map(four);
    let new = || ranked(pod("new", &[("cpu", "4")]), 10);
    for (what, there, expected) in [
        (
            "the lowest of the highest priorities",
            vec![whole("a", 5, "n1"), whole("b", 3, "n2"), whole("c", 4, "n3")],
            "n2",
        ),
        (
            "the least sum",
            vec![
                half("a", 5, "n1"),
                half("b", 5, "n1"),
                half("c", 5, "n2"),
                half("d", 1, "n2"),
                half("e", 5, "n3"),
                half("f", 2, "n3"),
            ],
            "n2",
        ),
        (
            "fewer pods",
            vec![
                half("a", 5, "n1"),
                half("b", 5, "n1"),
                whole("c", 5, "n2"),
                half("e", 5, "n3"),
                half("f", 5, "n3"),
            ],
            "n2",
        ),
        (
            "who started last",
            vec![
                started(whole("a", 5, "n1"), 10),
                started(whole("b", 5, "n2"), 30),
                started(whole("c", 5, "n3"), 20),
            ],
            "n2",
        ),
    ] {
        let chosen = one(&mut cache(&nodes, &there), new());
        assert!(chosen.contains(&format!(" {expected} without ")), "{what}: {chosen}");
    }
}

fn budget(app: &str, allowed: i32) -> Change {
    let budget = PodDisruptionBudget {
        metadata: pod(app, &[]).metadata,
        spec: Some(PodDisruptionBudgetSpec {
            selector: Some(selector(&[("app", app)])),
            ..PodDisruptionBudgetSpec::default()
        }),
        status: Some(PodDisruptionBudgetStatus {
            disruptions_allowed: Some(allowed),
            ..PodDisruptionBudgetStatus::default()
        }),
    };
    Change::PodDisruptionBudget(created(&budget.metadata, &budget))
}

#[test]
fn budgets_are_kept_where_that_is_possible() {
    let guarded = |name: &str, node: &str| labelled(bound(quarter(name, 1), node), &[("app", "db")]);
    let plain = |name: &str, node: &str| bound(quarter(name, 5), node);
    let mut one_node =
        cache(&[four("n1")], &[guarded("g1", "n1"), guarded("g2", "n1"), plain("a", "n1"), plain("b", "n1")]);
    one_node.observe_other(&budget("db", 1));
    expect![[r#"0/1 nodes are available: 1 Insufficient cpu. n1 without ["g1"]"#]]
        .assert_eq(&one(&mut one_node, quarter("new", 10)));
    let mut none_left =
        cache(&[four("n1")], &[guarded("g1", "n1"), guarded("g2", "n1"), plain("a", "n1"), plain("b", "n1")]);
    none_left.observe_other(&budget("db", 0));
    expect![[r#"0/1 nodes are available: 1 Insufficient cpu. n1 without ["b"]"#]]
        .assert_eq(&one(&mut none_left, quarter("new", 10)));
    let whole = ranked(pod("new", &[("cpu", "4")]), 10);
    let mut two = cache(&[four("n1"), four("n2")], &[guarded("g1", "n1"), plain("a", "n2")]);
    two.observe_other(&budget("db", 0));
    expect![[r#"0/2 nodes are available: 2 Insufficient cpu. n2 without ["a"]"#]]
        .assert_eq(&one(&mut two, whole.clone()));
    let mut must = cache(&[four("n1")], &[guarded("g1", "n1")]);
    must.observe_other(&budget("db", 0));
    expect![[r#"0/1 nodes are available: 1 Insufficient cpu. n1 without ["g1"]"#]]
        .assert_eq(&one(&mut must, whole));
}

#[test]
fn room_is_kept_for_the_pod_until_it_can_come() {
    let victim = bound(ranked(pod("old", &[("cpu", "4")]), 0), "n1");
    let mut cache = cache(&[four("n1")], std::slice::from_ref(&victim));
    let new = || ranked(pod("new", &[("cpu", "4")]), 10);
    assert!(one(&mut cache, new()).contains("n1 without"));
    expect!["0/1 nodes are available: 1 Insufficient cpu. preemption: not eligible due to a terminating pod on the nominated node."].assert_eq(&one(&mut cache, new()));
    cache.observe_pod(&deleted(&victim.metadata, &victim));
    // A lower-priority pod finds no room and no victims.
    assert!(one(&mut cache, quarter("small", 5)).starts_with("0/1 nodes are available: 1 Insufficient cpu."));
    assert_eq!(one(&mut cache, new()), "n1");
}

#[test]
fn room_is_kept_where_the_status_of_a_pod_says_and_no_longer() {
    let whole = |name: &str, priority| ranked(pod(name, &[("cpu", "4")]), priority);
    let mut cache = cache(&[four("n1"), four("n2")], &[]);
    for (nominated, free) in [(Some("n1"), vec!["n2"]), (Some("n2"), vec!["n1"]), (None, vec!["n1", "n2"])] {
        let mut new = whole("new", 10);
        new.status.get_or_insert_default().nominated_node_name = nominated.map(str::to_owned);
        cache.observe_pod(&created(&new.metadata, &new));
        let mut chosen = decide(&mut cache, vec![whole("a", 5), whole("b", 5)]);
        chosen.retain(|chosen| chosen.starts_with('n'));
        assert_eq!(chosen, free, "{nominated:?}");
        for name in ["a", "b"] {
            cache.unassume(&ObjectKey::new("ns", name));
        }
    }
}

#[test]
fn who_matters_more_takes_room_that_is_kept_for_others() {
    let victim = bound(ranked(pod("old", &[("cpu", "4")]), 0), "n1");
    let mut cache = cache(&[four("n1")], std::slice::from_ref(&victim));
    assert!(one(&mut cache, ranked(pod("new", &[("cpu", "4")]), 10)).contains("n1 without"));
    cache.observe_pod(&deleted(&victim.metadata, &victim));
    assert_eq!(one(&mut cache, quarter("more", 20)), "n1");
}

#[test]
fn a_victim_that_stays_after_all_counts_again() {
    let victim = bound(ranked(pod("old", &[("cpu", "4")]), 0), "n1");
    let mut cache = cache(&[four("n1")], std::slice::from_ref(&victim));
    let new = ranked(pod("new", &[("cpu", "4")]), 10);
    assert!(one(&mut cache, new.clone()).contains(r#"without ["old"]"#));
    cache.spare(&ObjectKey::of(&victim.metadata));
    cache.unassume(&ObjectKey::of(&new.metadata));
    assert!(one(&mut cache, new).contains(r#"without ["old"]"#));
}

#[test]
fn who_leaves_for_a_pod_that_cannot_stand_it_does_not_come_back() {
    let low = |name: &str| labelled(quarter(name, 1), &[("app", "low")]);
    let mut n1 = four("n1");
    n1.metadata.labels = Some(string_map(&[("host", "n1")]));
    let mut cache = cache(&[n1], &[bound(low("first"), "n1")]);
    let term = serde_json::json!({"labelSelector": {"matchLabels": {"app": "low"}}, "topologyKey": "host"});
    let apart =
        serde_json::json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let high = with(quarter("high", 10), |spec| spec.affinity = serde_json::from_value(apart).ok());
    assert!(one(&mut cache, high).ends_with(r#"n1 without ["first"]"#));
    let second = one(&mut cache, low("second"));
    assert!(second.contains("didn't satisfy existing pods anti-affinity rules"), "{second}");
    assert_eq!(one(&mut cache, quarter("other", 1)), "n1");
}

#[test]
fn the_largest_requests_do_not_add_up_to_little() {
    let mut cache = cache(&[four("n1")], &[bound(pod("there", &[("memory", "1Gi")]), "n1")]);
    assert!(one(&mut cache, pod("huge", &[("memory", "8Ei")])).contains("Insufficient memory"));
}

#[test]
fn room_stays_kept_when_who_matters_more_does_not_take_it() {
    let whole = |name: &str, priority| ranked(pod(name, &[("cpu", "4")]), priority);
    for (host, expected) in [("none", "Preemption is not helpful"), ("n2", r#"n2 without ["old"]"#)] {
        let mut nominated = whole("new", 10);
        nominated.status.get_or_insert_default().nominated_node_name = Some("n1".into());
        let mut cache = cache(&[four("n1"), four("n2")], &[nominated, bound(whole("old", 5), "n2")]);
        let more = with(whole("more", 20), |spec| {
            spec.node_selector = Some(string_map(&[("kubernetes.io/hostname", host)]));
        });
        let found = decide(&mut cache, vec![more, quarter("small", 0), whole("new", 10)]);
        assert!(found[0].contains(expected), "{found:?}");
        assert!(found[1].contains("2 Insufficient cpu"), "{found:?}");
        assert_eq!(found[2], "n1");
    }
}

#[test]
fn a_pod_that_is_deleted_and_does_not_go_holds_up_nobody() {
    let whole = |name: &str, priority| ranked(pod(name, &[("cpu", "4")]), priority);
    let mut stuck = bound(whole("stuck", 5), "n1");
    stuck.metadata.deletion_timestamp = Some(Time(jiff::Timestamp::UNIX_EPOCH));
    let mut cache = cache(&[four("n1")], &[stuck]);
    assert!(one(&mut cache, whole("new", 10)).ends_with("n1 without []"), "it is not deleted again");
    let (n2, least) = (four("n2"), bound(whole("least", 0), "n2"));
    cache.observe_node(&created(&n2.metadata, &n2));
    cache.observe_pod(&created(&least.metadata, &least));
    let found = one(&mut cache, whole("new", 10));
    assert!(found.ends_with(r#"n2 without ["least"]"#), "{found}");
}
