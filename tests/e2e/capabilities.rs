//! Components built with the Spin and wasmCloud SDKs reach configuration, key-value stores, databases and blob stores.
//!
//! The routes of the guests are described in `tests/guests/route.rs`.

mod backends;
mod backups;
mod blobs;
mod key_value;
mod postgres;
mod sqlite;

use isopod_tests::{Cluster, eventually};
use serde_json::{Value, json};

/// A Deployment of one test guest, behind a Service.
struct App<'a> {
    cluster: &'a Cluster,
    name: &'a str,
}

impl<'a> App<'a> {
    /// Deploys `guest` with a writable volume at `/data`, and waits until it responds.
    fn deploy(
        cluster: &'a Cluster,
        name: &'a str,
        guest: &str,
        annotations: &Value,
        mut container: Value,
    ) -> Self {
        cluster.push_guest(guest);
        container["name"] = json!("app");
        container["image"] = json!(format!("registry.local/{guest}:v1"));
        container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        let labels = json!({"app": name});
        let spec = json!({"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]});
        let template = json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": spec});
        let items = json!([
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
             "spec": {"selector": {"matchLabels": labels}, "template": template}},
            {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
             "spec": {"selector": labels, "ports": [{"port": 80}]}},
        ]);
        cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
        cluster.await_response(name, "/");
        Self { cluster, name }
    }

    fn call(&self, words: &[&str]) -> (u16, String) {
        let encode = |byte: u8| {
            if byte.is_ascii_alphanumeric() { char::from(byte).to_string() } else { format!("%{byte:02X}") }
        };
        let path: String =
            words.iter().map(|word| format!("/{}", word.bytes().map(encode).collect::<String>())).collect();
        self.cluster.get(self.name, &path)
    }

    /// The result of a call that must succeed.
    #[track_caller]
    fn ok(&self, words: &[&str]) -> String {
        let (status, body) = self.call(words);
        assert_eq!(status, 200, "{words:?}: {body}\n{}", self.log());
        body
    }

    /// Makes a call that must return an error containing `expected`.
    #[track_caller]
    fn fails(&self, words: &[&str], expected: &str) {
        let (status, body) = self.call(words);
        assert!(status == 500 && body.contains(expected), "{words:?}: {status} {body}\n{}", self.log());
        assert!(!body.contains(backends::WRONG_PASSWORD), "{body}");
    }

    fn log(&self) -> String {
        self.cluster.kubectl(&["logs", &format!("deployment/{}", self.name)]).stdout
    }

    /// Waits until the log contains `expected`, and checks that it contains no password.
    #[track_caller]
    fn await_log(&self, expected: &str) {
        let log = eventually(&format!("the log says {expected:?}"), || {
            let log = self.log();
            if log.contains(expected) { Ok(log) } else { Err(log) }
        });
        assert!(!log.contains(backends::PASSWORD) && !log.contains(backends::WRONG_PASSWORD), "{log}");
    }
}

fn secret(cluster: &Cluster, name: &str, data: &Value) {
    cluster.apply(
        &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data})
            .to_string(),
    );
}

#[test]
fn components_read_configuration_and_write_to_the_log() {
    let cluster = Cluster::shared();
    cluster
        .kubectl(&[
            "create",
            "configmap",
            "settings",
            "--from-literal=log.level=debug",
            "--from-literal=region=eu",
        ])
        .ok();
    secret(&cluster, "keys", &json!({"SPIN_VARIABLE_API_KEY": "from-secret"}));
    let container = json!({
        "env": [{"name": "SPIN_VARIABLE_GREETING", "value": "hello"}],
        "envFrom": [{"configMapRef": {"name": "settings"}}, {"secretRef": {"name": "keys"}}],
    });
    let [spin2, spin3, wasmcloud] = ["spin2", "spin3", "wasmcloud"]
        .map(|guest| App::deploy(&cluster, guest, guest, &json!({}), container.clone()));
    for app in [&spin2, &spin3] {
        assert_eq!(
            ["greeting", "api_key", "region"].map(|name| app.ok(&["variable", name])),
            ["hello", "from-secret", "eu"]
        );
        app.fails(&["variable", "Not-Valid"], "InvalidName");
        app.fails(&["variable", "absent"], "Undefined");
        app.await_log("variable \"absent\": not defined: set SPIN_VARIABLE_ABSENT");
    }
    for app in [&spin2, &wasmcloud] {
        assert_eq!(
            ["log.level", "greeting", "absent"].map(|key| app.ok(&["config", key])),
            ["debug", "hello", "none"]
        );
    }
    let all = r#"[("SPIN_VARIABLE_API_KEY", "from-secret"), ("SPIN_VARIABLE_GREETING", "hello"), ("log.level", "debug"), ("region", "eu")]"#;
    assert_eq!(wasmcloud.ok(&["config"]), all);
    wasmcloud.ok(&["log", "checkout", "cart is empty"]);
    wasmcloud.await_log("WARN checkout: cart is empty\n");
}
