//! `kubectl logs` with each of its options, for a Docker container that has run twice and whose node was killed, for
//! one that waits for its next run, and for one with no output.

use std::process::Stdio;

use isopod_tests::dockerd::Dockerd;
use isopod_tests::{Cluster, eventually};

use super::docker;

/// Fails on the first run, then runs until `/v/end` exists. It sleeps because kubectl sends times in whole seconds.
const SCRIPT: &str = "if [ ! -e /v/ran ]; then echo > /v/ran; echo one; sleep 2; echo two; echo three; exit 1; fi; \
                      echo begins; echo why >&2; until [ -e /v/end ]; do sleep 1; done; echo ends";

#[test]
#[ignore = "needs root"]
fn kubectl_reads_the_part_of_a_log_that_it_asks_for() {
    let daemon = Dockerd::start();
    let mut cluster = docker::cluster(&daemon);
    let (mounts, volumes) =
        ("    volumeMounts: [{name: v, mountPath: /v}]", "  volumes: [{name: v, emptyDir: {}}]");
    docker::run_script(&cluster, "says", SCRIPT, mounts, &format!("  restartPolicy: OnFailure\n{volumes}"));
    cluster.await_field("pod/says", "{.status.containerStatuses[0].restartCount}", "1");
    eventually("both lines of the second run are there", || {
        let log = cluster.kubectl(&["logs", "says"]).ok();
        if log.lines().count() == 2 { Ok(()) } else { Err(log) }
    });
    let logs = |options: &[&str]| cluster.kubectl(&[&["logs", "says"], options].concat()).ok();

    assert_eq!(logs(&["--previous"]), "one\ntwo\nthree\n");
    assert_eq!(logs(&["--previous", "--tail=2"]), "two\nthree\n");
    assert_eq!(logs(&["--previous", "--limit-bytes=6"]), "one\ntw");
    assert_eq!(logs(&["--previous", "--since=1h"]), "one\ntwo\nthree\n");
    let timed = logs(&["--previous", "--timestamps"]);
    let second = timed.lines().nth(1).and_then(|line| line.strip_suffix(" two"));
    let since = format!("--since-time={}", second.unwrap_or_else(|| panic!("{timed}")));
    assert_eq!(logs(&["--previous", &since]), "two\nthree\n");
    let errors = cluster.curl_api(&[], "/api/v1/namespaces/default/pods/says/log?stream=Stderr");
    assert_eq!(errors, "why\n");

    // Output from before and after the node was killed appears exactly once.
    cluster.kill_and_restart();
    cluster.await_ready("says");
    let mut follow = cluster.kubectl_command();
    follow.args(["logs", "-f", "says"]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let follow = follow.spawn().expect("kubectl starts");
    cluster.kubectl(&["exec", "says", "--", "sh", "-c", "echo > /v/end"]).ok();
    let followed = follow.wait_with_output().expect("kubectl ends with the container");
    let mut lines: Vec<&str> = std::str::from_utf8(&followed.stdout).expect("text").lines().collect();
    assert_eq!(lines.pop(), Some("ends"));
    lines.sort_unstable();
    assert_eq!(lines, ["begins", "why"]);
}

#[test]
fn the_previous_log_of_a_container_that_waits_is_that_of_its_last_crash() {
    let cluster = Cluster::shared();
    cluster.push_guest("tool");
    // With its namespace and UID, this exceeds the length limit of a directory name.
    let name = &"long".repeat(60);
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}},
          spec: {{containers: [{{name: c, image: 'registry.local/tool:v1', args: [trap]}}]}}}}"
    ));
    eventually("both logs are of the same run", || {
        cluster.await_field(
            &format!("pod/{name}"),
            "{.status.containerStatuses[0].state.waiting.reason}",
            "CrashLoopBackOff",
        );
        let [last, previous] = ["--previous=false", "--previous"]
            .map(|which| cluster.kubectl(&["logs", name, "--timestamps", which]).ok());
        if !last.is_empty() && last == previous { Ok(()) } else { Err(format!("{last}\n{previous}")) }
    });
}

#[test]
fn the_log_of_a_container_that_said_nothing_is_empty_after_a_restart_of_the_node() {
    let mut cluster = Cluster::start();
    cluster.push_guest("tool");
    cluster.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: quiet},
          spec: {restartPolicy: Never, containers: [{name: c, image: 'registry.local/tool:v1', args: [exit, '0']}]}}",
    );
    cluster.await_field("pod/quiet", "{.status.phase}", "Succeeded");
    cluster.kill_and_restart();
    let log = eventually("the node answers for the pod", || {
        let asked = cluster.kubectl(&["logs", "quiet"]);
        if asked.success { Ok(asked.stdout) } else { Err(asked.stderr) }
    });
    assert_eq!(log, "");
}
