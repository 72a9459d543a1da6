//! Somebody sets the machine's clock while a cluster runs: pods start, restart and end as if nothing had happened.

use isopod_tests::clock::Clock;
use isopod_tests::{Cluster, Options, eventually};

const RESTARTS: &str = "{.status.containerStatuses[0].restartCount}";

#[test]
fn pods_live_on_when_the_clock_is_set() {
    let clock = Clock::new();
    let (name, library) = clock.variable();
    let env = vec![(name.to_owned(), library.display().to_string())];
    let cluster = Cluster::with(Options { env, ..Options::default() });
    for guest in ["tool", "unruly"] {
        cluster.push_guest(guest);
    }
    cluster.apply(
        "
apiVersion: v1
kind: Pod
metadata: {name: crash}
spec: {containers: [{name: c, image: 'registry.local/tool:v1', args: [exit, '1']}]}
---
apiVersion: v1
kind: Pod
metadata: {name: serves, labels: {app: serves}}
spec: {containers: [{name: c, image: 'registry.local/unruly:v1'}]}
---
apiVersion: v1
kind: Service
metadata: {name: serves}
spec: {selector: {app: serves}, ports: [{port: 80}]}
",
    );
    cluster.await_answer("serves", "/");
    cluster.await_event("crash", "BackOff");
    // No further back than the certificates reach, which are minutes old.
    for (round, seconds) in [3600, 0, -500].into_iter().enumerate() {
        let restarts = cluster.field("pod/crash", RESTARTS);
        clock.set(seconds);
        eventually("the container is started again", || {
            let now = cluster.field("pod/crash", RESTARTS);
            if now == restarts { Err(now) } else { Ok(()) }
        });
        let pod = format!("new-{round}");
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {pod}}}, spec: {{containers: [{{name: c, image: 'registry.local/unruly:v1'}}]}}}}"
        ));
        cluster.await_ready(&pod);
        cluster.kubectl(&["delete", "pod", &pod, "--timeout=60s"]).ok();
        cluster.await_answer("serves", "/");
        let ready = "{.status.conditions[?(@.type==\"Ready\")].status}";
        assert_eq!(cluster.field("node/isopod", ready), "True", "{seconds} seconds off");
    }
    assert_eq!(cluster.field("pod/serves", RESTARTS), "0");
}
