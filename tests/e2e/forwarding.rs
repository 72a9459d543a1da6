//! `kubectl port-forward`: forwarding a local port to a pod.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use isopod_tests::Cluster;

/// A running `kubectl port-forward` and its listen address.
pub(super) struct Forward {
    kubectl: Child,
    address: String,
}

impl Forward {
    /// Forwards a free port of this machine to a port of `target`.
    #[track_caller]
    pub(super) fn start(cluster: &Cluster, target: &str, port: u16) -> Self {
        let mut kubectl = cluster.kubectl_command();
        kubectl.args(["port-forward", "--address=127.0.0.1", target, &format!(":{port}")]);
        kubectl.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut kubectl = kubectl.spawn().expect("kubectl starts");
        let mut line = String::new();
        let mut pipe = BufReader::new(kubectl.stdout.take().expect("piped"));
        pipe.read_line(&mut line).expect("it says where it listens");
        let address = line.strip_prefix("Forwarding from ").and_then(|rest| rest.split(' ').next());
        let Some(address) = address.map(str::to_owned) else {
            kubectl.kill().expect("kubectl can be ended");
            let error = kubectl.wait_with_output().expect("kubectl can be waited for").stderr;
            panic!("{line}{}", String::from_utf8_lossy(&error));
        };
        // Its pipe must stay open, because it prints a line for every connection.
        std::thread::spawn(move || pipe.lines().for_each(drop));
        Self { kubectl, address }
    }

    fn curl(&self, path: &str) -> Child {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--max-time", "30", &format!("http://{}{path}", self.address)]);
        curl.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("curl starts")
    }

    #[track_caller]
    pub(super) fn get(&self, path: &str) -> String {
        let output = self.curl(path).wait_with_output().expect("curl ends");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Stops it and returns its error output.
    pub(super) fn end(mut self) -> String {
        self.kubectl.kill().expect("kubectl can be ended");
        let mut errors = String::new();
        let stderr = self.kubectl.stderr.take().expect("piped");
        std::io::Read::read_to_string(&mut BufReader::new(stderr), &mut errors).expect("text");
        errors
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        self.kubectl.kill().ok();
        self.kubectl.wait().ok();
    }
}

#[test]
fn a_privileged_port_is_forwarded_and_proxied_by_a_node_without_root() {
    let cluster = Cluster::with(isopod_tests::Options { unprivileged: true, ..Default::default() });
    cluster.apply(
        "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed},
          spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}",
    );
    cluster.push_guest("unruly");
    cluster.kubectl(&["run", "web", "--image=registry.local/unruly:v1"]).ok();
    cluster.await_ready("web");
    cluster.await_event("web", "may not bind ports below 1024");

    assert_eq!(Forward::start(&cluster, "pod/web", 80).get("/large?1000000").len(), 1_000_000);
    let proxied =
        cluster.kubectl(&["get", "--raw", "/api/v1/namespaces/default/pods/web/proxy/request"]).ok();
    assert!(proxied.contains(" /request\n"), "{proxied}");
}

#[test]
fn kubectl_forwards_a_port_to_a_pod_and_to_a_service() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    super::kubectl::push_hello(&cluster, "v1");
    cluster.kubectl(&["create", "deployment", "web", "--image=registry.local/hello:v1", "--port=80"]).ok();
    cluster.kubectl(&["expose", "deployment", "web", "--port=8080", "--target-port=80"]).ok();
    cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();

    let service = Forward::start(&cluster, "service/web", 8080);
    // Several concurrent connections, multiplexed over kubectl's single one.
    let asked: Vec<Child> = (0..8).map(|at| service.curl(&format!("/{at}"))).collect();
    for (at, curl) in asked.into_iter().enumerate() {
        let output = curl.wait_with_output().expect("curl ends");
        let response = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(response.contains(&format!("You asked for /{at}")), "{response}");
    }

    const BYTES: usize = 5_000_000;
    let pod = Forward::start(&cluster, "pod/unruly", 80);
    assert_eq!(pod.get(&format!("/large?{BYTES}")).len(), BYTES);
    assert_eq!(pod.end(), "");
}

#[test]
fn forwarding_to_a_port_where_nobody_listens_says_so() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    let forward = Forward::start(&cluster, "pod/unruly", 81);
    let curl = forward.curl("/").wait_with_output().expect("curl ends");
    assert!(!curl.status.success(), "nobody listens");
    let errors = forward.end();
    let expected =
        format!("error forwarding port 81 to pod {}/unruly: Connection refused", cluster.namespace());
    assert!(errors.contains(&expected), "{errors}");
}

#[test]
fn forwarding_needs_the_right_to_create_it() {
    let cluster = Cluster::shared();
    super::kubectl::deploy_unruly(&cluster);
    cluster.apply(
        "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: looks}
rules: [{apiGroups: [''], resources: [pods, pods/portforward], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: looks}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: looks}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: ann}]
",
    );
    let error = cluster.kubectl(&["port-forward", "pod/unruly", ":80", "--as=ann"]).err();
    assert!(error.contains("cannot create resource \"pods/portforward\""), "{error}");
    let response = cluster.curl_api(&[], &cluster.api_path("pods/unruly/portforward"));
    assert!(response.contains("Upgrade request required"), "{response}");
}
