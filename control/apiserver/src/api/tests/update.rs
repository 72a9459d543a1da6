//! Tests of the update verb.

use isopod_spec::registry;
use isopod_spec::resource::Kind;
use serde_json::json;

use super::harness::{Member, revision};

const MAP: &str = "/api/v1/namespaces/default/configmaps/a";

/// The path of an object of a built-in kind, in `default` if it is namespaced.
fn path(kind: &Kind, name: &str) -> String {
    let root = if kind.group.is_empty() { "/api" } else { "/apis" };
    let namespace = if kind.namespaced() { "/namespaces/default" } else { "" };
    format!("{root}/{}{namespace}/{}/{name}", kind.api_version(), kind.plural)
}

#[tokio::test]
async fn a_stale_version_is_a_conflict_and_no_version_overwrites() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    let mut first = made.clone();
    first["data"] = json!({"k": "2"});
    let updated = member.put(MAP, &first).await;
    assert_eq!(updated.code, 200);
    assert!(revision(&updated.json()) > revision(&made));
    assert_eq!(updated.json()["metadata"]["uid"], made["metadata"]["uid"]);
    let stale = member.put(MAP, &first).await;
    assert_eq!(
        stale.status(),
        "409 Conflict: Operation cannot be fulfilled on configmaps \"a\": the object has been modified; please apply your changes to the latest version and try again"
    );
    let free = member.put(MAP, &json!({"metadata": {"name": "a"}, "data": {"k": "3"}})).await;
    assert_eq!(free.code, 200);
    assert_eq!(free.json()["metadata"]["creationTimestamp"], made["metadata"]["creationTimestamp"]);
}

#[tokio::test]
async fn a_write_that_changes_nothing_moves_nothing() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    let before = member.objects.store().snapshot().revision();
    let same = member.put(MAP, &made).await;
    assert_eq!(same.code, 200);
    assert_eq!(same.json(), made);
    assert_eq!(member.objects.store().snapshot().revision(), before);
}

#[tokio::test]
async fn names_must_agree_and_missing_objects_stay_missing() {
    let member = Member::start().await;
    member.config_map("a", json!({})).await;
    let other = member.put(MAP, &json!({"metadata": {"name": "b"}})).await;
    assert_eq!(
        other.status(),
        "400 BadRequest: the name of the object (b) does not match the name on the URL (a)"
    );
    let uid = member.put(MAP, &json!({"metadata": {"name": "a", "uid": "x"}})).await;
    assert_eq!(uid.code, 409);
    let none = "/api/v1/namespaces/default/configmaps/none";
    let missing = member.put(none, &json!({"metadata": {"name": "none"}})).await;
    assert_eq!(missing.status(), "404 NotFound: configmaps \"none\" not found");
    let dry = member
        .put(&format!("{MAP}?dryRun=All"), &json!({"metadata": {"name": "a"}, "data": {"x": "y"}}))
        .await;
    assert_eq!(dry.json()["data"], json!({"x": "y"}));
    assert_eq!(member.get(MAP).await.json()["data"], json!({"k": "a"}));
}

#[tokio::test]
async fn some_kinds_are_created_by_an_update() {
    let member = Member::start().await;
    let path = "/apis/coordination.k8s.io/v1/namespaces/default/leases/l";
    let lease = json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": "me"}});
    let made = member.put(path, &lease).await;
    assert_eq!(made.code, 201, "{}", made.text());
    let blind = member.put(path, &lease).await;
    assert_eq!(
        blind.status(),
        "422 Invalid: Lease.coordination.k8s.io \"l\" is invalid: metadata.resourceVersion: Invalid value: 0: must be specified for an update"
    );
    let mut renewed = made.json();
    renewed["spec"]["leaseDurationSeconds"] = json!(15);
    assert_eq!(member.put(path, &renewed).await.code, 200);
    let other = json!({"metadata": {"name": "other"}});
    let path = "/apis/coordination.k8s.io/v1/namespaces/default/leases/none";
    assert_eq!(member.put(path, &other).await.code, 400);
}

#[tokio::test]
async fn an_update_creates_what_is_missing_of_the_kinds_that_declare_it() {
    let member = Member::start().await;
    for kind in registry::builtin().iter().filter(|kind| kind.verbs.contains(&"update")) {
        let mut object = match kind.kind.as_str() {
            "ClusterRoleBinding" | "RoleBinding" => json!({"roleRef": {"kind": "ClusterRole", "name": "r"}}),
            "RuntimeClass" => json!({"handler": "h"}),
            "Service" => json!({"spec": {"ports": [{"port": 80}]}}),
            _ => json!({}),
        };
        // Events of both groups are the same objects.
        let name = format!("a{}", kind.group);
        object["metadata"] = json!({"name": name});
        let answer = member.put(&path(kind, &name), &object).await;
        let expected = if kind.create_on_update { 201 } else { 404 };
        assert_eq!(answer.code, expected, "{} {}: {}", kind.api_version(), kind.kind, answer.text());
    }
}

#[tokio::test]
async fn an_update_that_names_no_version_is_refused_by_the_kinds_that_declare_it() {
    let member = Member::start().await;
    // The resource version is checked before other required fields.
    let object = json!({"metadata": {"name": "a"}});
    for kind in registry::builtin().iter().filter(|kind| !kind.unconditional_update) {
        member.plant(kind.key("default", "a"), &object).await;
        let refused = member.put(&path(kind, "a"), &object).await.status();
        let why = "metadata.resourceVersion: Invalid value: 0: must be specified for an update";
        assert!(refused.starts_with("422 Invalid: ") && refused.ends_with(why), "{}: {refused}", kind.kind);
    }
}

#[tokio::test]
async fn an_unstarted_job_may_change_its_placement_but_not_its_work() {
    let (member, jobs) = (Member::start().await, "/apis/batch/v1/namespaces/default/jobs");
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "a"}]});
    let job = json!({"metadata": {"name": "a"}, "spec": {"suspend": true, "template": {"spec": pod}}});
    let job = member.created(jobs, &job).await;
    for (field, value, code) in [
        ("containers", json!([{"name": "c", "image": "a", "args": ["x"]}]), 422),
        ("nodeSelector", json!({"zone": "a"}), 200),
    ] {
        let mut changed = job.clone();
        changed["spec"]["template"]["spec"][field] = value;
        let answer = member.put(&format!("{jobs}/a"), &changed).await;
        assert_eq!(answer.code, code, "{}", answer.text());
    }
}

#[tokio::test]
async fn an_annotation_that_comes_with_the_status_of_a_deployment_begins_no_generation() {
    let (member, deployments) = (Member::start().await, "/apis/apps/v1/namespaces/default/deployments");
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "a"}]}});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let mut deployment = member.created(deployments, &json!({"metadata": {"name": "a"}, "spec": spec})).await;
    for (part, revision, generation) in [("/status", "1", 1), ("", "2", 2)] {
        let annotations = json!({"deployment.kubernetes.io/revision": revision});
        deployment["metadata"]["annotations"] = annotations.clone();
        deployment = member.put(&format!("{deployments}/a{part}"), &deployment).await.json();
        assert_eq!(deployment["metadata"]["annotations"], annotations);
        assert_eq!(deployment["metadata"]["generation"], generation);
    }
}
