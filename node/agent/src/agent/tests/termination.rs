//! Tests of the status of containers that fail to start, and of terminating pods.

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

/// Creates a pod whose main container takes an hour to stop, and whose sidecar writes a file in its `preStop`.
async fn slow_with_sidecar(fixture: &Fixture) -> Value {
    let sidecar = json!({
        "name": "s",
        "restartPolicy": "Always",
        "volumeMounts": [{"name": "v", "mountPath": "/v"}],
        "lifecycle": {"preStop": {"httpGet": {"path": "/write?/v/told", "port": 80}}},
    });
    let main =
        json!({"ports": [{"containerPort": 81}], "lifecycle": {"preStop": {"sleep": {"seconds": 3600}}}});
    let spec = json!({
        "initContainers": [container("registry.local/unruly:v1", sidecar)],
        "containers": [container("registry.local/hello:v1", main)],
        "volumes": [{"name": "v", "emptyDir": {}}],
    });
    fixture.api.create_pod("p", spec);
    fixture.api.pod("p", is_ready).await
}

async fn sidecar_answers_after_its_hook(fixture: &Fixture, pod: &Value) {
    let read = || async { fixture.get(pod, 80, "/read?/v/told").await.expect("the sidecar answers") };
    let hook_ran = async { while read().await != "written\n" {} };
    tokio::time::timeout(DEADLINE, hook_ran).await.expect("its hook runs");
    assert_eq!(read().await, "written\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hook_of_a_sidecar_runs_while_the_main_container_stops() {
    let fixture = Fixture::new().await;
    let pod = slow_with_sidecar(&fixture).await;
    fixture.api.delete_pod("p", 3600);
    sidecar_answers_after_its_hook(&fixture, &pod).await;
    fixture.api.delete_pod("p", 1);
    fixture.api.pod("p", Value::is_null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_waits_for_its_turn_when_the_node_stops_its_containers() {
    let fixture =
        Fixture::with_leave(ShutdownMode::StopContainers { period: Duration::from_secs(3600) }).await;
    let pod = slow_with_sidecar(&fixture).await;
    fixture.stop.cancel();
    sidecar_answers_after_its_hook(&fixture, &pod).await;
    fixture.agent.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_is_being_deleted_has_no_longer_than_the_node() {
    let (period, critical) = (Duration::from_secs(3601), Duration::from_secs(3600));
    let fixture = Fixture::with_leave(ShutdownMode::EndPods { period, critical }).await;
    let hook = json!({"lifecycle": {"preStop": {"sleep": {"seconds": 3600}}}});
    let containers = [container("registry.local/hello:v1", hook)];
    // The critical pod keeps the agent running until the other pod's status is written.
    for (name, priority) in [("p", 0), ("critical", 2_000_001_000)] {
        let spec =
            json!({"containers": containers, "priority": priority, "terminationGracePeriodSeconds": 3600});
        fixture.api.create_pod(name, spec);
        fixture.api.pod(name, is_ready).await;
    }
    fixture.api.delete_pod("p", 3600);
    fixture.api.event("Killing").await;
    fixture.stop.cancel();
    fixture.api.pod("p", Value::is_null).await;
    fixture.agent.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_run_pod_fails_if_the_agent_exits_before_reporting_its_start() {
    let mut fixture = Fixture::new().await;
    let mut spec = tool(&["args"]);
    spec["containers"][0]["lifecycle"] = json!({"postStart": {"sleep": {"seconds": 3600}}});
    fixture.api.create_pod("p", spec);
    fixture.api.event("Created").await;
    fixture.restart().await;
    let pod = fixture.api.pod("p", |pod| pod["status"]["phase"] == "Failed").await;
    assert_eq!(state(&pod)["terminated"]["reason"], "ContainerStatusUnknown");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_takes_the_place_of_a_trap_if_the_pod_wants_that() {
    let fixture = Fixture::new().await;
    let mut spec = tool(&["trap"]);
    spec["containers"][0]["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
    fixture.api.create_pod("p", spec);
    let pod = fixture.api.pod("p", |pod| pod["status"]["phase"] == "Failed").await;
    let (message, log) = (state(&pod)["terminated"]["message"].as_str().unwrap(), fixture.log("p").await);
    assert!(!message.is_empty() && log.ends_with(message), "{message}");
    assert!(log.len() > 2048 || message.contains("as asked"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_is_nothing_to_a_pod_that_has_ended() {
    let fixture = Fixture::new().await;
    let has_failed = |pod: &Value| pod["status"]["phase"] == "Failed";
    fixture.api.create_pod("p", tool(&["exit", "3"]));
    fixture.api.pod("p", has_failed).await;
    fixture.api.set_deadline("p", 0);
    // Changes are processed in order.
    fixture.api.create_pod("later", tool(&["exit", "3"]));
    fixture.api.pod("later", has_failed).await;
    let pod = fixture.api.pod("p", has_failed).await;
    assert!(pod["status"]["reason"].is_null(), "{pod}");
    assert!(fixture.api.events("DeadlineExceeded").is_empty());
}

fn hello() -> Value {
    json!({"containers": [container("registry.local/hello:v1", json!({}))]})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_status_is_written_after_many_tries_though_nothing_else_happens() {
    let fixture = Fixture::new().await;
    fixture.api.fail_writes(5, false);
    fixture.api.create_pod("p", hello());
    fixture.api.pod("p", is_ready).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_is_removed_though_the_answer_to_its_last_status_was_lost() {
    let fixture = Fixture::new().await;
    fixture.api.create_pod("p", hello());
    fixture.api.pod("p", is_ready).await;
    fixture.api.fail_writes(usize::MAX, true);
    fixture.api.delete_pod("p", 30);
    fixture.api.pod("p", Value::is_null).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_pod_gives_its_volumes_back_though_the_api_stores_nothing() {
    let fixture = Fixture::new().await;
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let containers = [container("registry.local/hello:v1", mounts)];
    let spec = json!({"containers": containers, "volumes": [{"name": "v", "emptyDir": {}}]});
    fixture.api.create_pod("p", spec);
    fixture.api.pod("p", is_ready).await;
    let volume = fixture.directory.path().join("volumes/uid-p/v");
    assert!(volume.exists());
    fixture.api.fail_writes(usize::MAX, false);
    let freed = fixture.ask.evict("uid-p".to_owned(), "nodefs.available", String::new()).await;
    tokio::time::timeout(DEADLINE, freed.cancelled()).await.expect("it is said to be freed");
    assert!(!volume.exists());
    fixture.api.fail_writes(0, false);
    fixture.api.pod("p", |pod| pod["status"]["reason"] == "Evicted").await;
}
