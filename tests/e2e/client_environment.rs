//! How commands find and reach the cluster: kubeconfig lists, token files and proxies, as with kubectl.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use isopod_tests::command::{isopod, tool};
use isopod_tests::{Cluster, run};
use serde_json::{Value, json};

/// A proxy that connects every CONNECT to `target`. Returns its port and its request lines.
fn proxy(target: String) -> (u16, Receiver<String>) {
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let head: Vec<_> = BufReader::new(&client)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            drop(sender.send(head.concat()));
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            let server = TcpStream::connect(&target).unwrap();
            for (mut from, mut to) in
                [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)]
            {
                std::thread::spawn(move || {
                    drop((std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Write)))
                });
            }
        }
    });
    (port, requests)
}

#[test]
fn kubeconfigs_and_proxy_variables_work_as_with_kubectl() {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
    let admin: Value =
        serde_json::from_str(&cluster.kubectl(&["config", "view", "--raw", "-o", "json"]).ok()).unwrap();
    let (port, requests) = proxy(cluster.banner_field("api").replace("https://", ""));
    let url = format!("http://localhost:{port}");
    let write = |name: &str, cluster: Value, user: Option<Value>| {
        let mut config = admin.clone();
        config["clusters"][0]["cluster"]
            .as_object_mut()
            .unwrap()
            .extend(cluster.as_object().unwrap().clone());
        config["users"][0]["user"] = user.unwrap_or_else(|| admin["users"][0]["user"].clone());
        fs::write(directory.path().join(name), config.to_string()).unwrap();
    };
    write("admin", json!({}), None);
    write("named", json!({ "server": "https://api.test:6443", "tls-server-name": "kubernetes" }), None);
    write("proxied", json!({ "proxy-url": url }), None);
    write("closed", json!({ "server": "https://127.0.0.1:1" }), None);
    write("token", json!({}), Some(json!({ "tokenFile": "token.txt" })));
    cluster.kubectl(&["create", "serviceaccount", "ci"]).ok();
    cluster
        .kubectl(&[
            "create",
            "clusterrolebinding",
            "ci",
            "--clusterrole=cluster-admin",
            "--serviceaccount=default:ci",
        ])
        .ok();
    fs::write(directory.path().join("token.txt"), cluster.kubectl(&["create", "token", "ci"]).ok() + "\n")
        .unwrap();
    fs::write(directory.path().join("empty"), "apiVersion: v1\nkind: Config\ncurrent-context: ''\n").unwrap();
    let get = |program, list: &str, variables: &[(&str, &str)]| {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("HOME", directory.path())
            .env("KUBECONFIG", list)
            .envs(variables.iter().copied());
        run(command.current_dir(directory.path()).args(["get", "namespaces"]), "")
    };
    let bare = format!("localhost:{port}");
    for (list, variables, is_proxied) in [
        ("absent::empty:admin:closed", vec![], false),
        ("token", vec![], false),
        ("admin", vec![("HTTPS_PROXY", url.as_str())], false),
        ("named", vec![("HTTPS_PROXY", url.as_str()), ("NO_PROXY", "localhost")], true),
        ("named", vec![("https_proxy", bare.as_str()), ("no_proxy", "<local>,,a b")], true),
        ("proxied", vec![("NO_PROXY", "*")], true),
    ] {
        for program in [tool("kubectl"), isopod()] {
            assert!(get(program, list, &variables).ok().contains("kube-system"));
            assert_eq!(requests.try_iter().count() > 0, is_proxied, "{list} {variables:?}");
        }
    }
    let error = get(isopod(), "closed", &[]).err();
    assert!(error.contains("https://127.0.0.1:1") && error.contains("Connection refused"), "{error}");
    let error = get(isopod(), "named", &[("HTTPS_PROXY", "http://user:secret@127.0.0.1:1")]).err();
    assert!(error.contains("through the proxy 127.0.0.1:1") && !error.contains("secret"), "{error}");
    assert!(get(isopod(), "absent", &[]).err().contains("no file in $KUBECONFIG exists"));
}
