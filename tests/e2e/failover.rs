//! The controllers and the scheduler fail over with the leader, and do nothing twice. Watches on all members count
//! every pod that was ever created.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use isopod_tests::control_plane::{ControlPlane, Server};
use isopod_tests::{eventually, run};

use super::node_life::Fixture;

/// Workloads whose pods stay pending, because there is no node. Every pod that is created is counted.
const WORKLOADS: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: d}
spec:
  replicas: 2
  selector: {matchLabels: {app: d}}
  template:
    metadata: {labels: {app: d}}
    spec: {containers: [{name: c, image: registry.local/none:v1}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: s}
spec:
  replicas: 2
  serviceName: s
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: s}}
  template:
    metadata: {labels: {app: s}}
    spec: {containers: [{name: c, image: registry.local/none:v1}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: j}
spec:
  parallelism: 2
  completions: 40
  template:
    spec: {restartPolicy: Never, containers: [{name: c, image: registry.local/none:v1}]}
";

/// Every line that watches of pods printed.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<BTreeSet<String>>>);

impl Seen {
    /// UID and name of each pod that had an event of this kind.
    fn events(&self, kind: &str) -> BTreeSet<String> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pods = lines.iter().filter_map(|line| line.strip_prefix(kind)?.trim().rsplit_once('/'));
        pods.map(|(pod, _)| pod.to_owned()).collect()
    }

    /// All nodes that each pod was ever seen on.
    fn nodes(&self) -> BTreeMap<String, BTreeSet<String>> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut nodes = BTreeMap::<_, BTreeSet<_>>::new();
        for (event, node) in lines.iter().filter_map(|line| line.rsplit_once('/')) {
            let (_, pod) = event.split_once(' ').expect("an event has a kind");
            nodes.entry(pod.to_owned()).or_default().extend((!node.is_empty()).then(|| node.to_owned()));
        }
        nodes
    }
}

/// `kubectl get pods --watch` against one member, until the member or the watch ends.
struct Watch {
    kubectl: Child,
    reader: Option<std::thread::JoinHandle<()>>,
}

impl Watch {
    fn start(server: &Server, seen: &Seen) -> Watch {
        let event = r#"jsonpath={.type} {.object.metadata.uid} {.object.metadata.name}/{.object.spec.nodeName}{"\n"}"#;
        let mut command = server.kubectl_command();
        command.args(["get", "pods", "--watch", "--output-watch-events", "-o", event]);
        let mut kubectl =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("kubectl starts");
        let lines = BufReader::new(kubectl.stdout.take().expect("standard output is piped")).lines();
        let seen = seen.clone();
        let reader = std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                seen.0.lock().unwrap_or_else(PoisonError::into_inner).insert(line);
            }
        });
        Watch { kubectl, reader: Some(reader) }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // It may have exited when its member did.
        drop(self.kubectl.kill());
        self.kubectl.wait().expect("a child can be waited for");
        if let Some(reader) = self.reader.take() {
            reader.join().expect("the reader does not panic");
        }
    }
}

#[test]
fn a_scheduler_that_moves_with_the_leader_binds_each_pod_once() {
    let mut fixture = Fixture::start(&[]);
    fixture.plane.grow();
    fixture.plane.grow();
    let _nodes = (fixture.join("n1", 0), fixture.join("n2", 1));
    let plane = &mut fixture.plane;
    let seen = Seen::default();
    let mut watches: Vec<Watch> = plane.servers.iter().map(|server| Watch::start(server, &seen)).collect();
    plane.servers[0].kubectl(&["create", "deployment", "d", "--image=registry.local/none:v1"]).ok();
    for round in 1..=3 {
        let leader = plane.leader();
        let survivor = (leader + 1) % 3;
        let wanted = 20 * round;
        // The new pods are unscheduled, or not yet created, when the leader dies.
        plane.servers[survivor].kubectl(&["scale", "deployment/d", &format!("--replicas={wanted}")]).ok();
        plane.servers[leader].kill();
        eventually("all pods have a node", || {
            let path = r#"jsonpath={range .items[*]}{.spec.nodeName}{"\n"}{end}"#;
            let nodes = plane.servers[survivor].kubectl(&["get", "pods", "-o", path]).ok();
            let bound = nodes.lines().filter(|node| !node.is_empty()).count();
            if bound == wanted { Ok(()) } else { Err(format!("{bound} of {wanted}")) }
        });
        plane.servers[leader].restart(&[]);
        plane.servers[survivor].await_voters(3);
        watches[leader] = Watch::start(&plane.servers[leader], &seen);
    }
    eventually("the watches have seen all", || {
        let bound = seen.nodes().values().filter(|nodes| !nodes.is_empty()).count();
        if bound == 60 { Ok(()) } else { Err(format!("{bound} of 60")) }
    });
    drop(watches);
    let moved: Vec<_> = seen.nodes().into_iter().filter(|(_, nodes)| nodes.len() != 1).collect();
    assert!(moved.is_empty(), "pods that changed their node: {moved:?}");
    assert!(seen.events("DELETED").is_empty(), "{:?}", seen.events("DELETED"));
}

#[test]
fn controllers_that_move_with_the_leader_create_nothing_twice() {
    let mut plane = ControlPlane::start(3);
    let seen = Seen::default();
    let mut watches: Vec<Watch> = plane.servers.iter().map(|server| Watch::start(server, &seen)).collect();
    run(plane.servers[0].kubectl_command().args(["apply", "-f", "-"]), WORKLOADS).ok();
    let count = |plane: &ControlPlane, survivor: usize| {
        plane.servers[survivor].kubectl(&["get", "pods", "-o", "name"]).ok().lines().count()
    };
    for round in 1..=4 {
        let leader = plane.leader();
        let survivor = (leader + 1) % 3;
        let wanted = 2 + 8 * round;
        // The work is in progress, or not yet started, when the leader dies.
        for (kind, field) in
            [("deployment/d", "replicas"), ("statefulset/s", "replicas"), ("job/j", "parallelism")]
        {
            let patch = format!("{{\"spec\":{{\"{field}\":{wanted}}}}}");
            plane.servers[survivor].kubectl(&["patch", kind, "--type=merge", "-p", &patch]).ok();
        }
        plane.servers[leader].kill();
        eventually("all pods are there", || match count(&plane, survivor) {
            there if there == 3 * wanted => Ok(()),
            there => Err(format!("{there} of {}", 3 * wanted)),
        });
        plane.servers[leader].restart(&[]);
        plane.servers[survivor].await_voters(3);
        watches[leader] = Watch::start(&plane.servers[leader], &seen);
        eventually("the new watch has begun", || {
            let added = seen.events("ADDED").len();
            if added >= 3 * wanted { Ok(()) } else { Err(format!("{added}")) }
        });
    }
    // A last write, which every watch sees after all others.
    plane.servers[0].kubectl(&["run", "last", "--image=registry.local/none:v1"]).ok();
    eventually("the watches have seen all", || {
        let last = seen.events("ADDED").iter().any(|pod| pod.ends_with(" last"));
        if last { Ok(()) } else { Err("not yet".to_owned()) }
    });
    let (added, deleted) = (seen.events("ADDED"), seen.events("DELETED"));
    assert!(deleted.is_empty(), "created in vain: {deleted:?}");
    assert_eq!(added.len(), 3 * 34 + 1, "{added:?}");
}
