//! `pods/proxy` and `services/proxy`: access to pods for clients that can reach only the API.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use isopod_tests::command::Running;
use isopod_tests::dockerd::Dockerd;
use isopod_tests::{Cluster, run};

#[test]
fn pods_and_services_answer_through_the_api() {
    let cluster = Cluster::shared();
    let root = cluster.api_path("");
    super::kubectl::deploy_unruly(&cluster);
    let get = |path: &str| cluster.kubectl(&["get", "--raw", &format!("{root}{path}")]);
    for name in
        ["pods/unruly", "pods/unruly:80", "services/unruly", "services/unruly:80", "services/http:unruly:"]
    {
        let received = get(&format!("{name}/proxy/request?a=b%2Fc&d=e")).ok();
        assert!(received.contains(" /request?a=b%2Fc&d=e\n"), "{name}: {received}");
        assert!(received.contains(&format!("x-forwarded-uri: {root}{name}/proxy/request")), "{received}");
    }
    let large = cluster.curl_api(&[], &format!("{root}pods/unruly/proxy/large?5000000"));
    assert_eq!(large.len(), 5_000_000);

    // Every method is proxied with its body, even one above the size limit for objects.
    let sent = cluster.scratch_dir().join("sent");
    std::fs::write(&sent, vec![b'y'; 5_000_000]).expect("a file can be written");
    let body = format!("@{}", sent.display());
    for method in ["POST", "PUT", "PATCH", "DELETE"] {
        let args = ["-X", method, "--data-binary", &body, "-w", " %{http_code}"];
        let echoed = cluster.curl_api(&args, &format!("{root}services/unruly/proxy/echo"));
        assert!(echoed.len() == 5_000_004 && echoed.ends_with("yy 200"), "{method}: {} bytes", echoed.len());
    }

    // The root needs a trailing slash, or a page's relative links would break.
    let moved = cluster.curl_api(&["-i"], &format!("{root}services/unruly/proxy?a=b"));
    assert!(moved.contains(" 301"), "{moved}");
    assert!(moved.contains(&format!("location: {root}services/unruly/proxy/?a=b")), "{moved}");

    cluster.kubectl(&["create", "service", "clusterip", "empty", "--tcp=80"]).ok();
    for (path, words) in [
        ("pods/unruly:81/proxy/", "error trying to reach service: connect to "),
        ("pods/absent/proxy/", "pods \"absent\" not found"),
        ("pods/ftp:unruly:21/proxy/", "invalid pod request"),
        ("services/unruly:nine/proxy/", "no service port \"nine\" found for service \"unruly\""),
        ("services/empty/proxy/", "no endpoints available for service \"empty\""),
    ] {
        let error = get(path).err();
        assert!(error.contains(words), "{path}: {error}");
    }
}

#[test]
fn pods_do_not_see_the_callers_identity_and_permissions_apply_by_verb() {
    let cluster = Cluster::shared();
    let root = cluster.api_path("");
    super::kubectl::deploy_unruly(&cluster);
    cluster.apply(
        "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reads}
rules: [{apiGroups: [''], resources: [pods/proxy], resourceNames: [unruly], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reads}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reads}
subjects: [{kind: ServiceAccount, name: default}]
",
    );
    let token = cluster.kubectl(&["create", "token", "default"]).ok();
    let ask = |args: &[&str], path: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--insecure", "--max-time", "30", "--oauth2-bearer", token.trim()]);
        curl.args(["-H", "X-Remote-User: eve", "-H", "X-Own: kept"]).args(args);
        run(curl.arg(format!("{}{root}{path}", cluster.banner_field("api"))), "").ok()
    };
    let received = ask(&[], "pods/unruly/proxy/request").to_lowercase();
    assert!(received.contains("x-own: kept"), "{received}");
    assert!(!received.contains("authorization") && !received.contains("x-remote-user"), "{received}");
    let refused = ask(&["-X", "POST"], "pods/unruly/proxy/request");
    assert!(refused.contains("cannot create resource \\\"pods/proxy\\\""), "{refused}");
    let refused = ask(&[], "services/unruly/proxy/request");
    assert!(refused.contains("cannot get resource \\\"services/proxy\\\""), "{refused}");
}

/// Reads a request, then switches to a custom protocol that echoes five letters in upper case.
const SPEAK_UPPER_CASE: &str = r#"while read -r line && [ ${#line} -gt 1 ]; do :; done
printf "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: upper\r\n\r\n"
dd bs=1 count=5 2>/dev/null | tr a-z A-Z"#;

#[test]
#[ignore = "needs root"]
fn a_connection_that_a_pod_takes_over_is_handed_through() {
    let docker = Dockerd::start();
    let cluster = super::docker::cluster(&docker);
    // On a port that the pod does not declare.
    let script = format!("/bin/busybox nc -ll -p 7000 -e sh -c '{SPEAK_UPPER_CASE}'");
    super::docker::run_script(
        &cluster,
        "talker",
        &script,
        "    readinessProbe: {tcpSocket: {port: 7000}, periodSeconds: 1}",
        "",
    );
    cluster.await_ready("talker");

    let mut proxy = cluster.kubectl_command();
    let mut proxy =
        Running(proxy.args(["proxy", "--port=0"]).stdout(Stdio::piped()).spawn().expect("kubectl starts"));
    let mut line = String::new();
    let mut printed = BufReader::new(proxy.0.stdout.take().expect("piped"));
    printed.read_line(&mut line).expect("it says where it listens");
    let mut client =
        TcpStream::connect(line.trim().rsplit(' ').next().unwrap_or_default()).expect("it listens");
    let ask = "GET /api/v1/namespaces/default/pods/talker:7000/proxy/talk HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: upper\r\n\r\n";
    client.write_all(ask.as_bytes()).expect("it is taken");
    let mut response = BufReader::new(client.try_clone().expect("a second handle"));
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(response.read_line(&mut head).expect("an answer"), 0, "it ended: {head}");
    }
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    client.write_all(b"hello").expect("it is taken");
    let mut reply = [0; 5];
    response.read_exact(&mut reply).expect("it answers");
    assert_eq!(&reply, b"HELLO");
}
