//! Eviction of pods from unresponsive nodes.

use isopod_tests::eventually;
use isopod_tests::lan::Lan;

use crate::addresses::await_output;

/// A StatefulSet, and a Deployment with a ReadWriteOnce volume that every node could mount.
const OWNERS: &str = "
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: c, image: 'registry.local/hello:v1'}]}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: DIRECTORY, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], storageClassName: '', resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: writer}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      containers: [{name: c, image: 'registry.local/hello:v1', volumeMounts: [{name: data, mountPath: /data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";
const RUNNING_ON: &str =
    "get pods --field-selector=status.phase=Running -o jsonpath={.items[*].spec.nodeName}";

#[test]
#[ignore = "needs root"]
fn a_silent_node_keeps_names_and_volumes_until_it_is_out_of_service() {
    let mut lan = Lan::new(2);
    lan.member(1, &["--node-monitor-grace-period=20s"]);
    lan.node(2, &[]);
    lan.push("hello");
    lan.apply(&OWNERS.replace("DIRECTORY", &lan.path("shared").to_string_lossy()));
    await_output(&lan, RUNNING_ON, "n2 n2");
    lan.node(1, &[]);
    lan.hosts.isolate(2);
    lan.await_condition("pod/db-0", "DisruptionTarget", "True");
    eventually("the replacement waits for the volume", || {
        let messages = lan.k("get pods -l app=writer -o jsonpath={..message}");
        if messages.contains("ReadWriteOnce volume") { Ok(()) } else { Err(messages) }
    });
    assert_eq!(lan.k("get pods --field-selector=spec.nodeName=n1 -o name"), "");
    lan.kill("n2");
    lan.k("taint node n2 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute");
    await_output(&lan, RUNNING_ON, "n1 n1");
}

#[test]
#[ignore = "needs root"]
fn nodes_are_evicted_at_the_configured_rate() {
    let mut lan = Lan::new(3);
    lan.member(1, &["--node-eviction-rate=0.001", "--node-monitor-grace-period=30s"]);
    for host in [2, 3, 1] {
        lan.node(host, &[]);
    }
    let effects = |node: &str| format!("get node {node} -o jsonpath={{.spec.taints[*].effect}}");
    lan.kill("n2");
    await_output(&lan, &effects("n2"), "NoSchedule NoExecute");
    lan.kill("n3");
    lan.await_condition("node/n3", "Ready", "Unknown");
    assert_eq!(lan.k(&effects("n3")), "NoSchedule");
    // A node that is back no longer counts against the limit.
    lan.start("n2");
    await_output(&lan, &effects("n3"), "NoSchedule NoExecute");
}

#[test]
#[ignore = "needs root"]
fn a_node_that_is_killed_and_restarted_with_its_member_keeps_its_pods() {
    let mut lan = Lan::new(2);
    lan.member(1, &["--with-node", "--docker=none", "--name=n1"]);
    lan.push("hello");
    lan.apply(&OWNERS.replace("DIRECTORY", &lan.path("shared").to_string_lossy()));
    await_output(&lan, RUNNING_ON, "n1 n1");
    lan.node(2, &[]);
    lan.start("m1");
    await_output(&lan, "get pods -o jsonpath={..restartCount}{..deletionTimestamp}", "1 1");
    assert_eq!(lan.k(RUNNING_ON), "n1 n1");
}
