//! The system clock is changed while a cluster runs: pods start, restart and terminate unaffected.

use isopod_tests::clock::Clock;
use isopod_tests::command::isopod;
use isopod_tests::lan::{CLIENT, Lan};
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
    cluster.await_response("serves", "/");
    cluster.await_event("crash", "BackOff");
    // Never earlier than the start of the certificates' validity, which is minutes ago.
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
        cluster.await_response("serves", "/");
        let ready = "{.status.conditions[?(@.type==\"Ready\")].status}";
        assert_eq!(cluster.field("node/isopod", ready), "True", "{seconds} seconds off");
    }
    assert_eq!(cluster.field("pod/serves", RESTARTS), "0");
}

#[test]
#[ignore = "needs root"]
fn nodes_that_start_with_a_wrong_clock_recover_when_it_is_corrected() {
    let (mut lan, clocks) = (Lan::new(2), [Clock::new(), Clock::new()]);
    let program = |clock: &Clock| {
        let (name, library) = clock.variable();
        vec!["env".into(), format!("{name}={}", library.display()).into(), isopod()]
    };
    lan.program = program(&clocks[0]);
    lan.member(1, &["--with-node", "--docker=none", "--name=n1"]);
    lan.program = program(&clocks[1]);
    lan.node(2, &[]);
    lan.push("hello");
    lan.k(r#"run hello --image registry.local/hello:v1 --labels app=hello --overrides {"spec":{"nodeName":"n1","tolerations":[{"operator":"Exists"}]}}"#);
    lan.k("create service nodeport hello --tcp 80:80 --node-port 30080");
    lan.k(r#"patch service hello -p {"spec":{"ports":[{"port":80,"appProtocol":"http"}]}}"#);
    let through_the_link = |lan: &Lan| lan.curl(CLIENT, &["192.0.2.2:30080"]);
    eventually("hello responds", || through_the_link(&lan));
    // The member issues postdated certificates to its node. The other node considers all certificates expired.
    for (process, clock, seconds) in [("m1", &clocks[0], 7200), ("n2", &clocks[1], 400 * 86_400)] {
        lan.kill(process);
        clock.set(seconds);
        lan.start(process);
        eventually("the link's error names the clock", || {
            let body = through_the_link(&lan).unwrap_or_else(|error| error);
            if body.contains("check the clocks") { Ok(()) } else { Err(body) }
        });
        clock.set(0);
        eventually("hello responds again", || through_the_link(&lan));
        lan.await_condition("node/n2", "Ready", "True");
    }
}
