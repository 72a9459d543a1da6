//! Every reason for a waiting or terminated container, each from its real cause, as a watching client sees it.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::{Cluster, Options, eventually};
use serde_json::{Value, json};

/// A pod's spec, its expected reasons, and an event that it causes.
struct Case {
    pod: &'static str,
    spec: Value,
    /// `waiting`, `terminated`, `last` (state) or `pod`, and the reason.
    seen: &'static [&'static str],
    event: &'static str,
}

/// All pods of the namespace `default`, as a watch of the real kubectl shows them.
struct Watch {
    kubectl: Child,
    seen: Arc<Mutex<BTreeSet<String>>>,
    reader: Option<JoinHandle<()>>,
}

impl Watch {
    fn start(cluster: &Cluster) -> Watch {
        let mut command = cluster.kubectl_command();
        command.args(["get", "pods", "--watch", "-o", "json"]).stdout(Stdio::piped());
        let mut kubectl = command.spawn().expect("kubectl starts");
        let stdout = kubectl.stdout.take().expect("standard output is piped");
        let seen = Arc::new(Mutex::new(BTreeSet::new()));
        let notes = seen.clone();
        let reader = std::thread::spawn(move || {
            let pods =
                serde_json::Deserializer::from_reader(std::io::BufReader::new(stdout)).into_iter::<Value>();
            // The output ends in the middle of an object when kubectl is killed.
            for pod in pods.map_while(Result::ok) {
                notes.lock().expect("nobody panics with it").extend(reasons(&pod));
            }
        });
        Watch { kubectl, seen, reader: Some(reader) }
    }

    fn seen(&self) -> BTreeSet<String> {
        self.seen.lock().expect("nobody panics with it").clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(self.kubectl.kill());
        self.kubectl.wait().expect("a child can be waited for");
        drop(self.reader.take().map(JoinHandle::join));
    }
}

/// `<pod> <place> <reason>` for every reason in the status.
fn reasons(pod: &Value) -> Vec<String> {
    let (name, status) = (pod["metadata"]["name"].as_str().unwrap_or_default(), &pod["status"]);
    let mut found = vec![("pod", status["reason"].clone())];
    let lists = [&status["initContainerStatuses"], &status["containerStatuses"]];
    for container in lists.iter().filter_map(|list| list.as_array()).flatten() {
        found.push(("waiting", container["state"]["waiting"]["reason"].clone()));
        found.push(("terminated", container["state"]["terminated"]["reason"].clone()));
        found.push(("last", container["lastState"]["terminated"]["reason"].clone()));
    }
    let found =
        found.iter().filter_map(|(place, reason)| Some(format!("{name} {place} {}", reason.as_str()?)));
    found.collect()
}

fn one(container: Value) -> Value {
    json!({"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container]})
}

fn with(mut value: Value, more: Value) -> Value {
    let fields = more.as_object().expect("fields").clone();
    value.as_object_mut().expect("an object").extend(fields);
    value
}

fn tool(args: &[&str], more: Value) -> Value {
    with(json!({"name": "c", "image": "registry.local/tool:v1", "args": args}), more)
}

fn image(image: &str, more: Value) -> Value {
    one(with(json!({"name": "c", "image": image}), more))
}

fn waiting(node: &str) -> Vec<Case> {
    let case = |pod, spec, seen, event| Case { pod, spec, seen, event };
    let volume = json!({"volumes": [{"name": "v", "configMap": {"name": "none"}}]});
    let mounts = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let slow = json!({"initContainers": [with(tool(&["sleep"], json!({})), json!({"name": "i"}))]});
    let key = json!({"env": [{"name": "A", "valueFrom": {"configMapKeyRef": {"name": "none", "key": "k"}}}]});
    let hook = json!({"httpGet": {"path": "/", "port": "absent"}});
    let always = json!({"restartPolicy": "Always"});
    vec![
        case(
            "creating",
            with(one(tool(&[], mounts)), volume),
            &["waiting ContainerCreating"],
            "FailedMount: MountVolume.SetUp failed for volume \"v\" : configmap \"none\" not found",
        ),
        case(
            "initializing",
            with(one(tool(&[], json!({}))), slow),
            &["waiting PodInitializing"],
            "Started: Started container i",
        ),
        case(
            "pull",
            image("registry.local/none:v1", json!({})),
            &["waiting ErrImagePull", "waiting ImagePullBackOff"],
            "Failed: Error: ErrImagePull",
        ),
        case(
            "never",
            image("registry.local/none:v1", json!({"imagePullPolicy": "Never"})),
            &["waiting ErrImageNeverPull"],
            "ErrImageNeverPull: Container image \"registry.local/none:v1\" is not present with pull policy of Never",
        ),
        case(
            "name",
            image("registry.local/NONE:v1", json!({"imagePullPolicy": "Always"})),
            &["waiting InvalidImageName"],
            "InspectFailed: Failed to apply default image tag",
        ),
        case(
            "config",
            one(tool(&[], key)),
            &["waiting CreateContainerConfigError"],
            "Failed: Error: configmap \"none\" not found",
        ),
        case(
            "class",
            with(one(tool(&[], json!({}))), json!({"runtimeClassName": "kata", "nodeName": node})),
            &["waiting CreateContainerError"],
            "Failed: Error: runtimeClassName \"kata\" is not supported by this node",
        ),
        case(
            "hook",
            with(
                image("registry.local/unruly:v1", json!({"lifecycle": {"postStart": hook}})),
                always.clone(),
            ),
            &["waiting PostStartHookError"],
            "FailedPostStartHook: PostStartHook failed: the container declares no port with that name",
        ),
        case(
            "crash",
            with(one(tool(&["exit", "1"], json!({}))), always),
            &["waiting CrashLoopBackOff", "last Error"],
            "BackOff: Back-off restarting failed container c in pod crash_default(",
        ),
    ]
}

fn ended() -> Vec<Case> {
    let case = |pod, spec, seen, event| Case { pod, spec, seen, event };
    let little = || json!({"resources": {"limits": {"memory": "16Mi"}}});
    let soon = json!({"activeDeadlineSeconds": 1});
    let always = json!({"restartPolicy": "Always"});
    vec![
        case(
            "well",
            one(tool(&["args"], json!({}))),
            &["terminated Completed"],
            "Created: Created container: c",
        ),
        case("badly", one(tool(&["exit", "7"], json!({}))), &["terminated Error"], "Pulled: "),
        case("hungry", one(tool(&["hog"], little())), &["terminated OOMKilled"], "Started: "),
        case(
            "serves",
            with(image("registry.local/unruly:v1", little()), always),
            &["last OOMKilled"],
            "OOMKilled: A request failed",
        ),
        case(
            "late",
            with(one(tool(&["sleep"], json!({}))), soon),
            &["pod DeadlineExceeded"],
            "DeadlineExceeded: Pod was active on the node longer than the specified deadline",
        ),
    ]
}

/// Cases whose command is missing from the image, which only Docker containers can have.
fn in_docker() -> Vec<Case> {
    let nothing = || image(BUSYBOX, json!({"command": ["/bin/none"]}));
    let event = "Failed: Error: ";
    vec![
        Case { pod: "cannot", spec: nothing(), seen: &["terminated ContainerCannotRun"], event },
        Case {
            pod: "again",
            spec: with(nothing(), json!({"restartPolicy": "Always"})),
            seen: &["waiting RunContainerError", "waiting CrashLoopBackOff", "last ContainerCannotRun"],
            event,
        },
    ]
}

#[test]
fn every_reason_has_its_cause() {
    check_reasons(None);
}

#[test]
#[ignore = "needs root"]
fn every_reason_has_its_cause_with_docker() {
    check_reasons(Some(&Dockerd::start()));
}

fn check_reasons(docker: Option<&Dockerd>) {
    let socket = docker.map_or("none".to_owned(), |docker| docker.socket().display().to_string());
    let cluster = Cluster::with(Options { args: vec!["--docker".to_owned(), socket], ..Options::default() });
    for guest in ["tool", "unruly"] {
        cluster.push_guest(guest);
    }
    cluster.apply("{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: kata}, handler: kata}");
    let mut cases = waiting(&cluster.field("nodes", "{.items[0].metadata.name}"));
    cases.extend(ended());
    if docker.is_some() {
        cases.extend(in_docker());
    }
    let watch = Watch::start(&cluster);
    let pods: Vec<_> = cases
        .iter()
        .map(|case| json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": case.pod}, "spec": case.spec}))
        .collect();
    cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": pods}).to_string());

    cluster.await_ready("serves");
    eventually("a request meets the limit", || {
        let response = cluster.curl_api(&["--include"], "/api/v1/namespaces/default/pods/serves/proxy/hog");
        if response.contains(" 500 ") { Ok(()) } else { Err(response) }
    });

    for case in &cases {
        for seen in case.seen {
            eventually(&format!("{} shows {seen}", case.pod), || {
                let all = watch.seen();
                if all.contains(&format!("{} {seen}", case.pod)) { Ok(()) } else { Err(format!("{all:#?}")) }
            });
        }
        cluster.await_event(case.pod, case.event);
    }
    // Only the request failed: the container keeps serving and was not restarted.
    assert_eq!(cluster.field("pod/serves", "{.status.containerStatuses[0].restartCount}"), "0");
}
