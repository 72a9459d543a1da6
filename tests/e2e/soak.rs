//! Repeatedly creating and deleting pods leaks nothing in the process. `bench/src/soak.rs` is a longer, more detailed
//! version.

use isopod_tests::{Cluster, Options, eventually};
use serde_json::json;

use crate::kubectl::deploy_hello;

/// Pods created and deleted per round.
const PODS: usize = 100;
const ROUNDS: usize = 10;
/// Rounds after which caches, pools and the store's history have reached their steady size.
const WARM: usize = 4;
/// Padding in each pod, so that the history soon reaches its size limit and a leaked pod is noticeable.
const BALLAST_BYTES: usize = 60_000;

/// The process's resource usage.
#[derive(Debug)]
struct Usage {
    descriptors: usize,
    threads: usize,
    /// Resident memory, excluding file-backed pages, which the kernel may load and reclaim at any time.
    memory_kib: usize,
}

impl Usage {
    fn by(cluster: &Cluster) -> Usage {
        let process = format!("/proc/{}", cluster.pid());
        let status = std::fs::read_to_string(format!("{process}/status")).expect("the kernel tells");
        let number = |name: &str| {
            let found = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
            found.and_then(|number| number.parse().ok()).expect("the process lives")
        };
        Usage {
            descriptors: std::fs::read_dir(format!("{process}/fd")).expect("the kernel tells").count(),
            threads: number("Threads:"),
            memory_kib: number("RssAnon:"),
        }
    }

    /// Whether usage has not grown from `before`, apart from normal fluctuation.
    fn is_about(&self, before: &Usage) -> bool {
        // Two thread pools for CPU-bound guests start when the first guest appears to be CPU-bound.
        let for_guests = 2 * std::thread::available_parallelism().map_or(1, usize::from);
        self.descriptors <= before.descriptors + 16
            && self.threads <= before.threads + for_guests + 16
            && self.memory_kib <= before.memory_kib + 24 * 1024
    }
}

/// Runs kubectl in the namespace of the sample.
#[track_caller]
fn kubectl(cluster: &Cluster, args: &[&str]) -> String {
    cluster.kubectl(&[&["-n", "hello"], args].concat()).ok()
}

/// Scales up. Each pod runs an instance for its probe.
fn scale_up(cluster: &Cluster) {
    kubectl(cluster, &["scale", "deployment/hello", &format!("--replicas={PODS}")]);
    let ready = format!("--for=jsonpath={{.status.readyReplicas}}={PODS}");
    kubectl(cluster, &["wait", "deployment/hello", &ready, "--timeout=60s"]);
}

fn scale_down(cluster: &Cluster) {
    kubectl(cluster, &["scale", "deployment/hello", "--replicas=0"]);
    eventually("the pods are gone", || {
        let first = kubectl(cluster, &["get", "--raw", "/api/v1/namespaces/hello/pods?limit=1"]);
        let first: serde_json::Value = serde_json::from_str(&first).expect("a list");
        if first["items"] == json!([]) { Ok(()) } else { Err(first["items"][0]["status"].to_string()) }
    });
    // Events are meant to stay for an hour, so delete them to expose real leaks.
    kubectl(cluster, &["delete", "--raw", "/api/v1/namespaces/hello/events"]);
}

#[test]
fn pods_that_come_and_go_leave_no_descriptors_threads_or_memory() {
    // Otherwise the allocator of an idle process may retain free pages indefinitely.
    let env = vec![("MIMALLOC_PURGE_DELAY".to_owned(), "0".to_owned())];
    let cluster = Cluster::with(Options { env, ..Options::default() });
    deploy_hello(&cluster);
    scale_down(&cluster);
    let metadata = json!({"annotations": {"ballast": "x".repeat(BALLAST_BYTES)}});
    let patch = json!({"spec": {"template": {"metadata": metadata}}}).to_string();
    kubectl(&cluster, &["patch", "deployment/hello", "-p", &patch]);
    let rounds = (0..ROUNDS).map(|_| {
        scale_up(&cluster);
        scale_down(&cluster);
        Usage::by(&cluster)
    });
    let rounds: Vec<Usage> = rounds.collect();
    // Blocking threads and free memory are released after a few seconds.
    eventually("the process has what it had when it was warm", || {
        let now = Usage::by(&cluster);
        if now.is_about(&rounds[WARM - 1]) { Ok(()) } else { Err(format!("{now:?} after {rounds:#?}")) }
    });
}
