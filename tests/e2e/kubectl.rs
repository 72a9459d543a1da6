//! The real kubectl against `isopod dev`: the commands that a new user tries first.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use isopod_tests::{Cluster, eventually, run};

/// The sample's directory.
pub(crate) const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello");

/// Pushes the hello sample, applies it with kubectl and waits for its rollout.
#[track_caller]
pub(crate) fn deploy_hello(cluster: &Cluster) {
    push_hello(cluster, "v1");
    cluster.kubectl(&["apply", "-f", &format!("{HELLO}/hello.yaml")]).ok();
    cluster.kubectl(&["rollout", "status", "-n", "hello", "deployment/hello", "--timeout=60s"]).ok();
}

/// As [`deploy_hello`], in the test's namespace instead of the sample's.
#[track_caller]
pub(crate) fn deploy_hello_here(cluster: &Cluster) {
    push_hello(cluster, "v1");
    let manifest = std::fs::read_to_string(format!("{HELLO}/hello.yaml")).expect("the sample has a manifest");
    let (_namespace, objects) = manifest.split_once("---\n").expect("the Namespace comes first");
    cluster.apply(&objects.replace("  namespace: hello\n", ""));
    cluster.kubectl(&["rollout", "status", "deployment/hello", "--timeout=60s"]).ok();
}

/// Stores the hello component under a tag.
#[track_caller]
pub(crate) fn push_hello(cluster: &Cluster, tag: &str) {
    cluster.isopod(&["push", &format!("{HELLO}/hello.wasm"), &format!("registry.local/hello:{tag}")]).ok();
}

#[track_caller]
pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn kubectl_applies_a_deployment_and_its_service_answers() {
    let cluster = Cluster::start();
    deploy_hello(&cluster);
    let body = eventually("hello answers", || match cluster.curl("hello", "hello", "/") {
        (200, body) => Ok(body),
        (status, body) => Err(format!("{status} {body}")),
    });
    assert!(body.contains("hello-"), "{body}");
    let pods = cluster.kubectl(&["get", "pods", "-n", "hello"]).ok();
    assert_eq!(pods.matches("1/1").count(), 3, "{pods}");

    // Reapplying reports `unchanged`; a changed file reports `configured`.
    let manifest = std::fs::read_to_string(format!("{HELLO}/hello.yaml")).expect("the sample has a manifest");
    let again = cluster.kubectl_with(&["apply", "-f", "-"], &manifest).ok();
    assert_eq!(again.matches("unchanged").count(), 3, "{again}");
    let more = manifest.replace("replicas: 3", "replicas: 4");
    let changed = cluster.kubectl_with(&["apply", "-f", "-"], &more).ok();
    assert_has(&changed, &["deployment.apps/hello configured"]);
    cluster
        .kubectl(&[
            "wait",
            "-n",
            "hello",
            "deployment/hello",
            "--for=jsonpath={.status.readyReplicas}=4",
            "--timeout=60s",
        ])
        .ok();
}

#[test]
fn kubectl_learns_the_version_and_the_kinds() {
    let cluster = Cluster::shared();
    let version = cluster.kubectl(&["version"]).ok();
    assert_has(&version, &["Server Version: v1.36"]);
    let kinds = cluster.kubectl(&["api-resources"]).ok();
    assert_has(
        &kinds,
        &[
            "pods",
            "deployments",
            "replicasets",
            "services",
            "endpointslices",
            "configmaps",
            "leases",
            "events",
        ],
    );
    assert_has(&cluster.kubectl(&["api-versions"]).ok(), &["v1", "apps/v1", "discovery.k8s.io/v1"]);
    assert_has(&cluster.kubectl(&["explain", "deployment.spec.strategy"]).ok(), &["rollingUpdate"]);
    let namespaces = cluster.kubectl(&["get", "namespaces"]).ok();
    assert_has(&namespaces, &["default", "kube-system", "kube-public", "kube-node-lease", "Active"]);
}

#[test]
fn kubectl_creates_objects_by_its_generators() {
    let cluster = Cluster::start();
    for (args, expected) in [
        (&["create", "namespace", "shop"][..], "namespace/shop created"),
        (&["create", "configmap", "settings", "--from-literal=colour=green"], "configmap/settings created"),
        (&["create", "secret", "generic", "login", "--from-literal=password=s3cret"], "secret/login created"),
        (
            &["create", "deployment", "web", "--image=registry.local/absent:v1", "--replicas=2"],
            "deployment.apps/web created",
        ),
        (&["expose", "deployment", "web", "--port=80", "--target-port=8080"], "service/web exposed"),
        (&["run", "one", "--image=registry.local/absent:v1"], "pod/one created"),
        (&["create", "serviceaccount", "robot"], "serviceaccount/robot created"),
    ] {
        let printed = cluster.kubectl(args).ok();
        assert_has(&printed, &[expected]);
    }
    let colour = cluster.kubectl(&["get", "configmap", "settings", "-o", "jsonpath={.data.colour}"]).ok();
    assert_eq!(colour, "green");
    let secret = cluster.kubectl(&["get", "secret", "login", "-o", "jsonpath={.data.password}"]).ok();
    assert_eq!(secret, "czNjcmV0");
    let port = cluster.kubectl(&["get", "service", "web", "-o", "jsonpath={.spec.ports[0].targetPort}"]).ok();
    assert_eq!(port, "8080");
}

#[test]
fn kubectl_gets_and_describes_with_tables_made_by_the_server() {
    let cluster = Cluster::start();
    deploy_hello(&cluster);
    let wide = cluster.kubectl(&["get", "pods", "-n", "hello", "-o", "wide"]).ok();
    assert_has(&wide, &["NAME", "READY", "STATUS", "RESTARTS", "AGE", "IP", "NODE", "Running"]);
    let deployments = cluster.kubectl(&["get", "deploy", "-A"]).ok();
    assert_has(&deployments, &["NAMESPACE", "UP-TO-DATE", "AVAILABLE", "3/3"]);
    let services = cluster.kubectl(&["get", "svc", "-n", "hello"]).ok();
    assert_has(&services, &["TYPE", "CLUSTER-IP", "PORT(S)", "80/TCP"]);
    assert_has(&cluster.kubectl(&["get", "nodes", "-o", "wide"]).ok(), &["Ready", "wasmtime://", "v1.36"]);
    assert_has(
        &cluster.kubectl(&["get", "all", "-n", "hello"]).ok(),
        &["pod/hello-", "service/hello", "deployment.apps/hello", "replicaset.apps/hello-"],
    );
    assert_has(&cluster.kubectl(&["get", "endpointslices", "-n", "hello"]).ok(), &["IPv4", "ADDRESSTYPE"]);

    let selected = cluster.kubectl(&["get", "pods", "-n", "hello", "-l", "app=hello", "-o", "name"]).ok();
    assert_eq!(selected.lines().count(), 3, "{selected}");
    let none = cluster.kubectl(&["get", "pods", "-n", "hello", "-l", "app notin (hello)", "-o", "name"]).ok();
    assert_eq!(none, "");
    let running = cluster
        .kubectl(&["get", "pods", "-A", "--field-selector", "status.phase=Running", "-o", "name"])
        .ok();
    assert_eq!(running.lines().count(), 3, "{running}");
    let yaml = cluster.kubectl(&["get", "deploy", "hello", "-n", "hello", "-o", "yaml"]).ok();
    assert_has(
        &yaml,
        &[
            "apiVersion: apps/v1",
            "progressDeadlineSeconds: 600",
            "maxSurge: 25%",
            "terminationGracePeriodSeconds: 30",
        ],
    );

    let pod = selected.lines().next().expect("three pods").to_owned();
    let described = cluster.kubectl(&["describe", "-n", "hello", &pod]).ok();
    assert_has(
        &described,
        &["Controlled By:  ReplicaSet/hello-", "Scheduled", "Started", "POD_NAME", "State:          Running"],
    );
    let described = cluster.kubectl(&["describe", "deployment", "hello", "-n", "hello"]).ok();
    assert_has(
        &described,
        &["3 desired | 3 updated | 3 total | 3 available", "ScalingReplicaSet", "RollingUpdateStrategy"],
    );
    assert_has(
        &cluster.kubectl(&["describe", "node"]).ok(),
        &["Capacity:", "Allocatable:", "Allocated resources:"],
    );
    assert_has(&cluster.kubectl(&["describe", "service", "hello", "-n", "hello"]).ok(), &["Endpoints:"]);
    assert_has(&cluster.kubectl(&["events", "-n", "hello"]).ok(), &["Scheduled", "SuccessfulCreate"]);
}

#[test]
fn kubectl_describes_the_events_of_a_pod_in_their_order() {
    let cluster = Cluster::shared();
    deploy_hello_here(&cluster);
    for pod in ["a", "b", "c"] {
        cluster.kubectl(&["run", pod, "--image=registry.local/hello:v1"]).ok();
        let reasons = ["Scheduled", "Pulled", "Created", "Started"];
        for reason in reasons {
            cluster.await_event(pod, &format!("{reason}: "));
        }
        let described = cluster.kubectl(&["describe", "pod", pod]).ok();
        let events = described.lines().filter_map(|line| line.trim().strip_prefix("Normal"));
        let reported: Vec<_> = events.filter_map(|event| event.split_whitespace().next()).collect();
        assert_eq!(reported, reasons, "{described}");
    }
}

#[test]
fn kubectl_scales_updates_and_rolls_back_a_deployment() {
    let cluster = Cluster::shared();
    deploy_hello_here(&cluster);
    push_hello(&cluster, "v2");
    let hello = ["deployment/hello"];
    let with = |front: &[&str], back: &[&str]| -> String {
        let args: Vec<&str> = front.iter().chain(&hello).chain(back).copied().collect();
        cluster.kubectl(&args).ok()
    };
    assert_has(&with(&["scale"], &["--replicas=5"]), &["scaled"]);
    with(&["rollout", "status"], &["--timeout=60s"]);
    assert_eq!(with(&["get"], &["-o", "jsonpath={.status.readyReplicas}"]), "5");

    assert_has(&with(&["set", "image"], &["hello=registry.local/hello:v2"]), &["image updated"]);
    with(&["rollout", "status"], &["--timeout=60s"]);
    assert_eq!(
        with(&["get"], &["-o", "jsonpath={.spec.template.spec.containers[0].image}"]),
        "registry.local/hello:v2"
    );
    let history = with(&["rollout", "history"], &[]);
    assert_has(&history, &["REVISION", "1 ", "2 "]);

    assert_has(&with(&["rollout", "undo"], &[]), &["rolled back"]);
    with(&["rollout", "status"], &["--timeout=60s"]);
    assert_eq!(
        with(&["get"], &["-o", "jsonpath={.spec.template.spec.containers[0].image}"]),
        "registry.local/hello:v1"
    );

    assert_has(&with(&["rollout", "restart"], &[]), &["restarted"]);
    with(&["rollout", "status"], &["--timeout=60s"]);
    assert_has(&with(&["rollout", "pause"], &[]), &["paused"]);
    assert_has(&with(&["rollout", "resume"], &[]), &["resumed"]);
    with(&["wait"], &["--for=condition=Available", "--timeout=60s"]);
}

#[test]
fn kubectl_labels_patches_and_deletes() {
    let cluster = Cluster::shared();
    cluster.kubectl(&["create", "configmap", "c", "--from-literal=a=1"]).ok();
    assert_has(&cluster.kubectl(&["label", "configmap", "c", "tier=web"]).ok(), &["labeled"]);
    assert_has(&cluster.kubectl(&["annotate", "configmap", "c", "note=x"]).ok(), &["annotated"]);
    cluster.kubectl(&["patch", "configmap", "c", "--type=merge", "-p", r#"{"data":{"b":"2"}}"#]).ok();
    cluster
        .kubectl(&["patch", "configmap", "c", "--type=json", "-p", r#"[{"op":"remove","path":"/data/a"}]"#])
        .ok();
    cluster.kubectl(&["patch", "configmap", "c", "-p", r#"{"data":{"d":"4"}}"#]).ok();
    let data = cluster.kubectl(&["get", "configmap", "c", "-o", "jsonpath={.data}"]).ok();
    assert_eq!(data, r#"{"b":"2","d":"4"}"#);
    let label = cluster.kubectl(&["get", "configmap", "c", "-o", "jsonpath={.metadata.labels.tier}"]).ok();
    assert_eq!(label, "web");

    let dry = cluster.kubectl(&["delete", "configmap", "c", "--dry-run=server"]).ok();
    assert_has(&dry, &["deleted", "(server dry run)"]);
    let dry = cluster.kubectl(&["create", "configmap", "never", "--dry-run=server", "-o", "name"]).ok();
    assert_has(&dry, &["configmap/never"]);
    assert_has(
        &cluster.kubectl(&["get", "configmap", "never"]).err(),
        &["NotFound", "configmaps \"never\" not found"],
    );
    assert_has(&cluster.kubectl(&["delete", "configmap", "c"]).ok(), &["deleted"]);
    assert_has(&cluster.kubectl(&["get", "configmap", "c"]).err(), &["NotFound"]);
}

#[test]
fn kubectl_delete_waits_until_a_namespace_and_all_in_it_are_gone() {
    let cluster = Cluster::start();
    deploy_hello(&cluster);
    assert_has(&cluster.kubectl(&["delete", "namespace", "hello", "--timeout=90s"]).ok(), &["deleted"]);
    assert_has(&cluster.kubectl(&["get", "namespace", "hello"]).err(), &["NotFound"]);
    assert_eq!(cluster.kubectl(&["get", "pods,rs,deploy,svc", "-n", "hello", "-o", "name"]).ok(), "");
}

#[test]
fn kubectl_deletes_what_a_manifest_lists_with_its_namespace_first() {
    let cluster = Cluster::start();
    deploy_hello(&cluster);
    let printed = cluster.kubectl(&["delete", "-f", &format!("{HELLO}/hello.yaml"), "--timeout=90s"]).ok();
    assert_has(&printed, &["namespace \"hello\" deleted", "deployment.apps \"hello\" deleted"]);
    assert_has(&cluster.kubectl(&["get", "namespace", "hello"]).err(), &["NotFound"]);
    // The same manifests can be applied again immediately.
    deploy_hello(&cluster);
}

/// A command that streams output until the test stops it.
struct Following {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Following {
    fn start(command: &mut Command) -> Following {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = child.expect("the program starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Following { child, lines }
    }

    /// Waits for a line that contains all of `parts`.
    #[track_caller]
    fn await_line(&mut self, parts: &[&str]) {
        let wanted = |line: &String| parts.iter().all(|part| line.contains(part));
        assert!(self.lines.by_ref().map_while(Result::ok).any(|line| wanted(&line)), "no line has {parts:?}");
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.child.kill());
        self.child.wait().expect("a child can be waited for");
    }
}

#[test]
fn kubectl_watches_changes_as_they_happen() {
    let cluster = Cluster::start();
    let follow = |line: &str| Following::start(cluster.kubectl_command().args(line.split(' ')));
    let mut names = follow("get configmaps -w -o name");
    cluster.kubectl(&["create", "configmap", "seen"]).ok();
    names.await_line(&["configmap/seen"]);

    push_hello(&cluster, "v1");
    cluster.kubectl(&["cordon", "isopod"]).ok();
    let mut table = follow("get pods -w");
    cluster.kubectl(&["run", "one", "--image=registry.local/hello:v1"]).ok();
    table.await_line(&["NAME", "READY", "STATUS", "RESTARTS", "AGE"]);
    table.await_line(&["one", "0/1", "Pending"]);
    cluster.kubectl(&["uncordon", "isopod"]).ok();
    table.await_line(&["one", "1/1", "Running"]);
}

#[test]
fn kubectl_reads_and_follows_logs() {
    let cluster = Cluster::shared();
    deploy_unruly(&cluster);
    check_logs(&cluster, |args| {
        let mut logs = cluster.kubectl_command();
        logs.arg("logs").args(args);
        logs
    });
    let last = cluster.kubectl(&["logs", "unruly", "--tail=1", "--timestamps"]).ok();
    assert_eq!(last.lines().count(), 1, "{last}");
    assert!(last.starts_with("20"), "{last}");

    // For a Deployment it shows the log of one pod.
    cluster.kubectl(&["create", "deployment", "web", "--image=registry.local/unruly:v1", "--port=80"]).ok();
    cluster.kubectl(&["expose", "deployment", "web", "--port=80"]).ok();
    cluster.await_response("web", "/log");
    let mut follow = Following::start(cluster.kubectl_command().args(["logs", "-f", "deployment/web"]));
    follow.await_line(&["to stdout"]);
    cluster.await_response("web", "/log");
    follow.await_line(&["to stdout"]);
}

/// Checks that the output of requests to [`deploy_unruly`]'s pod appears in `logs`, and is streamed with `-f`.
#[track_caller]
pub(crate) fn check_logs(cluster: &Cluster, logs: impl Fn(&[&str]) -> Command) {
    let ask = || match cluster.get("unruly", "/log") {
        (200, _) => Ok(()),
        (status, body) => Err(format!("{status} {body}")),
    };
    eventually("unruly answers", ask);
    eventually("what the request printed is in the logs", || {
        let printed = run(&mut logs(&["unruly"]), "").ok();
        if printed.contains("to stdout") { Ok(()) } else { Err(printed) }
    });
    let mut follow = Following::start(&mut logs(&["-f", "unruly", "--tail=0"]));
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| follow.await_line(&["to stdout"]));
        eventually("a followed line arrives", || {
            ask()?;
            if reader.is_finished() { Ok(()) } else { Err("not yet".into()) }
        });
    });
}

/// Deploys a pod and a Service of the test guest whose behaviour the request path selects.
#[track_caller]
pub(crate) fn deploy_unruly(cluster: &Cluster) {
    let component = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/unruly/unruly.wasm");
    cluster.isopod(&["push", component, "registry.local/unruly:v1"]).ok();
    cluster.kubectl(&["run", "unruly", "--image=registry.local/unruly:v1", "--port=80", "--expose"]).ok();
    cluster.kubectl(&["wait", "pod/unruly", "--for=condition=Ready", "--timeout=60s"]).ok();
}
