//! A node that is low on memory or disk space reports it, admits no new pods, and evicts some of its pods. The
//! thresholds are set so that this machine's real figures cross them.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use isopod_tests::control_plane::{Server, StartMode};
use isopod_tests::disk::SmallDisk;
use isopod_tests::dockerd::{BUSYBOX, Dockerd};
use isopod_tests::node::{Node, token};
use isopod_tests::{Cluster, Options, Ranges, eventually, run};

use crate::docker::{containers, run_script};
use crate::numbers::{of_node, value};
use crate::volumes::await_removed;

fn pod(name: &str, more: &str, container: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  {more}
  containers: [{{name: c, image: 'registry.local/unruly:v1', {container}}}]
"
    )
}

/// Status, reason and message of a condition of the node.
fn condition(cluster: &Cluster, kind: &str) -> String {
    let of = |field: &str| format!("{{.status.conditions[?(@.type=='{kind}')].{field}}}");
    cluster.field("node/isopod", &format!("{}: {}, {}", of("status"), of("reason"), of("message")))
}

fn await_condition(cluster: &Cluster, kind: &str, wanted: &str) {
    eventually(&format!("{kind} is {wanted}"), || match condition(cluster, kind) {
        found if found == wanted => Ok(()),
        found => Err(found),
    });
}

/// The path of a pod's volume `e`.
fn volume(cluster: &Cluster, pod: &str) -> PathBuf {
    let uid = cluster.field(&format!("pod/{pod}"), "{.metadata.uid}");
    cluster.data_dir().join("nodes/isopod/volumes").join(uid).join("e")
}

/// A pod with the volume `e` and no running container: its init container keeps failing.
fn crashing(cluster: &Cluster, name: &str) {
    cluster.push_guest("tool");
    let more = "volumes: [{name: e, emptyDir: {}}]
  initContainers:
  - {name: i, image: 'registry.local/tool:v1', args: [exit, '1'], volumeMounts: [{name: e, mountPath: /e}]}";
    cluster.apply(&pod(name, more, ""));
    let reason = "{.status.initContainerStatuses[0].state.waiting.reason}";
    cluster.await_field(&format!("pod/{name}"), reason, "CrashLoopBackOff");
}

fn taints(cluster: &Cluster) -> String {
    cluster.field("node/isopod", "{.spec.taints[*].key}")
}

#[test]
fn a_node_short_of_memory_ends_pods_that_use_more_than_they_asked_for() {
    // No machine has this much memory available.
    let args = vec!["--eviction-hard=memory.available<1Pi".to_owned()];
    let cluster = Cluster::with(Options { args, ..Options::default() });
    cluster.push_guest("unruly");
    let short = "True: KubeletHasInsufficientMemory, kubelet has insufficient memory available";
    assert_eq!(condition(&cluster, "MemoryPressure"), short, "it is the node's first word");
    cluster.await_event("isopod", "EvictionThresholdMet: Attempting to reclaim memory");
    cluster.await_field("node/isopod", "{.spec.taints[*].key}", "node.kubernetes.io/memory-pressure");

    // A pod without requests is not scheduled there, and is rejected if it is bound there directly.
    cluster.apply(&pod("modest", "", ""));
    cluster.await_event("modest", "untolerated taint");
    cluster.apply(&pod("sent", "nodeName: isopod", ""));
    cluster.await_field("pod/sent", "{.status.phase} {.status.reason}", "Failed Evicted");
    assert_eq!(cluster.field("pod/sent", "{.status.message}"), "The node had condition: [MemoryPressure]. ");
    let row = cluster.kubectl(&["get", "pod", "sent", "--no-headers"]).ok();
    assert_eq!(row.split_whitespace().nth(2), Some("Evicted"), "{row}");

    // A pod with requests is admitted but may be evicted, unless it is system-critical.
    let asks = "resources: {requests: {memory: 1Ki}}, ports: [{containerPort: 80}], \
                readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}";
    cluster.apply(&pod("needed", "priorityClassName: system-node-critical", asks));
    cluster.await_ready("needed");
    cluster.apply(&pod("greedy", "", asks));
    cluster.await_field("pod/greedy", "{.status.phase} {.status.reason}", "Failed Evicted");
    let message = cluster.field("pod/greedy", "{.status.message}");
    for part in [
        "The node was low on resource: memory. Threshold quantity: 1Pi, available: ",
        ", request is 1Ki, has larger consumption of memory. ",
    ] {
        assert!(message.contains(part), "{message}");
    }
    let disrupted = "{.status.conditions[?(@.type=='DisruptionTarget')].reason}";
    assert_eq!(cluster.field("pod/greedy", disrupted), "TerminationByKubelet");
    cluster.await_event("greedy", "Evicted: The node was low on resource: memory.");
    let evicted =
        value(&of_node(&cluster, "metrics"), "kubelet_evictions{eviction_signal=\"memory.available\"} ");
    assert_eq!(evicted, Some(1.0), "who was turned away was never here");
    assert_eq!(cluster.field("pod/needed", "{.status.phase}"), "Running");
}

#[test]
#[ignore = "needs root"]
fn a_node_short_of_memory_counts_volumes_in_memory() {
    let args = vec!["--eviction-hard=memory.available<1Pi".to_owned()];
    let cluster = Cluster::with(Options { args, ..Options::default() });
    cluster.push_guest("unruly");
    // The pod waits for its second volume, so its only memory use is the content of its first.
    let volumes = "volumes: [{name: e, emptyDir: {medium: Memory}}, {name: f, configMap: {name: absent}}]";
    let container = "resources: {requests: {memory: 1Ki}}, \
                     volumeMounts: [{name: e, mountPath: /e}, {name: f, mountPath: /f}]";
    cluster.apply(&pod("hoards", volumes, container));
    cluster.await_event("hoards", "MountVolume.SetUp failed for volume \"f\"");
    let directory = volume(&cluster, "hoards");
    fs::write(directory.join("file"), [1; 4096]).expect("there is space for it");
    cluster.await_field("pod/hoards", "{.status.phase} {.status.reason}", "Failed Evicted");
    await_removed(&directory);
}

#[test]
#[ignore = "needs root"]
fn a_node_short_of_disk_space_ends_the_pod_that_took_it() {
    let disk = SmallDisk::mount("400m");
    let cluster = Cluster::with(Options {
        data_dir: Some(disk.path().join("data")),
        args: vec![
            "--eviction-hard=nodefs.available<300Mi".to_owned(),
            "--eviction-pressure-transition-period=2s".to_owned(),
        ],
        ..Options::default()
    });
    cluster.push_guest("unruly");
    let well = "False: KubeletHasNoDiskPressure, kubelet has no disk pressure";
    assert_eq!(condition(&cluster, "DiskPressure"), well);
    for name in ["small", "large"] {
        cluster.apply(&pod(
            name,
            "volumes: [{name: e, emptyDir: {}}]",
            "volumeMounts: [{name: e, mountPath: /e}]",
        ));
        cluster.await_ready(name);
    }
    crashing(&cluster, "crashes");
    let wanted = "The node was low on resource: ephemeral-storage. Threshold quantity: 300Mi, available: ";
    for name in ["crashes", "large"] {
        let (directory, pod) = (volume(&cluster, name), format!("pod/{name}"));
        fs::write(directory.join("file"), vec![1; 180 << 20]).expect("there is space for it");
        cluster.await_field(&pod, "{.status.phase} {.status.reason}", "Failed Evicted");
        let message = cluster.field(&pod, "{.status.message}");
        assert!(message.starts_with(wanted), "{message}");
        await_removed(&directory);
    }
    cluster.await_event("isopod", "NodeHasDiskPressure");
    // The pod's data is deleted with it, and the condition clears a while later.
    await_condition(&cluster, "DiskPressure", well);
    eventually("the taint is gone", || match taints(&cluster) {
        taints if taints.is_empty() => Ok(()),
        taints => Err(taints),
    });
    cluster.apply(&pod("next", "", ""));
    cluster.await_ready("next");
    assert_eq!(cluster.field("pod/small", "{.status.phase}"), "Running");
}

#[test]
#[ignore = "needs root"]
fn a_node_short_of_disk_space_ends_the_pod_whose_claim_grows() {
    let disk = SmallDisk::mount("400m");
    let cluster = Cluster::with(Options {
        data_dir: Some(disk.path().join("data")),
        args: vec!["--eviction-hard=nodefs.available<250Mi".to_owned()],
        ..Options::default()
    });
    cluster.push_guest("unruly");
    let [mut large, mut growing] = ["large", "growing"].map(|name| {
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}},
              spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}}}"
        ));
        let volumes = format!("volumes: [{{name: v, persistentVolumeClaim: {{claimName: {name}}}}}]");
        cluster.apply(&pod(name, &volumes, "volumeMounts: [{name: v, mountPath: /v}]"));
        cluster.await_ready(name);
        let volume = cluster.field(&format!("pvc/{name}"), "{.spec.volumeName}");
        fs::File::create(cluster.data_dir().join("nodes/isopod/claims").join(volume).join("data")).unwrap()
    });
    large.write_all(&vec![1; 160 << 20]).unwrap();
    eventually("the writer is evicted", || {
        growing.write_all(&[1; 256 << 10]).unwrap();
        Some(cluster.field("pod/growing", "{.status.reason}"))
            .filter(|reason| reason != "Evicted")
            .map_or(Ok(()), Err)
    });
    assert_eq!(cluster.field("pod/large", "{.status.phase}"), "Running");
    assert_eq!(cluster.field("pvc/growing", "{.status.phase}"), "Bound");
}

#[test]
#[ignore = "needs root"]
fn unused_images_and_code_go_before_disk_pressure_and_those_of_pods_stay() {
    let disk = SmallDisk::mount("400m");
    let cluster = Cluster::with(Options {
        data_dir: Some(disk.path().join("data")),
        args: vec!["--eviction-hard=nodefs.available<200Mi".to_owned()],
        ..Options::default()
    });
    cluster.push_guest("unruly");
    crashing(&cluster, "crashes");
    let hello = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/hello.wasm");
    cluster.isopod(&["push", hello, "registry.local/hello:v1"]).ok();
    cluster.apply(&pod("runs", "", ""));
    cluster.await_ready("runs");
    let find = |action: &[&str]| {
        let patterns = ["(", "-path", "*/images/blobs/*", "-o", "-name", "*.cwasm", ")"];
        let found = run(Command::new("find").arg(cluster.data_dir()).args(patterns).args(action), "").ok();
        found.lines().map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let needed = find(&[]);
    cluster.apply(&pod("former", "", "").replace("unruly", "hello"));
    cluster.await_ready("former");
    cluster.kubectl(&["delete", "pod", "former"]).ok();
    assert_eq!((needed.len(), find(&[]).len()), (4, 6), "a module and its code for each image");
    find(&["-exec", "touch", "-d", "1 hour ago", "{}", "+"]);
    fs::write(disk.path().join("ballast"), vec![1; 120 << 20]).expect("there is space for it");
    eventually("only the former pod's files are gone", || match find(&[]) {
        found if found == needed => Ok(()),
        found => Err(format!("{found:?}")),
    });
    assert!(condition(&cluster, "DiskPressure").starts_with("False"));
}

#[test]
#[ignore = "needs root"]
fn what_a_docker_container_wrote_counts_after_its_end_and_goes_with_its_evicted_pod() {
    let docker = Dockerd::start();
    let disk = SmallDisk::mount("400m");
    let cluster = Cluster::with(Options {
        data_dir: Some(disk.path().join("data")),
        args: vec![
            "--eviction-hard=nodefs.available<300Mi".to_owned(),
            format!("--docker={}", docker.socket().display()),
        ],
        ..Options::default()
    });
    let write = |mebibytes: u32| format!("dd if=/dev/zero of=/tmp/x bs=1024k count={mebibytes} 2> /dev/null");
    let init =
        format!("  initContainers: [{{name: i, image: {BUSYBOX}, command: [sh, -c, '{}']}}]", write(20));
    run_script(&cluster, "large", "echo said; sleep 1000", "", &init);
    run_script(&cluster, "small", &format!("{}; echo said; sleep 1000", write(5)), "", "");
    let log = |pod: &str| cluster.kubectl(&["logs", pod, "-c", "c"]).stdout;
    for pod in ["large", "small"] {
        eventually("it has written", || if log(pod) == "said\n" { Ok(()) } else { Err(log(pod)) });
    }
    // No eviction frees this space, so both pods are evicted.
    fs::write(disk.path().join("ballast"), vec![1; 180 << 20]).expect("there is space for it");
    cluster.await_field("pod/small", "{.status.phase} {.status.reason}", "Failed Evicted");
    assert_eq!(cluster.field("pod/large", "{.status.reason}"), "Evicted", "it went first");
    eventually("their containers are gone", || match containers(&docker) {
        left if left.is_empty() => Ok(()),
        left => Err(format!("{left:?}")),
    });
    assert_eq!([log("large"), log("small")], ["said\n"; 2]);
}

#[test]
#[ignore = "needs root"]
fn a_node_with_a_full_disk_says_so_and_needs_room_for_the_artifact_only() {
    let (disk, directory) = (SmallDisk::mount("64m"), tempfile::tempdir().expect("a temporary directory"));
    let ranges = Ranges::claim();
    let [_, pods, _, services] = ranges.args() else { panic!("two ranges with their flags") };
    let begin = StartMode::InitWith(vec!["--service-cidr".into(), services.clone()]);
    let server = Server::start(&directory.path().join("server"), &begin).expect("it starts");
    let (api, token) = (server.api(), token(&server, "node"));
    let joining = ["--server", &api, "--token", &token, "--name", "n1", "--pod-cidr", pods];
    // Only memory has a threshold; otherwise the node would admit no pods.
    let data_dir = disk.path().join("node");
    let _node = Node::start(&data_dir, &[&joining[..], &["--eviction-hard=memory.available<1Mi"]].concat());
    let hello = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/hello.wasm");
    server.isopod(&["push", hello, "registry.local/hello:v1"]).ok();
    let mut ballast = fs::File::create(disk.path().join("ballast")).expect("there is space for it");
    while ballast.write_all(&[0; 4096]).is_ok() {}

    let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: late}\nspec: {automountServiceAccountToken: false, containers: [{name: c, image: 'registry.local/hello:v1'}]}";
    server.kubectl_with(&["apply", "-f", "-"], pod).ok();
    let why = "No space left on device";
    eventually("the pod waits for space", || {
        let waiting = "jsonpath={.status.containerStatuses[0].state.waiting}";
        let waiting = server.kubectl(&["get", "pod", "late", "-o", waiting]).ok();
        if waiting.contains("ErrImagePull") && waiting.contains(why) { Ok(()) } else { Err(waiting) }
    });
    // Enough space for the artifact, but not for its compiled code.
    let length = ballast.metadata().expect("it is there").len();
    ballast.set_len(length - (200 << 10)).expect("a file can be cut");
    server.kubectl(&["wait", "pod", "late", "--for=condition=Ready", "--timeout=60s"]).ok();
    let kept = run(Command::new("find").arg(&data_dir).args(["-name", "*.cwasm"]), "").ok();
    assert_eq!(kept, "", "the code is in memory only");

    // A volume needs space too.
    while ballast.write_all(&[0; 4096]).is_ok() {}
    server.kubectl(&["create", "configmap", "settings", "--from-literal=colour=green"]).ok();
    let mounts =
        "volumeMounts: [{name: v, mountPath: /v}]}], volumes: [{name: v, configMap: {name: settings}}]}";
    let pod = pod.replace("late", "mounts").replace("'}]}", &format!("', {mounts}"));
    server.kubectl_with(&["apply", "-f", "-"], &pod).ok();
    eventually("the volume waits for space", || {
        let events = server.kubectl(&["events", "--for=pod/mounts"]).ok();
        if events.contains(&format!("volume \"v\" : {why}")) { Ok(()) } else { Err(events) }
    });
    ballast.set_len(0).expect("a file can be cut");
    server.kubectl(&["wait", "pod", "mounts", "--for=condition=Ready", "--timeout=60s"]).ok();
}
