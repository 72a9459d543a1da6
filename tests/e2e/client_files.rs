//! Files from Windows editors, unsupported keys, and a local cluster that is not running, as the CLI reports them.

use std::fs;
use std::path::Path;
use std::process::Command;

use isopod_tests::command::isopod;
use isopod_tests::{Cluster, Outcome, run};
use serde_json::{Value, json};

const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello");

fn windows(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

fn base64(flag: &str, text: &str) -> String {
    run(Command::new("base64").arg(flag), text).ok()
}

fn kubeconfig(cluster: &Value, user: &Value) -> String {
    let config = json!({
        "current-context": "a",
        "contexts": [{ "name": "a", "context": { "cluster": "a", "user": "a" } }],
        "clusters": [{ "name": "a", "cluster": cluster }],
        "users": [{ "name": "a", "user": user }],
    });
    format!("{config:#}\n")
}

/// Runs the CLI with `home` as its home and working directory.
fn isopod_in(home: &Path, line: &str) -> Outcome {
    let mut command = Command::new(isopod());
    command.env_remove("KUBECONFIG").env_remove("XDG_DATA_HOME").env("HOME", home);
    run(command.current_dir(home).args(line.split(' ')), "")
}

#[test]
fn a_kubeconfig_and_its_files_may_have_byte_order_marks_and_crlf() {
    let (cluster, home) = (Cluster::shared(), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| fs::write(home.path().join(name), windows(text)).unwrap();
    let admin = cluster.kubectl(&["config", "view", "--raw", "--flatten", "--minify", "-o", "json"]).ok();
    let admin: Value = serde_json::from_str(&admin).unwrap();
    let mut data = [admin["clusters"][0]["cluster"].clone(), admin["users"][0]["user"].clone()];
    let mut files = [json!({ "server": data[0]["server"] }), json!({})];
    for (part, name) in [(0, "certificate-authority"), (1, "client-certificate"), (1, "client-key")] {
        let field = &mut data[part][format!("{name}-data")];
        let pem = base64("-d", field.as_str().unwrap());
        *field = base64("-w0", &windows(&pem)).into();
        write(name, &pem);
        files[part][name] = name.into();
    }
    cluster.kubectl(&["create", "serviceaccount", "ci"]).ok();
    let account = format!("--serviceaccount={}:ci", cluster.namespace());
    cluster.kubectl(&["create", "rolebinding", "ci", "--clusterrole=cluster-admin", &account]).ok();
    write("token", &(cluster.kubectl(&["create", "token", "ci"]).ok() + "\n"));

    let get = format!("get serviceaccount ci -n {} --kubeconfig config", cluster.namespace());
    for [server, user] in [data, [files[0].clone(), json!({ "tokenFile": "token" })], files] {
        write("config", &kubeconfig(&server, &user));
        isopod_in(home.path(), &get).ok();
    }
}

#[test]
fn an_unsupported_client_key_is_refused_with_the_supported_types() {
    let home = tempfile::tempdir().unwrap();
    let generate =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=a -keyout key -out crt";
    run(Command::new("openssl").current_dir(home.path()).args(generate.split(' ')), "").ok();
    let user = json!({ "client-certificate": "crt", "client-key": "key" });
    fs::write(home.path().join("config"), kubeconfig(&json!({ "server": "https://127.0.0.1:1" }), &user))
        .unwrap();
    let error = isopod_in(home.path(), "get pods --kubeconfig config").err();
    assert!(error.contains("client-key is not supported") && error.contains("P-256 or P-384"), "{error}");
}

#[test]
fn projects_and_configuration_files_may_have_byte_order_marks_and_crlf() {
    let home = tempfile::tempdir().unwrap();
    let build = format!("command = '''\ncp {SAMPLE}/hello.wasm OUTPUT\ntrue\n'''\n");
    let spin = "spin_manifest_version = 2\napplication.name = 'a'\ntrigger.http = [{route = '/', component = 'a'}]\n";
    for (name, text) in [
        ("isopod.toml", format!("[build]\noutput = 'OUTPUT'\n{build}")),
        ("spin.toml", format!("{spin}[component.a]\nsource = 'OUTPUT'\n[component.a.build]\n{build}")),
    ] {
        fs::write(home.path().join(name), windows(&text.replace("OUTPUT", &format!("{name}.wasm")))).unwrap();
        isopod_in(home.path(), &format!("inspect ./{name}")).ok();
    }
    fs::write(home.path().join("server.toml"), windows("data-dir = 'data'\nelection-timeout = '1.5s'\n"))
        .unwrap();
    let token = windows(&format!("abcdef.0123456789abcdef.{}\n", "0".repeat(64)));
    isopod_in(
        home.path(),
        &format!("server --config server.toml --check-config --join 127.0.0.1:1 --token {token}"),
    )
    .ok();
}

#[test]
fn a_local_cluster_that_is_not_running_gets_one_line_that_says_how_to_start_it() {
    let home = tempfile::tempdir().unwrap();
    let error = isopod_in(home.path(), "get pods").err();
    assert_eq!(error, "error: no cluster found: start one with `isopod dev`, or pass --kubeconfig\n");

    let data_dir = home.path().join(".local/share/isopod");
    fs::create_dir_all(&data_dir).unwrap();
    let server = json!({ "server": "https://127.0.0.1:1", "insecure-skip-tls-verify": true });
    fs::write(data_dir.join("admin.kubeconfig"), kubeconfig(&server, &json!({}))).unwrap();
    for name in ["hello.wasm", "hello.yaml"] {
        fs::copy(Path::new(SAMPLE).join(name), home.path().join(name)).unwrap();
    }
    let commands = "run hello.wasm,run registry.local/a:v1,push hello.wasm,image list,inspect registry.local/a:v1,\
                    apply -f hello.yaml,get pods,get widgets,logs a,delete pod a,why pod/a,why http://a.test/,\
                    dashboard --no-open,kv list,tenant create a,member list,token list,ca status,\
                    backup save file,snapshot save file";
    for line in commands.split(',') {
        assert_eq!(
            isopod_in(home.path(), line).err(),
            "error: cannot connect to https://127.0.0.1:1 (Connection refused): start a local cluster with `isopod dev`\n",
            "{line}"
        );
    }
}
