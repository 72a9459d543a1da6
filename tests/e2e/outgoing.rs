//! Every client of an external server follows the proxy variables, and reaches loopback addresses directly.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};

use isopod_tests::control_plane::{Server, StartMode};
use isopod_tests::{Cluster, Options, eventually, run};
use serde_json::{Value, json};

/// A server that refuses every request, and records the start of each.
struct Recorder {
    address: String,
    requests: Arc<Mutex<String>>,
}

impl Recorder {
    fn start() -> Recorder {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let recorder =
            Recorder { address: listener.local_addr().unwrap().to_string(), requests: Arc::default() };
        let requests = Arc::clone(&recorder.requests);
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let mut start = [0; 4096];
                let length = client.read(&mut start).unwrap_or(0);
                let line = start[..length].split(|byte| *byte == b'\r').next().unwrap_or_default();
                requests.lock().unwrap().push_str(&format!("{}\n", line.escape_ascii()));
                // The client may have disconnected.
                drop(
                    client.write_all(
                        b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
                    ),
                );
            }
        });
        recorder
    }

    fn requests(&self) -> String {
        self.requests.lock().unwrap().clone()
    }
}

/// An ID token with a wrong signature. It makes a member fetch the issuer's keys.
fn token(host: &str) -> String {
    let claims = json!({"iss": format!("https://{host}"), "aud": "isopod", "sub": "a", "exp": u32::MAX});
    let encode = |part: Value| {
        let padded = run(Command::new("basenc").args(["--base64url", "--wrap=0"]), &part.to_string()).ok();
        padded.replace('=', "")
    };
    format!("{}.{}.AAAA", encode(json!({"alg": "RS256"})), encode(claims))
}

/// Makes each client call its host, with `proxy` in the environment, until `check` succeeds.
fn call_until(proxy: &Recorder, hosts: [&str; 5], check: impl Fn() -> Result<(), String>) {
    let [acme, otlp, webhook, oidc, s3] = hosts;
    let url = format!("http://{}", proxy.address);
    let proxies = ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"].map(|name| (name, url.as_str()));
    let others = [
        ("NO_PROXY", ""),
        ("no_proxy", ""),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
        ("OTEL_BSP_SCHEDULE_DELAY", "200"),
    ];
    let env = proxies.into_iter().chain(others).map(|(name, value)| (name.to_owned(), value.to_owned()));
    let env: Vec<_> = env.collect();

    // Only `server` has the flags of OpenID Connect and of backups.
    let directory = tempfile::tempdir().unwrap();
    let line = format!(
        "--oidc-issuer-url https://{oidc} --oidc-client-id isopod --backup-to s3://archive/cluster --backup-s3-endpoint http://{s3}"
    );
    let mode = StartMode::InitWith(line.split(' ').map(str::to_owned).collect());
    let server = Server::start_with_env(&directory.path().join("data"), &mode, &env).unwrap();
    let (token, api) = (token(oidc), format!("https://{}/api", server.api()));

    let line = format!(
        "--http-listen 127.0.0.1:0 --acme-directory https://{acme}/dir --otlp-endpoint http://{otlp}"
    );
    let cluster = Cluster::with(Options {
        args: line.split(' ').map(str::to_owned).collect(),
        env,
        ..Options::default()
    });
    let ingress =
        "create ingress web --rule=shop.test/=web:80,tls=web --annotation=kubernetes.io/tls-acme=true";
    cluster.kubectl(&ingress.split(' ').collect::<Vec<_>>()).ok();
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "a"},
        "webhooks": [{"name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "failurePolicy": "Ignore", "rules": [rule], "clientConfig": {"url": format!("https://{webhook}/")}}],
    });
    cluster.apply(&configuration.to_string());
    let public = format!("http://{}/", cluster.banner_field("httpListen"));
    eventually("every client has called", || {
        cluster.kubectl(&["create", "configmap", "a", "--dry-run=server"]).ok();
        for args in [["-H", "Host: shop.test", &public], ["--oauth2-bearer", &token, &api]] {
            run(Command::new("curl").args(["-sSk", "-m", "30"]).args(args), "").ok();
        }
        check()
    });
}

#[test]
fn external_servers_are_reached_through_the_proxy() {
    let proxy = Recorder::start();
    let hosts = ["acme.invalid", "otlp.invalid", "webhook.invalid", "oidc.invalid", "s3.invalid"];
    call_until(&proxy, hosts, || {
        let requests = proxy.requests();
        let missing = hosts.iter().find(|host| !requests.contains(**host));
        missing.map_or(Ok(()), |host| Err(format!("{host} is not in:\n{requests}")))
    });
}

#[test]
fn loopback_servers_are_reached_directly() {
    let (proxy, servers) = (Recorder::start(), [(); 5].map(|()| Recorder::start()));
    call_until(&proxy, servers.each_ref().map(|server| server.address.as_str()), || {
        assert_eq!(proxy.requests(), "");
        let missing = servers.iter().position(|server| server.requests().is_empty());
        missing.map_or(Ok(()), |index| Err(format!("host {index} has no request")))
    });
}
