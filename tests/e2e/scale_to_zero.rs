//! Deployments that scale to zero, and autoscaling on requests.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::{Cluster, Options, eventually, run};
use serde_json::{Value, json};

const AFTER: &str = "isopod.dev/scale-to-zero-after";

/// A Deployment of two pods and a NodePort Service at port 8080.
fn application(name: &str, annotations: &Value, mut container: Value) -> String {
    container["name"] = json!("main");
    let labels = json!({"app": name});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "annotations": annotations},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"type": "NodePort", "selector": labels, "ports": [{"port": 8080}]}});
    json!({"apiVersion": "v1", "kind": "List", "items": [deployment, service]}).to_string()
}

fn greeter(backend: Option<&str>) -> Value {
    let env: Vec<_> = backend.iter().map(|value| json!({"name": "BACKEND", "value": value})).collect();
    json!({"image": "registry.local/greeter:v1", "ports": [{"containerPort": 8080}], "env": env})
}

fn push_greeter(cluster: &Cluster) {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/greeter/greeter.wasm");
    cluster.isopod(&["push", file, "registry.local/greeter:v1"]).ok();
}

fn autoscaler(name: &str, metric: &str, average: &str) -> String {
    let target = json!({"type": "AverageValue", "averageValue": average});
    let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}, "minReplicas": 2,
        "maxReplicas": 3, "metrics": [{"type": "Pods", "pods": {"metric": {"name": metric}, "target": target}}]});
    json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

#[track_caller]
fn await_zero(cluster: &Cluster, name: &str) {
    cluster.await_field(&format!("deployment/{name}"), "{.spec.replicas}", "0");
    eventually("its pods are gone", || {
        let pods = cluster.kubectl(&["get", "pods", "-l", &format!("app={name}"), "-o", "name"]).ok();
        if pods.is_empty() { Ok(()) } else { Err(pods) }
    });
}

/// One request, which must succeed.
#[track_caller]
fn curl(url: &str) -> String {
    run(Command::new("curl").args(["-sS", "--fail-with-body", "-m", "60", url]), "").ok()
}

/// Sets the flag when dropped, also during a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn an_idle_deployment_has_no_pods_and_any_request_wakes_it() {
    let cluster = Cluster::with(Options { args: vec!["--nodes".into(), "2".into()], ..Options::default() });
    push_greeter(&cluster);
    let idle = json!({AFTER: "1s"});
    let back = application("back", &idle, greeter(None));
    cluster.kubectl_with(&["apply", "--server-side", "-f", "-"], &back).ok();
    let front = application("front", &idle, greeter(Some("back:8080")));
    cluster.apply(&front);
    cluster.apply(&autoscaler("front", "requests_per_second", "1000"));
    let hasty = json!({AFTER: "1s", "isopod.dev/wake-timeout": "3s"});
    cluster.apply(&application("broken", &hasty, json!({"image": "registry.local/missing:v1"})));
    cluster.apply(&application("lonely", &idle, greeter(None)));
    cluster.kubectl(&["delete", "service", "lonely"]).ok();
    let invalid =
        cluster.kubectl(&["annotate", "--overwrite", "deployment/front", &format!("{AFTER}=soon")]).err();
    assert!(invalid.contains("must be a duration"), "{invalid}");

    await_zero(&cluster, "front");
    await_zero(&cluster, "back");
    cluster.apply(&front);
    cluster.kubectl_with(&["apply", "--server-side", "-f", "-"], &back).ok();
    for name in ["deployment/front", "deployment/back"] {
        assert_eq!(cluster.field(name, "{.spec.replicas}"), "0", "applying {name} again does not wake it");
        cluster.kubectl(&["rollout", "status", name, "--timeout=30s"]).ok();
    }
    let (status, body) = cluster.curl("front", "default", "/a");
    assert_eq!((status, body.as_str()), (200, "somebody says: good day from somebody for /a\n"));
    cluster.await_event("back", "ScaledFromZero: Scaled from 0 to 2");
    for path in ["{.spec.clusterIP}:8080", "127.0.0.1:{.spec.ports[0].nodePort}"] {
        let address = cluster.field("service/back", path);
        await_zero(&cluster, "back");
        assert!(curl(&address).starts_with("good day"));
    }

    await_zero(&cluster, "broken");
    let (status, body) = cluster.curl("broken", "default", "/");
    assert_eq!(status, 503, "{body}");
    assert!(body.contains("no pod became ready within 3s"), "{body}");
    cluster.await_event(
        "broken",
        "WakeFailed: Requests to Service broken timed out waiting for a pod: pod broken-",
    );
    cluster.await_event("lonely", "FailedScaleToZero: Not scaling to zero: no Service");
    assert_eq!(cluster.field("deployment/lonely", "{.spec.replicas}"), "2");

    await_zero(&cluster, "back");
    cluster.kubectl(&["annotate", "deployment/back", &format!("{AFTER}-")]).ok();
    assert_eq!(cluster.field("deployment/back", "{.spec.replicas}"), "2");
}

#[test]
fn an_autoscaler_follows_requests_per_second_and_in_flight() {
    let cluster = Cluster::start();
    push_greeter(&cluster);
    cluster.apply(&application("back", &json!({}), greeter(None)));
    cluster.apply(&application("front", &json!({}), greeter(Some("back:8080"))));
    cluster.await_response("front", "/");
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        let url = cluster.field("service/front", "{.spec.clusterIP}:8080/[1-50]");
        let is_done = &is_done;
        scope.spawn(move || {
            while !is_done.load(Ordering::Relaxed) {
                curl(&url);
            }
        });
        cluster.apply(&autoscaler("back", "requests_per_second", "100m"));
        cluster.apply(&autoscaler("front", "requests_in_flight", "1m"));
        cluster.await_event("back", "New size: 3; reason: pods metric requests_per_second above target");
        cluster.await_event("front", "New size: 3; reason: pods metric requests_in_flight above target");
    });
    cluster.await_field("deployment/back", "{.status.readyReplicas}", "3");
    assert!(!cluster.field("hpa/back", "{.status.currentMetrics[0].pods.current.averageValue}").is_empty());
}

#[test]
#[ignore = "needs root"]
fn a_docker_deployment_wakes_for_requests_and_connections() {
    let docker = Dockerd::start();
    let cluster = super::docker::cluster(&docker);
    // It is ready before it listens.
    let script = format!("sleep 1; {}", super::docker::SERVE);
    let container = json!({"image": BUSYBOX, "command": ["sh", "-c", script]});
    let web =
        application("web", &json!({AFTER: "1s"}), container).replace(r#""replicas":2"#, r#""replicas":0"#);
    cluster.apply(&web);
    super::docker::run_script(&cluster, "client", super::docker::SERVE, "", "");
    cluster.await_ready("client");
    let (status, body) = cluster.curl("web", "default", "/name");
    assert!(status == 200 && body.starts_with("web-"), "{status} {body}");
    await_zero(&cluster, "web");
    let body =
        cluster.kubectl(&["exec", "client", "--", "wget", "-q", "-O", "-", "http://web:8080/name"]).ok();
    assert!(body.starts_with("web-"), "{body}");
}

#[test]
#[ignore = "needs root"]
fn no_request_fails_while_it_races_the_scale_down_or_a_leader_change() {
    let mut lan = Lan::new(5);
    (1..=3).for_each(|host| lan.member(host, &[]));
    lan.node(4, &["--ingress", "192.0.2.4:8080"]);
    lan.node(5, &["--ingress", "192.0.2.5:8080"]);
    lan.push("greeter");
    lan.apply(&application("web", &json!({AFTER: "1s"}), greeter(None)));
    let request = |lan: &Lan, host: u8| {
        let address = format!("192.0.2.{host}:8080");
        lan.curl(CLIENT, &["-m", "60", "--data", "body", "-H", "Host: web.default.localhost", &address])
    };
    let await_zero = |lan: &Lan| {
        eventually("it scales to zero", || {
            let replicas =
                succeeded(lan.kubectl(&["get", "deployment/web", "-o", "jsonpath={.spec.replicas}"]))?;
            if replicas == "0" { Ok(()) } else { Err(replicas) }
        });
    };
    for host in [4, 5] {
        eventually("the application answers", || request(&lan, host));
    }
    // The pauses sweep across the moment at which the Deployment is found idle.
    for step in 0..10_u8 {
        std::thread::park_timeout(Duration::from_millis(960 + 20 * u64::from(step)));
        request(&lan, 4 + step % 2).unwrap();
    }

    await_zero(&lan);
    let leader = eventually("three members vote", || {
        let list: Value =
            serde_json::from_str(&succeeded(lan.isopod(&["member", "list", "-o", "json"]))?).unwrap();
        let members = list["members"].as_array().cloned().unwrap_or_default();
        let leader =
            members.iter().find(|member| member["leader"] == true).map(Value::to_string).unwrap_or_default();
        let host = (1..=3_u8).find(|host| leader.contains(&format!("192.0.2.{host}:")));
        host.filter(|_| !list.to_string().to_lowercase().contains("learner")).ok_or_else(|| list.to_string())
    });
    lan.kill(&format!("m{leader}"));
    lan.api = leader % 3 + 1;
    request(&lan, 4).unwrap();
    await_zero(&lan);
    request(&lan, 5).unwrap();
}

#[test]
#[ignore = "needs root"]
fn applications_wake_while_the_leaders_machine_is_frozen_or_another_is_dead() {
    let mut lan = Lan::new(3);
    for host in 1..=3 {
        // With this grace period, every node stays Ready.
        let flags = format!(
            "--with-node --docker=none --name=m{host} --ingress=192.0.2.{host}:8080 --node-monitor-grace-period=1h \
             --node-disconnect-grace-period=1h"
        );
        lan.member(host, &flags.split(' ').collect::<Vec<_>>());
        lan.await_condition(&format!("node/m{host}"), "Ready", "True");
    }
    lan.push("greeter");
    // Every application prefers the machine that fails.
    let wake_beside = |lan: &Lan, name: &str, failed: &str, fail: &dyn Fn()| {
        let mut list: Value =
            serde_json::from_str(&application(name, &json!({AFTER: "1h"}), greeter(None))).unwrap();
        let wish = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [failed]}]});
        let spec = &mut list["items"][0]["spec"];
        spec["replicas"] = json!(0);
        spec["template"]["spec"]["affinity"] = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": wish}]}});
        lan.apply(&list.to_string());
        lan.k(&format!("wait --for=create endpointslice -l kubernetes.io/service-name={name},isopod.dev/wake-timeout-seconds"));
        fail();
        let host = format!("Host: {name}.default.localhost");
        lan.curl(CLIENT, &["-m", "60", "-H", &host, "192.0.2.1:8080"]).unwrap();
    };
    let await_taint = |lan: &Lan, node: &str, expected: &str| {
        eventually("the taint follows the node", || {
            let taints =
                succeeded(lan.kubectl(&["get", "node", node, "-o", "jsonpath={.spec.taints[*].value}"]))?;
            if taints == expected { Ok(()) } else { Err(taints) }
        });
    };
    eventually("m3 leads", || succeeded(lan.isopod(&["member", "transfer-leader", "m3"])));
    wake_beside(&lan, "first", "m3", &|| lan.signal("m3", "STOP"));
    await_taint(&lan, "m3", "unresponsive");
    lan.signal("m3", "CONT");
    await_taint(&lan, "m3", "");
    lan.await_member(3);
    wake_beside(&lan, "second", "m2", &|| lan.signal("m2", "KILL"));
    await_taint(&lan, "m2", "unresponsive");
}
