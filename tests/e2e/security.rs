//! Access control in the default configuration.

use std::process::Command;

use isopod_tests::Cluster;
use isopod_tests::command::run;

#[test]
fn without_an_identity_only_health_and_version_answer() {
    let cluster = Cluster::shared();
    let ask = |path: &str| {
        let url = format!("{}{path}", cluster.banner_field("api"));
        let curl = ["--silent", "--insecure", "--max-time", "30", "--write-out", "\n%{http_code}", &url];
        run(Command::new("curl").args(curl), "").ok()
    };
    for path in ["/healthz", "/livez", "/readyz", "/version"] {
        assert!(ask(path).ends_with("\n200"), "{path}: {}", ask(path));
    }
    for path in [
        "/api",
        "/api/v1/pods",
        "/api/v1/secrets",
        "/apis/apps/v1/deployments",
        "/metrics",
        "/v2/",
        "/openapi/v3",
    ] {
        let response = ask(path);
        assert!(response.ends_with("\n403") || response.ends_with("\n401"), "{path}: {response}");
    }
    let denied = ask(&cluster.api_path("pods"));
    assert!(
        denied.contains("pods is forbidden: User \\\"system:anonymous\\\" cannot list resource \\\"pods\\\""),
        "{denied}"
    );
}

#[test]
fn the_identity_of_another_cluster_opens_nothing() {
    let (ours, theirs) = (Cluster::start(), Cluster::start());
    let secrets = "/api/v1/secrets";
    // A certificate and a token that are valid in one cluster are rejected by another.
    let at_home = theirs.curl_api(&["--output", "/dev/null", "--write-out", "%{http_code}"], secrets);
    assert_eq!(at_home, "200");
    let ask = |identity: &[&str]| {
        let curl = ["--silent", "--insecure", "--max-time", "30", "--write-out", "\n%{http_code}"];
        run(
            Command::new("curl")
                .args(curl)
                .args(identity)
                .arg(format!("{}{secrets}", ours.banner_field("api"))),
            "",
        )
    };
    let refused = ask(&["--cert", &theirs.identity_file().display().to_string()]);
    let is_refused = !refused.success || refused.stdout.ends_with("\n401");
    assert!(is_refused && !refused.stdout.contains("SecretList"), "{refused:?}");
    let token = theirs.kubectl(&["create", "token", "default"]).ok();
    let refused = ask(&["--header", &format!("Authorization: Bearer {}", token.trim())]);
    assert!(refused.stdout.ends_with("\n401"), "{refused:?}");
}

#[test]
fn the_kubeconfig_and_the_files_of_pods_are_readable_by_their_owner_only() {
    use std::os::unix::fs::PermissionsExt as _;
    let cluster = Cluster::start();
    let mode = std::fs::metadata(cluster.banner_field("kubeconfig")).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let of_node = ["claims", "images", "logs", "volumes"].map(|name| format!("nodes/isopod/{name}"));
    for name in of_node.iter().map(String::as_str).chain(["registry", "store"]) {
        let metadata = std::fs::metadata(cluster.data_dir().join(name)).expect("it exists");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o700, "{name}");
    }
}

#[test]
fn a_node_cannot_lead_a_member_to_the_api_with_the_members_rights() {
    let cluster = Cluster::start();
    let api = cluster.kubectl(&["config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"]).ok();
    let port = api.rsplit(':').next().expect("a port");
    cluster.apply("apiVersion: v1\nkind: Node\nmetadata: {name: astray}");
    let status = format!(
        r#"{{"status": {{"addresses": [{{"type": "InternalIP", "address": "127.0.0.1"}}], "daemonEndpoints": {{"kubeletEndpoint": {{"Port": {port}}}}}}}}}"#
    );
    cluster.kubectl(&["patch", "node", "astray", "--subresource=status", "-p", &status]).ok();
    let error = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/astray/proxy/api/v1/secrets"]).err();
    assert!(error.contains("Forbidden"), "{error}");
}

#[test]
fn a_join_token_does_not_take_the_place_of_a_node_of_dev() {
    let cluster = Cluster::start();
    let token = cluster.isopod(&["token", "create", "--role", "node"]).ok();
    let api = cluster.kubectl(&["config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"]).ok();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let args = ["--server", api.trim_start_matches("https://"), "--token", token.trim(), "--name", "isopod"];
    let error = run(&mut isopod_tests::node::Node::command(directory.path(), &args), "").err();
    assert!(error.contains("node isopod already exists"), "{error}");
}

#[test]
fn the_proxy_of_a_pod_reaches_no_program_of_the_machine() {
    let cluster = Cluster::shared();
    cluster.push_guest("unruly");
    let pod = |name: &str, port: u16| {
        cluster.kubectl(&["run", name, "--image=registry.local/unruly:v1", &format!("--port={port}")]).ok();
        cluster.await_ready(name);
        cluster.field(&format!("pod/{name}"), "{.status.podIP}")
    };
    // Simulate a host program that listens on all addresses.
    let program = std::net::TcpListener::bind((pod("web", 8080).as_str(), 0)).expect("a free port");
    program.set_nonblocking(true).expect("it can");
    let ask = |port: u16| {
        cluster.kubectl(&[
            "get",
            "--raw",
            &cluster.api_path(&format!("pods/web:{port}/proxy/")),
            "--request-timeout=20s",
        ])
    };
    isopod_tests::eventually("its own port answers", || {
        if ask(8080).success { Ok(()) } else { Err(String::new()) }
    });
    ask(program.local_addr().expect("it is bound").port()).err();
    program.accept().expect_err("nobody came");
}
