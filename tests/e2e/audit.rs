//! The audit log records requests in the format of Kubernetes (docs/audit.md).

use std::fs;
use std::path::Path;

use isopod_tests::control_plane::{ControlPlane, Server, StartMode};
use isopod_tests::disk::SmallDisk;
use isopod_tests::eventually;
use isopod_tests::lan::succeeded;
use serde_json::{Value, json};

const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitManagedFields: true
rules:
- {level: None, resources: [{group: '', resources: [services]}]}
- {level: RequestResponse, resources: [{group: '', resources: [configmaps]}]}
- {level: Metadata, omitStages: [RequestReceived]}
";

/// Waits for an event in which each JSON pointer has its value.
#[track_caller]
pub(crate) fn await_event(log: &Path, fields: &[(&str, &str)]) -> Value {
    eventually(&format!("an event with {fields:?}"), || {
        let text = fs::read_to_string(log).unwrap_or_default();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let mut events = lines.map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
        let has =
            |event: &Value, (at, value): &(&str, &str)| event.pointer(at).is_some_and(|own| own == value);
        events.find(|event| fields.iter().all(|field| has(event, field))).ok_or_else(|| text.clone())
    })
}

#[test]
fn requests_are_audited_as_the_policy_says_and_the_log_rotates() {
    let directory = tempfile::tempdir().unwrap();
    let (policy, log) = (directory.path().join("policy.yaml"), directory.path().join("logs/audit.log"));
    let flags = vec![
        format!("--audit-policy-file={}", policy.display()),
        format!("--audit-log-path={}", log.display()),
        "--audit-log-maxsize=1".to_owned(),
        "--audit-log-maxbackup=1".to_owned(),
    ];
    fs::write(&policy, POLICY.replace("level: None", "level: Nothing")).unwrap();
    let error =
        Server::start(&directory.path().join("refused"), &StartMode::InitWith(flags.clone())).err().unwrap();
    assert!(error.contains("policy.yaml") && error.contains("unknown variant `Nothing`"), "{error}");
    assert!(!directory.path().join("refused").exists());
    fs::write(&policy, POLICY).unwrap();
    let plane = ControlPlane::init(flags);
    let server = &plane.servers[0];
    let kubectl = |line: &str| server.kubectl(&line.split(' ').collect::<Vec<_>>());

    kubectl("get services").ok();
    kubectl("create configmap settings --from-literal=a=b").ok();
    let created = await_event(&log, &[("/objectRef/name", "settings"), ("/stage", "ResponseComplete")]);
    let reference =
        json!({"resource": "configmaps", "namespace": "default", "name": "settings", "apiVersion": "v1"});
    assert_eq!((&created["apiVersion"], &created["objectRef"]), (&json!("audit.k8s.io/v1"), &reference));
    assert_eq!(
        (&created["sourceIPs"], &created["responseStatus"]["code"]),
        (&json!(["127.0.0.1"]), &json!(201))
    );
    assert_eq!(created["user"]["username"], "isopod-admin");
    assert_eq!(created["requestObject"]["data"], created["responseObject"]["data"]);
    assert_eq!(created["requestObject"]["data"]["a"], "b");
    assert!(created["responseObject"]["metadata"]["managedFields"].is_null());
    await_event(&log, &[("/auditID", created["auditID"].as_str().unwrap()), ("/stage", "RequestReceived")]);

    kubectl("create secret generic password --from-literal=a=b").ok();
    let secret = await_event(&log, &[("/objectRef/name", "password"), ("/level", "Metadata")]);
    assert!(secret["requestObject"].is_null() && secret["responseObject"].is_null());
    kubectl("get deployments --as jane").err();
    let denied =
        await_event(&log, &[("/impersonatedUser/username", "jane"), ("/objectRef/apiGroup", "apps")]);
    assert_eq!((&denied["verb"], &denied["responseStatus"]["reason"]), (&json!("list"), &json!("Forbidden")));
    assert_eq!(denied["annotations"]["authorization.k8s.io/decision"], "forbid");
    kubectl("get --raw /api/v1/pods?watch=true&timeoutSeconds=1").ok();
    for stage in ["ResponseStarted", "ResponseComplete"] {
        await_event(&log, &[("/verb", "watch"), ("/stage", stage)]);
    }
    server.isopod(&["snapshot", "save", directory.path().join("snapshot").to_str().unwrap()]).ok();
    await_event(&log, &[("/objectRef/resource", "snapshot"), ("/objectRef/apiGroup", "isopod.dev")]);
    kubectl("label namespace default pod-security.kubernetes.io/audit=restricted").ok();
    kubectl("run lax --image=registry.local/none:v1").ok();
    let pod = await_event(&log, &[("/objectRef/name", "lax"), ("/verb", "create")]);
    assert!(pod["annotations"]["pod-security.kubernetes.io/audit-violations"].is_string(), "{pod}");
    assert!(!fs::read_to_string(&log).unwrap().contains("\"resource\":\"services\""));

    for name in ["a", "b", "c", "d"] {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": "x".repeat(300_000)}});
        server.kubectl_with(&["create", "-f", "-"], &map.to_string()).ok();
    }
    await_event(&log, &[("/objectRef/name", "d"), ("/stage", "ResponseComplete")]);
    let sizes =
        fs::read_dir(log.parent().unwrap()).unwrap().map(|file| file.unwrap().metadata().unwrap().len());
    assert_eq!(sizes.map(|size| size <= 1 << 20).collect::<Vec<_>>(), [true, true]);
}

#[test]
#[ignore = "needs root"]
fn a_full_audit_disk_loses_no_event_and_spares_administrators() {
    let disk = SmallDisk::mount("256k");
    let (log, ballast) = (disk.path().join("audit.log"), disk.path().join("ballast"));
    let flags =
        vec![format!("--audit-log-path={}", log.display()), "--audit-log-on-failure=reject".to_owned()];
    let plane = ControlPlane::init(flags);
    let server = &plane.servers[0];
    let data_dir = server.data_dir().to_str().unwrap();
    let jane = server.data_dir().with_extension("jane");
    fs::write(&jane, server.isopod(&["kubeconfig", "--data-dir", data_dir, "--user", "jane"]).ok()).unwrap();
    let as_jane = || server.kubectl(&["--kubeconfig", jane.to_str().unwrap(), "get", "--raw", "/api"]);
    as_jane().ok();

    fs::write(&ballast, vec![0; 1 << 20]).unwrap_err();
    let error = eventually("requests are rejected", || {
        Some(as_jane()).filter(|own| !own.success).ok_or_else(String::new)
    });
    assert!(error.stderr.contains("audit.log: No space left"), "{}", error.stderr);
    server.kubectl(&["create", "configmap", "meanwhile"]).ok();
    fs::remove_file(&ballast).unwrap();
    await_event(&log, &[("/objectRef/name", "meanwhile")]);
    eventually("requests are served", || succeeded(as_jane()));
    let metrics = server.kubectl(&["get", "--raw", "/metrics"]).ok();
    assert!(metrics.contains("\napiserver_audit_error_total 0"));
}
