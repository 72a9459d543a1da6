//! Spin applications: routes, headers, files, variables, stores and calls between components.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;

use isopod_tests::ask::guest;
use isopod_tests::command::run;
use isopod_tests::image_registry::sha256;
use isopod_tests::{Cluster, eventually};

use crate::run::{command, fetch};

const MANIFEST: &str = r#"
spin_manifest_version = 2
application = { name = "shop" }
variables = { greeting = { default = "hello" }, name = { required = true }, unset = { required = true } }

[[trigger.http]]
route = "/front/..."
component = "front"
[[trigger.http]]
route = "/users/:user_id/..."
component = "users"
[[trigger.http]]
route = { private = true }
component = "hidden"
[[trigger.http]]
route = "/teapot"
static_response = { status_code = 418, body = "short and stout" }

[component.front]
source = "guest.wasm"
environment = { WHO = "front" }
variables = { message = "{{ greeting }}, {{ name }}", missing = "{{ unset }}" }
files = ["site/**/*.txt", { source = "many", destination = "/data" }]
exclude_files = ["site/secret.txt"]
key_value_stores = ["default", "shared"]
allowed_outbound_hosts = ["http://hidden.spin.internal", "http://self"]

[component.users]
source = { url = "URL", digest = "DIGEST" }
environment = { WHO = "users" }
key_value_stores = ["shared"]

[component.hidden]
source = "guest.wasm"
environment = { WHO = "hidden" }
"#;

/// Serves a file to one request on loopback. Returns its URL.
fn serve_once(file: &Path) -> String {
    let (listener, content) = (TcpListener::bind("127.0.0.1:0").unwrap(), fs::read(file).unwrap());
    let url = format!("http://{}/guest.wasm", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", content.len()).unwrap();
        stream.write_all(&content).unwrap();
    });
    url
}

/// Writes the application, with `many` files of distinct content.
fn project(directory: &Path, many: usize) {
    let wasm = guest("spin2023");
    fs::copy(&wasm, directory.join("guest.wasm")).unwrap();
    let manifest = MANIFEST.replace("URL", &serve_once(&wasm)).replace("DIGEST", &sha256(&wasm));
    fs::write(directory.join("spin.toml"), manifest).unwrap();
    for name in ["site/deep", "many"] {
        fs::create_dir_all(directory.join(name)).unwrap();
    }
    for name in ["site/deep/a.txt", "site/secret.txt", "site/other.md"] {
        fs::write(directory.join(name), name).unwrap();
    }
    for number in 0..many {
        fs::write(directory.join(format!("many/{number}")), format!("{number:0200}")).unwrap();
    }
}

#[track_caller]
fn deploy(cluster: &Cluster, directory: &Path) -> String {
    let mut command = command(cluster, &["run", "--variable", "name=world"]);
    run(command.arg(directory).env("XDG_DATA_HOME", directory.join(".data")), "").ok()
}

#[test]
fn an_application_of_several_components_runs_as_one_container() {
    let (cluster, directory) = (Cluster::shared(), tempfile::tempdir().unwrap());
    project(directory.path(), 2);
    let printed = deploy(&cluster, directory.path());
    let get = |path: &str| fetch(&printed, path, &["--header", "spin-path-match-role: admin"]);
    for (path, expected) in [
        ("front?env=WHO", "front"),
        ("users/7/a/b?env=WHO", "users"),
        ("teapot", "short and stout"),
        (".well-known/spin/health", "OK"),
        ("users/7/a/b?header=spin-path-info", "/a/b"),
        ("users/7/a/b?header=spin-component-route", "/users/:user_id"),
        ("users/7/a/b?header=spin-matched-route", "/users/:user_id/..."),
        ("users/7/a/b?header=spin-path-match-user-id", "7"),
        ("users/7/a/b?header=spin-path-match-role", "none"),
        ("front?variable=message", "hello, world"),
        ("front?file=/site/deep/a.txt", "site/deep/a.txt"),
        ("front?file=/data/1", &format!("{:0200}", 1)),
        ("front?count=default", "1"),
        ("front?count=shared", "1"),
        ("users/7?count=shared", "2"),
        ("front?send=http://hidden.spin.internal/x?env=WHO", "200 hidden"),
        ("front?send=/users/9?env=WHO", "200 users"),
    ] {
        assert_eq!(get(path), expected, "{path}");
    }
    let large = "x".repeat(100_000);
    let echoed = fetch(&printed, "front?send=http://hidden.spin.internal/", &["--data", &large]);
    assert!(echoed == format!("200 {large}"), "{echoed:.200}");

    let by_service = format!("front?send=http://shop.{}/teapot", cluster.namespace());
    for (path, expected) in [
        ("hidden", "no route"),
        ("front?file=/site/secret.txt", "NotFound"),
        ("front?file=/site/other.md", "NotFound"),
        ("front?file=/var/run/secrets/kubernetes.io/serviceaccount/token", "NotFound"),
        ("front?write=/site/deep/a.txt", "PermissionDenied"),
        ("users/7?file=/site/deep/a.txt", "Err"),
        ("users/7?count=default", "NoSuchStore"),
        ("users/7?variable=message", "Undefined"),
        ("users/7?variable=name", "Undefined"),
        ("users/7?env=SPIN_VARIABLE_NAME", "NotPresent"),
        ("front?variable=missing", "Undefined"),
        ("users/7?send=http://hidden.spin.internal/", "HttpRequestDenied"),
        (by_service.as_str(), "HttpRequestDenied"),
    ] {
        let (status, body) = cluster.get("shop", &format!("/{path}"));
        assert!(status >= 400 && (expected == "Err" || body.contains(expected)), "{path}: {status} {body}");
    }
    eventually("the log and the events name the remedies", || {
        let output =
            cluster.kubectl(&["logs", "deployment/shop"]).ok() + &cluster.kubectl(&["get", "events"]).ok();
        let remedies = ["allowed_outbound_hosts", "SPIN_VARIABLE_UNSET"];
        if remedies.iter().all(|remedy| output.contains(remedy)) { Ok(()) } else { Err(output) }
    });

    // This many files are packed as an archive. The download comes from the cache, and the store outlives the rollout.
    project(directory.path(), 450);
    let printed = deploy(&cluster, directory.path());
    assert_eq!(fetch(&printed, "front?file=/data/449", &[]), format!("{:0200}", 449));
    assert_eq!(fetch(&printed, "front?count=default", &[]), "2");
}

#[test]
fn spinkube_manifests_run_and_unsupported_applications_are_refused() {
    let (mut cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    project(directory.path(), 1);
    let mut push = command(&cluster, &["push"]);
    run(push.arg(directory.path()).arg("shop:v1").env("XDG_DATA_HOME", directory.path().join(".data")), "")
        .ok();
    cluster.apply(
        "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: wasmtime-spin-v2}, handler: spin}",
    );
    cluster.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: shop, labels: {app: shop}}, spec: {runtimeClassName: wasmtime-spin-v2,
          containers: [{name: c, image: 'registry.local/shop:v1', command: [/], env: [{name: SPIN_VARIABLE_NAME, value: kube}],
          readinessProbe: {httpGet: {path: /.well-known/spin/health, port: 80}}}]}}",
    );
    cluster.kubectl(&["expose", "pod", "shop", "--port=80"]).ok();
    assert_eq!(cluster.await_response("shop", "/front?variable=message"), "hello, kube");
    cluster.kill_and_restart();
    assert_eq!(cluster.await_response("shop", "/front?file=/site/deep/a.txt"), "site/deep/a.txt");

    let manifest = directory.path().join("spin.toml");
    for (text, expected) in [
        (
            format!("{MANIFEST}[[trigger.redis]]\ncomponent = \"front\""),
            "unsupported Spin triggers {\"redis\"}",
        ),
        (MANIFEST.replace("component = \"users\"", "component = \"nobody\""), "no component \"nobody\""),
        (
            MANIFEST.replace(
                "component = \"users\"",
                "component = \"users\"\ndependencies.middleware = [{ component = \"hidden\" }]",
            ),
            "middleware",
        ),
        (MANIFEST.replace("[component.users]", "[component.users"), "line "),
    ] {
        fs::write(&manifest, text).unwrap();
        let error = cluster.isopod(&["run", &manifest.display().to_string()]).err();
        assert!(error.contains(expected), "{error}");
    }
    let old = directory.path().join("old.wasm");
    let module = r#"(module (func (export "_start")) (func (export "handle-http-request")))"#;
    fs::write(&old, wat::parse_str(module).unwrap()).unwrap();
    let error = cluster.isopod(&["run", &old.display().to_string()]).err();
    assert!(error.contains("cannot be run") && error.contains("ABI of Spin 1"), "{error}");
}
