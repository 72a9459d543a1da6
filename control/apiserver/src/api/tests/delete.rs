//! Tests of the delete verbs.

use serde_json::json;

use super::harness::Member;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn an_unheld_object_goes_at_once() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    let gone = member
        .delete(
            &format!("{MAPS}/a"),
            Some(json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background"})),
        )
        .await;
    assert_eq!(gone.code, 200);
    assert_eq!(gone.json()["status"], "Success");
    assert_eq!(
        gone.json()["details"],
        json!({"name": "a", "kind": "configmaps", "uid": made["metadata"]["uid"]})
    );
    assert_eq!(
        member.delete(&format!("{MAPS}/a"), None).await.status(),
        "404 NotFound: configmaps \"a\" not found"
    );
}

#[tokio::test]
async fn finalizers_hold_an_object_until_the_last_is_gone() {
    let member = Member::start().await;
    let body = json!({"metadata": {"name": "a", "finalizers": ["example.com/hold"]}});
    member.created(MAPS, &body).await;
    let path = format!("{MAPS}/a");
    let marked = member.delete(&path, None).await.json();
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 0);
    assert_eq!(member.delete(&path, None).await.json(), marked, "a second request adds nothing");
    let mut freed = marked.clone();
    freed["metadata"]["finalizers"] = json!(null);
    assert_eq!(member.put(&path, &freed).await.code, 200);
    assert_eq!(member.get(&path).await.code, 404);
}

#[tokio::test]
async fn policies_become_finalizers() {
    let member = Member::start().await;
    for (policy, finalizers) in [("Foreground", json!(["foregroundDeletion"])), ("Orphan", json!(["orphan"]))]
    {
        let name = policy.to_lowercase();
        member.config_map(&name, json!({})).await;
        let marked = member.delete(&format!("{MAPS}/{name}?propagationPolicy={policy}"), None).await.json();
        assert_eq!(marked["metadata"]["finalizers"], finalizers);
        assert!(marked["metadata"]["deletionTimestamp"].is_string());
    }
}

#[tokio::test]
async fn preconditions_and_dry_runs_leave_the_object_alone() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    let path = format!("{MAPS}/a");
    let refused = member.delete(&path, Some(json!({"preconditions": {"uid": "other"}}))).await;
    let uid = made["metadata"]["uid"].as_str().expect("a uid");
    assert_eq!(
        refused.status(),
        format!(
            "409 Conflict: Operation cannot be fulfilled on configmaps \"a\": Precondition failed: UID in precondition: other, UID in object meta: {uid}"
        )
    );
    assert_eq!(
        member.delete(&path, Some(json!({"preconditions": {"resourceVersion": "1"}}))).await.code,
        409
    );
    assert_eq!(member.delete(&path, Some(json!({"dryRun": ["All"]}))).await.code, 200);
    assert_eq!(member.delete(&format!("{path}?dryRun=All"), None).await.code, 200);
    assert_eq!(member.get(&path).await.json(), made);
}

#[tokio::test]
async fn preconditions_in_the_query_hold_for_one_object_and_not_for_a_collection() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    for query in ["uid=other", "resourceVersion=1"] {
        assert_eq!(member.delete(&format!("{MAPS}/a?{query}"), None).await.code, 409, "{query}");
    }
    let [uid, version] = ["uid", "resourceVersion"].map(|field| made["metadata"][field].as_str().unwrap());
    let met = format!("{MAPS}/a?uid={uid}&resourceVersion={version}");
    assert_eq!(member.delete(&met, None).await.code, 200);
    member.config_map("b", json!({})).await;
    assert_eq!(member.delete(&format!("{MAPS}?resourceVersion={version}"), None).await.code, 200);
    assert_eq!(member.get(MAPS).await.json()["items"], json!([]));
}

#[tokio::test]
async fn a_collection_goes_as_a_whole() {
    let member = Member::start().await;
    for index in 0..150 {
        member.config_map(&format!("m{index}"), json!({})).await;
    }
    let gone = member.delete(MAPS, None).await;
    assert_eq!(gone.json()["kind"], "ConfigMapList");
    assert_eq!(gone.json()["items"].as_array().map(Vec::len), Some(150));
    assert_eq!(member.get(MAPS).await.json()["items"], json!([]));
}

#[tokio::test]
async fn a_collection_goes_page_by_page_if_that_is_asked() {
    let member = Member::start().await;
    for name in ["a", "b", "c", "d"] {
        member.config_map(name, json!({})).await;
    }
    // Objects on the previous page are not deleted.
    let listed = member.get(&format!("{MAPS}?limit=1")).await.json();
    let (mut token, mut gone) = (listed["metadata"]["continue"].clone(), Vec::new());
    while let Some(after) = token.as_str() {
        let page = member.delete(&format!("{MAPS}?limit=2&continue={after}"), None).await.json();
        gone.push(page["items"].as_array().map(Vec::len));
        token = page["metadata"]["continue"].clone();
    }
    assert_eq!(gone, [Some(2), Some(1)]);
    let left = member.get(MAPS).await.json();
    assert_eq!((&left["items"][0]["metadata"]["name"], &left["items"][1]), (&json!("a"), &json!(null)));
}

#[tokio::test]
async fn the_clusters_own_namespaces_stay() {
    let member = Member::start().await;
    assert_eq!(
        member.delete("/api/v1/namespaces/default", None).await.status(),
        "403 Forbidden: namespaces \"default\" is forbidden: this namespace may not be deleted"
    );
}

#[tokio::test]
async fn a_namespace_goes_when_its_content_is_said_to_be_gone() {
    let member = Member::start().await;
    member.created("/api/v1/namespaces", &json!({"metadata": {"name": "n"}})).await;
    let path = "/api/v1/namespaces/n";
    let mut marked = member.delete(path, None).await.json();
    assert_eq!(marked["spec"]["finalizers"], json!(["kubernetes"]));
    marked["spec"]["finalizers"] = json!([]);
    let finalized = member.put(&format!("{path}/finalize"), &marked).await;
    assert_eq!(finalized.code, 200, "{}", finalized.text());
    assert_eq!(member.get(path).await.code, 404);
}

#[tokio::test]
async fn what_lives_on_is_accepted_for_those_who_say_not_to_orphan_in_the_old_way() {
    let member = Member::start().await;
    member.created(MAPS, &json!({"metadata": {"name": "held", "finalizers": ["example.com/hold"]}})).await;
    member.config_map("free", json!({})).await;
    member
        .created("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "free"}}))
        .await;
    for (path, options, code) in [
        ("configmaps/held", Some(json!({"orphanDependents": false})), 202),
        ("configmaps/held?orphanDependents=false", None, 202),
        ("configmaps/held?propagationPolicy=Background", None, 200),
        ("configmaps/held?orphanDependents=true", None, 200),
        ("configmaps/free?orphanDependents=false", None, 200),
        ("serviceaccounts/free?orphanDependents=false", None, 200),
    ] {
        let answer = member.delete(&format!("/api/v1/namespaces/default/{path}"), options).await;
        assert_eq!(answer.code, code, "{path}: {}", answer.text());
    }
}

#[tokio::test]
async fn no_request_deletes_in_all_namespaces() {
    let member = Member::start().await;
    member.config_map("a", json!({})).await;
    assert_eq!(member.delete("/api/v1/configmaps", None).await.code, 405);
    assert_eq!(member.get(&format!("{MAPS}/a")).await.code, 200);
    assert_eq!(member.delete("/api/v1/persistentvolumes", None).await.code, 200, "these have no namespace");
}

#[tokio::test]
async fn the_systems_priority_classes_stay() {
    let member = Member::start().await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    for (name, value) in isopod_spec::scheduling::priority_class::SYSTEM {
        // Fails if the member has already created it.
        member.post(classes, &json!({"metadata": {"name": name}, "value": value})).await;
        assert_eq!(member.delete(&format!("{classes}/{name}"), None).await.code, 403, "{name}");
    }
}
