//! What is told of containers that do not come up, and of pods on their way out.

use super::*;

fn with_failing_hook() -> Value {
    let lifecycle = json!({"lifecycle": {"postStart": {"exec": {"command": ["true"]}}}});
    json!({"restartPolicy": "OnFailure", "containers": [container("registry.local/hello:v1", lifecycle)]})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_start_counts_as_a_crash() {
    let fixture = Fixture::new().await;
    fixture.api.create_pod("p", with_failing_hook());
    backs_off(&fixture, 137).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_pod_that_a_finalizer_holds_has_failed_if_it_never_came_up() {
    let fixture = Fixture::new().await;
    let without_image = json!({"containers": [container("registry.local/none:v1", json!({}))]});
    for (name, spec, reason) in
        [("image", without_image, "ImagePullBackOff"), ("hook", with_failing_hook(), "CrashLoopBackOff")]
    {
        fixture.api.create_pod(name, spec);
        fixture.api.hold_pod(name);
        fixture.api.pod(name, waits_for(reason)).await;
        fixture.api.delete_pod(name, 30);
        fixture.api.pod(name, |pod| pod["status"]["phase"] == "Failed").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_is_probed_while_a_container_stops() {
    let fixture = Fixture::new().await;
    let get = |path: &str| json!({"path": path, "port": 80});
    let more = json!({
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
        "readinessProbe": {"httpGet": get("/read?/v/up"), "periodSeconds": 1, "timeoutSeconds": 60},
        "lifecycle": {"postStart": {"httpGet": get("/write?/v/up")}, "preStop": {"sleep": {"seconds": 3600}}},
    });
    let containers = [container("registry.local/unruly:v1", more)];
    fixture
        .api
        .create_pod("p", json!({"containers": containers, "volumes": [{"name": "v", "emptyDir": {}}]}));
    let pod = fixture.api.pod("p", is_ready).await;
    fixture.api.delete_pod("p", 3600);
    fixture.api.event("Killing").await;
    assert_eq!(fixture.get(&pod, 80, "/remove?/v/up").await.unwrap(), "done\n");
    let pod = fixture.api.pod("p", |pod| !is_ready(pod)).await;
    assert!(state(&pod)["running"].is_object(), "{pod}");
    fixture.api.delete_pod("p", 1);
    fixture.api.pod("p", Value::is_null).await;
}
