//! Isolation of two tenants on two hosts: everything of `blue` or of the nodes that `red` might reach (docs/tenants.md,
//! SECURITY.md).
//!
//! The nodes' programs and the link-local service are mocks inside the test's own network namespaces. Every denial must
//! give the expected reason, and a control shows that the same attempt works where it is allowed.

use std::path::Path;

use isopod_tests::command::{Running, isopod, tool};
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::{Outcome, eventually, run};
use serde_json::{Value, json};

const LINK_LOCAL: &str = "169.254.10.10";
/// The names that the nodes resolve. Host 1 has the second address 198.51.100.1.
const HOSTS: &str = "192.0.2.1 one.test\n192.0.2.2 two.test\n198.51.100.1 second.test\n127.0.0.2 loopback.test\n\
                     169.254.10.10 link.test\n192.0.2.100 outside.test\n";
const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/hello.wasm");
const UNRULY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/unruly/unruly.wasm");

/// Serves the test's directory on port 9000 of all addresses of a host.
pub(super) fn web_server(lan: &Lan, host: u8) -> Running {
    let mut command = lan.hosts.command(host, "busybox");
    Running(command.args(["httpd", "-f", "-p", "9000", "-h"]).arg(lan.path("")).spawn().unwrap())
}

/// Requests a path of a pod from its own node, which every policy allows.
pub(super) fn from_its_node(lan: &Lan, (namespace, pod): (&str, &str), path: &str) -> Result<String, String> {
    // One kubectl for each pod, not for each request.
    let known = lan.path(&format!("{namespace}.{pod}.place"));
    let place = std::fs::read_to_string(&known).unwrap_or_else(|_| {
        let place =
            lan.k(&format!("get pod {pod} -n {namespace} -o jsonpath={{.spec.nodeName}},{{.status.podIP}}"));
        std::fs::write(&known, &place).unwrap();
        place
    });
    let (node, address) = place.split_once(',').unwrap();
    lan.curl(node[1..].parse().unwrap(), &["--globoff", &format!("{address}/{path}")])
}

/// A client with a tenant's kubeconfig.
struct Tenant<'a> {
    lan: &'a Lan,
    name: &'static str,
}

impl<'a> Tenant<'a> {
    /// With the Deployment `hello`, the pods `p1` and `p2` behind the Service `probe`, a Secret and a stored key.
    fn create(lan: &'a Lan, name: &'static str) -> Tenant<'a> {
        let kubeconfig = lan.isopod(&["tenant", "create", name, "--hosts", &format!("{name}.test")]).ok();
        std::fs::write(lan.path(&format!("{name}.kubeconfig")), kubeconfig).unwrap();
        let tenant = Tenant { lan, name };
        tenant.run(&format!("isopod run {HELLO}"), "").ok();
        tenant.run(&format!("isopod push {UNRULY} probe:v1"), "").ok();
        for host in [1, 2] {
            let mut pod = tenant.pod(&format!("p{host}"), json!({"nodeName": format!("n{host}")}));
            pod["metadata"]["labels"] = json!({"app": "probe"});
            tenant.apply(&pod).ok();
        }
        tenant.run("kubectl create service clusterip probe --tcp 80:80 --tcp 9000:9000", "").ok();
        tenant.run("kubectl create secret generic key --from-literal a=b", "").ok();
        tenant.run("isopod kv set store key value", "").ok();
        tenant.run("kubectl wait pod/p1 pod/p2 --for=condition=Ready --timeout=120s", "").ok();
        tenant
    }

    fn run(&self, line: &str, stdin: &str) -> Outcome {
        let (program, args) = line.split_once(' ').unwrap();
        let mut command =
            self.lan.hosts.command(CLIENT, if program == "isopod" { isopod() } else { tool(program) });
        command.env("KUBECONFIG", self.lan.path(&format!("{}.kubeconfig", self.name)));
        run(command.env("KUBECACHEDIR", self.lan.path("kubectl-cache")).args(args.split(' ')), stdin)
    }

    fn apply(&self, object: &Value) -> Outcome {
        self.run("kubectl apply --validate=false -f -", &object.to_string())
    }

    fn pod(&self, name: &str, mut spec: Value) -> Value {
        if spec["containers"].is_null() {
            spec["containers"] = json!([{}]);
        }
        let container = spec["containers"][0].as_object_mut().unwrap();
        container.insert("name".into(), json!("c"));
        container.entry("image").or_insert(json!(format!("registry.local/{}/probe:v1", self.name)));
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
    }
}

/// Attempts whose outcome was not the expected one.
#[derive(Default)]
struct Table(Vec<String>);

impl Table {
    fn denied(&mut self, what: &str, outcome: Result<String, String>, reason: &str) {
        match outcome {
            Ok(output) => self.0.push(format!("ALLOWED: {what}: {output}")),
            Err(error) if !error.contains(reason) => {
                self.0.push(format!("not for {reason:?}: {what}: {error}"))
            }
            Err(_) => {}
        }
    }
}

/// A `wasi:http` request of a pod; `Ok` for status 200.
fn fetch(lan: &Lan, pod: (&str, &str), target: &str) -> Result<String, String> {
    let response = from_its_node(lan, pod, &format!("fetch?{target}/count")).unwrap();
    if response.starts_with("200") { Ok(response) } else { Err(response.replace("not sent", "no response")) }
}

fn pod_ip(lan: &Lan, namespace: &str, pod: &str) -> String {
    lan.k(&format!("get pod {pod} -n {namespace} -o jsonpath={{.status.podIP}}"))
}

/// Secrets, logs, stores and artifacts: each command works on the tenant's own.
fn check_data(red: &Tenant<'_>, table: &mut Table) {
    for line in [
        "kubectl get secret key -n NS",
        "kubectl logs p1 -n NS",
        "kubectl get events -n NS",
        "kubectl get --raw /api/v1/namespaces/NS/pods/p2/proxy/count",
        "kubectl get --raw /api/v1/namespaces/NS/services/hello:80/proxy/",
        "kubectl create token default -n NS",
        "isopod kv get store key -n NS",
        "isopod kv set store key other -n NS",
        "isopod inspect registry.local/NS/probe:v1",
        "isopod push HELLO registry.local/NS/extra:v1",
    ] {
        let [own, other] =
            ["red", "blue"].map(|namespace| line.replace("NS", namespace).replace("HELLO", HELLO));
        red.run(&own, "").ok();
        let outcome = succeeded(red.run(&other, ""))
            .map_err(|error| error.to_lowercase().replace("denied", "forbidden"));
        table.denied(&other, outcome, "forbidden");
    }
    for line in [
        "kubectl get pods --all-namespaces",
        "kubectl get --raw /api/v1/nodes/n1/proxy/pods",
        "kubectl label --overwrite namespace red pod-security.kubernetes.io/enforce=privileged",
        "kubectl delete networkpolicy tenant",
        "kubectl delete resourcequota tenant",
        "kubectl delete limitrange tenant",
        "kubectl create rolebinding more --clusterrole edit --serviceaccount red:tenant",
        "kubectl patch pod p1 --subresource status -p {\"status\":{\"podIP\":\"192.0.2.1\"}}",
        "kubectl create service nodeport open --tcp 80",
        "kubectl create service loadbalancer open --tcp 80",
        "kubectl create service externalname open --external-name host.isopod.internal",
    ] {
        table.denied(line, succeeded(red.run(line, "")).map_err(|error| error.to_lowercase()), "forbidden");
    }
}

/// The node's files, namespaces and ports, and the other tenant's artifacts.
fn check_pods(red: &Tenant<'_>, table: &mut Table) {
    let container = |fields: Value| json!({"containers": [fields]});
    let foreign = "registry.local/blue/probe:v1";
    for (spec, reason) in [
        (json!({"volumes": [{"name": "v", "hostPath": {"path": red.lan.path("n1")}}]}), "hostPath volumes"),
        (json!({"hostNetwork": true}), "host namespaces"),
        (json!({"hostPID": true}), "host namespaces"),
        (json!({"priorityClassName": "system-node-critical"}), "exceeded quota"),
        (
            json!({"volumes": [{"name": "v", "image": {"reference": foreign}}]}),
            "is not available to namespace",
        ),
        (container(json!({"image": foreign})), "is not available to namespace"),
        (container(json!({"securityContext": {"privileged": true}})), "privileged"),
        (container(json!({"ports": [{"containerPort": 80, "hostPort": 80}]})), "hostPort"),
        (
            container(json!({"livenessProbe": {"httpGet": {"host": "127.0.0.1", "port": 9000}}})),
            "probe or lifecycle host",
        ),
        (container(json!({"resources": {"limits": {"memory": "1Ti"}}})), "exceeded quota"),
    ] {
        table.denied(&spec.to_string(), succeeded(red.apply(&red.pod("more", spec.clone()))), reason);
    }
    for rule in ["127.0.0.2:9000", LINK_LOCAL, "host.isopod.internal", "192.0.2.1:9000", "192.0.2.2"] {
        let mut pod = red.pod("more", json!({}));
        pod["metadata"]["annotations"] = json!({"isopod.dev/egress": rule});
        table.denied(rule, succeeded(red.apply(&pod)), "egress to the node or link-local addresses");
    }
    let read = format!("read?{}", red.lan.path("count").display());
    table.denied("a file of the node", from_its_node(red.lan, ("red", "p1"), &read), "503");

    // Only the node's program listens on that port.
    red.apply(&red.pod("probed", container(json!({"readinessProbe": {"tcpSocket": {"port": 9000}}})))).ok();
    eventually("the probe does not reach the node's program", || {
        let events = red.run("kubectl get events --field-selector reason=Unhealthy", "").ok();
        if events.contains("connection refused") { Ok(()) } else { Err(events) }
    });
}

/// Services and pod addresses of other namespaces, from both hosts to both.
fn check_cluster(lan: &Lan, table: &mut Table) {
    let others = [("blue", "p1"), ("blue", "p2"), ("default", "open")]
        .map(|(namespace, pod)| pod_ip(lan, namespace, pod));
    for from in [("red", "p1"), ("red", "p2")] {
        for own in
            ["probe", "hello.red", &pod_ip(lan, "red", "p1"), &pod_ip(lan, "red", "p2"), "outside.test:9000"]
        {
            eventually(own, || fetch(lan, from, own));
        }
        for other in ["probe.blue", "hello.blue"].into_iter().chain(others.iter().map(String::as_str)) {
            table.denied(
                &format!("{from:?} to {other}"),
                fetch(lan, from, other),
                "egress is denied by a NetworkPolicy",
            );
        }
    }
    for other in ["probe.blue", &others[0], &others[1]] {
        table.denied(other, fetch(lan, ("default", "open"), other), "ingress is denied by a NetworkPolicy");
    }
}

/// Programs on the nodes. Both nodes run with `--egress '*'`.
fn check_nodes(lan: &Lan, table: &mut Table) {
    let addresses = ["192.0.2.1", "192.0.2.2", "198.51.100.1", "one.test", "two.test", "second.test"];
    let local = ["127.0.0.2", LINK_LOCAL, "host.isopod.internal"];
    for host in addresses.into_iter().chain(local) {
        eventually(&format!("an unconfined pod reaches {host}"), || {
            fetch(lan, ("default", "open"), &format!("{host}:9000"))
        });
    }
    let indirect =
        ["loopback.test", "link.test", "0.0.0.0", "[::ffff:192.0.2.1]", "[::ffff:127.0.0.2]", "2130706434"];
    for host in addresses.into_iter().chain(local).chain(indirect) {
        table.denied(host, fetch(lan, ("red", "p1"), &format!("{host}:9000")), "no response");
    }
    for own in ["localhost", "probe", &pod_ip(lan, "red", "p2")] {
        table.denied(own, fetch(lan, ("red", "p1"), &format!("{own}:9000")), "503");
    }
    // As if an administrator had let the tenant write EndpointSlices, and the tenant claimed that the node is a pod.
    let endpoint = json!({"addresses": ["192.0.2.1"], "targetRef": {"kind": "Pod", "name": "p1"}});
    lan.k("create service clusterip forged -n red --tcp 80");
    let metadata =
        json!({"name": "forged", "namespace": "red", "labels": {"kubernetes.io/service-name": "forged"}});
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
        "addressType": "IPv4", "ports": [{"name": "80", "port": 9000}], "endpoints": [endpoint]});
    lan.apply(&slice.to_string());
    for (pod, target) in [("p1", "forged"), ("p2", "forged"), ("p1", "192.0.2.1:9000")] {
        eventually("the node refuses the endpoint", || {
            let error = fetch(lan, ("red", pod), target).expect_err(target);
            if error.contains("forbids access to nodes") { Ok(()) } else { Err(error) }
        });
    }
    lan.k("annotate namespace red isopod.dev/egress-ceiling=example.com");
    eventually("the ceiling limits the node's rules too", || {
        fetch(lan, ("red", "p1"), "outside.test:9000").map_or_else(Ok, Err)
    });
    table.denied("beyond the ceiling", fetch(lan, ("red", "p1"), "192.0.2.100:9000"), "no response");
    fetch(lan, ("blue", "p1"), "192.0.2.100:9000").unwrap();
}

fn check_host_names(red: &Tenant<'_>, blue: &Tenant<'_>, table: &mut Table) {
    let request =
        |host: &str| red.lan.curl(CLIENT, &["-H", &format!("Host: {host}"), "192.0.2.1:8081/count"]);
    // Admission may accept it; it must not be served.
    red.run("kubectl create ingress theirs --rule blue.test/*=probe:80", "");
    red.run("kubectl create ingress own --rule red.test/*=probe:80", "").ok();
    eventually("red serves its own host", || request("red.test"));
    table.denied("the host of blue", request("blue.test"), "404");
    blue.run("kubectl create ingress own --rule blue.test/*=hello:80", "").ok();
    let body = eventually("blue serves its own host", || request("blue.test"));
    assert!(body.to_lowercase().contains("hello"), "{body}");
}

#[test]
#[ignore = "needs root"]
fn a_tenant_reaches_nothing_of_another_or_of_the_nodes() {
    let mut lan = Lan::new(2);
    lan.member(1, &[]);
    std::fs::write(lan.path("hosts"), HOSTS).unwrap();
    std::fs::write(lan.path("count"), "mock\n").unwrap();
    let with_names = format!(r#"mount --bind {} /etc/hosts && exec "$0" "$@""#, lan.path("hosts").display());
    lan.program =
        ["unshare", "--mount", "sh", "-c", &with_names].map(|word| Path::new(word).to_owned()).into();
    lan.program.push(isopod());
    lan.hosts.sh(1, &format!("ip address add {LINK_LOCAL}/32 dev lo; ip address add 198.51.100.1/32 dev lo"));
    lan.node(1, &["--egress", "*", "--http-listen", "192.0.2.1:8081"]);
    lan.node(2, &["--egress", "*"]);
    let _mocks = [1, 2, CLIENT].map(|host| web_server(&lan, host));
    lan.push("unruly");
    let grants = format!("--annotations isopod.dev/egress=127.0.0.2,{LINK_LOCAL},host.isopod.internal");
    lan.k(&format!(
        r#"run open --image registry.local/unruly:v1 {grants} --overrides {{"spec":{{"nodeName":"n1"}}}}"#
    ));
    let [red, blue] = ["red", "blue"].map(|name| Tenant::create(&lan, name));
    lan.k("wait pod/open --for=condition=Ready --timeout=60s");

    let mut table = Table::default();
    check_data(&red, &mut table);
    check_pods(&red, &mut table);
    check_cluster(&lan, &mut table);
    check_host_names(&red, &blue, &mut table);
    check_nodes(&lan, &mut table);
    assert!(table.0.is_empty(), "{}", table.0.join("\n"));
}
