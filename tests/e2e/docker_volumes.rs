//! Mounts of Docker containers that the daemon could not create by itself.

use isopod_tests::dockerd::Dockerd;
use isopod_tests::eventually;

use super::docker::{SERVE, cluster, run_script};

#[test]
#[ignore = "needs root"]
fn volumes_are_mounted_below_a_config_map_which_still_follows_its_object() {
    let docker = Dockerd::start();
    let cluster = cluster(&docker);
    cluster.apply("{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {key: old}}");
    // The service account token is mounted below the last of these.
    let mounts = "
    volumeMounts:
    - {name: conf, mountPath: /conf/}
    - {name: disk, mountPath: conf/deep/disk}
    - {name: conf, mountPath: /none, subPath: no-key}
    - {name: conf, mountPath: /var/run/secrets}";
    let volumes = "  volumes: [{name: conf, configMap: {name: conf}}, {name: disk, emptyDir: {}}]";
    run_script(&cluster, "nested", &format!("echo kept > /conf/deep/disk/file; {SERVE}"), mounts, volumes);
    cluster.await_ready("nested");
    cluster.kubectl(&["patch", "configmap", "conf", "-p", r#"{"data": {"key": null, "other": "new"}}"#]).ok();
    let script = "ls /none; cat /conf/deep/disk/file /conf/other /var/run/secrets/kubernetes.io/serviceaccount/namespace";
    eventually("the container has the new files, and its other mounts", || {
        let seen = cluster.kubectl(&["exec", "nested", "--", "sh", "-c", script]);
        if seen.stdout == "kept\nnewdefault" { Ok(()) } else { Err(seen.stdout + &seen.stderr) }
    });
}
