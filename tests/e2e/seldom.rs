//! Rarely used kubectl commands: certificates, tokens in Secrets, pruning, the histories of StatefulSets and
//! DaemonSets, copies of pods for debugging, the proxy.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use isopod_tests::{Cluster, eventually, run};

use super::commands::check;
use super::kubectl::push_hello;

/// A StatefulSet or DaemonSet, the two kinds that store their history in ControllerRevisions.
fn workload(kind: &str) -> String {
    format!(
        "apiVersion: apps/v1\nkind: {kind}\nmetadata: {{name: web}}\nspec:\n  selector: {{matchLabels: {{app: {kind}}}}}\n  \
         template:\n    metadata: {{labels: {{app: {kind}}}}}\n    spec: {{containers: [{{name: web, image: 'registry.local/hello:v1'}}]}}\n"
    )
}

#[test]
fn workloads_with_histories_of_their_own_are_rolled_out_and_back() {
    let cluster = Cluster::shared();
    push_hello(&cluster, "v1");
    push_hello(&cluster, "v2");
    cluster.apply(&[workload("StatefulSet"), workload("DaemonSet")].join("---\n"));
    for (kind, tool) in [("sts", "statefulset"), ("ds", "daemonset")] {
        let line = |text: &str| text.replace("KIND", kind);
        let lines = [
            ("rollout status KIND/web --timeout=60s", ""),
            ("set image KIND/web web=registry.local/hello:v2", "image updated"),
            ("rollout status KIND/web --timeout=60s", ""),
            ("rollout history KIND/web", "2 "),
            ("rollout history KIND/web --revision=1", "hello:v1"),
            ("rollout undo KIND/web", "rolled back"),
            ("get KIND web -o 'jsonpath={.spec.template.spec.containers[0].image}'", "hello:v1"),
            ("rollout restart KIND/web", "restarted"),
            ("rollout status KIND/web --timeout=60s", ""),
            ("describe KIND web", "SuccessfulCreate"),
        ];
        for (text, expected) in lines {
            check(&cluster, &[(&line(text), expected)]);
        }
        check(&cluster, &[(&format!("get {tool} -o wide"), "hello:v1")]);
    }
}

/// A certificate signing request for the user jane, and her key.
fn certificate_request(cluster: &Cluster) -> String {
    let directory = cluster.scratch_dir();
    let mut openssl = Command::new("openssl");
    openssl.current_dir(directory).args([
        "req",
        "-new",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-subj",
        "/CN=jane/O=dev",
    ]);
    run(openssl.args(["-keyout", "jane.key", "-out", "jane.csr"]), "").ok();
    let encoded = run(Command::new("base64").arg("-w0").arg(directory.join("jane.csr")), "").ok();
    format!(
        "apiVersion: certificates.k8s.io/v1\nkind: CertificateSigningRequest\nmetadata: {{name: jane}}\nspec:\n  \
         signerName: kubernetes.io/kube-apiserver-client\n  usages: [client auth]\n  request: {encoded}\n"
    )
}

#[test]
fn people_and_machines_get_credentials() {
    let cluster = Cluster::start();
    cluster.apply(&certificate_request(&cluster));
    check(&cluster, &[("get csr", "Pending"), ("certificate approve jane", "jane approved")]);
    let certificate =
        eventually("the certificate is there", || match cluster.field("csr/jane", "{.status.certificate}") {
            none if none.is_empty() => Err("not yet".to_owned()),
            encoded => Ok(run(Command::new("base64").arg("-d"), &encoded).ok()),
        });
    std::fs::write(cluster.scratch_dir().join("jane.crt"), certificate).expect("a file can be written");
    check(
        &cluster,
        &[
            ("get csr jane", "Approved,Issued"),
            ("config set-credentials jane --client-key=jane.key --client-certificate=jane.crt", "set"),
            ("config set-context jane --cluster=isopod --user=jane", "created"),
            ("auth whoami --context=jane", "dev"),
            ("! get pods --context=jane", "User \"jane\" cannot list resource \"pods\""),
            ("create secret tls jane --cert=jane.crt --key=jane.key", "secret/jane created"),
            ("get secret jane -o 'jsonpath={.type}'", "kubernetes.io/tls"),
            ("delete csr jane", "deleted"),
            ("create serviceaccount robot", "created"),
        ],
    );
    cluster.apply(&certificate_request(&cluster));
    check(&cluster, &[("certificate deny jane", "jane denied"), ("get csr jane", "Denied")]);
    // The way that multi-cluster tools request a token.
    cluster.apply(
        "apiVersion: v1\nkind: Secret\ntype: kubernetes.io/service-account-token\nmetadata:\n  name: robot\n  \
         annotations: {kubernetes.io/service-account.name: robot}\n",
    );
    let token = eventually("the token is there", || match cluster.field("secret/robot", "{.data.token}") {
        none if none.is_empty() => Err("not yet".to_owned()),
        encoded => Ok(run(Command::new("base64").arg("-d"), &encoded).ok()),
    });
    let server =
        format!("--kubeconfig=/dev/null --server={} --insecure-skip-tls-verify", cluster.banner_field("api"));
    let whoami = format!("auth whoami {server} --token={token}");
    check(
        &cluster,
        &[(&whoami, "system:serviceaccount:default:robot"), ("delete serviceaccount robot", "deleted")],
    );
    eventually("the secret goes with its account", || {
        match cluster.kubectl(&["get", "secret", "robot", "--ignore-not-found", "-o", "name"]).ok() {
            none if none.is_empty() => Ok(()),
            left => Err(left),
        }
    });
}

#[test]
fn what_is_left_of_kubectl_works_too() {
    let cluster = Cluster::start();
    push_hello(&cluster, "v1");
    let write = |name: &str, text: &str| {
        std::fs::create_dir_all(cluster.scratch_dir().join("set")).expect("a directory can be made");
        std::fs::write(cluster.scratch_dir().join(name), text).expect("a file can be written");
    };
    let map = |name: &str, value: &str| {
        format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{in: set}}}}\ndata: {{k: {value}}}\n"
        )
    };
    write("set/a.yaml", &map("a", "one"));
    write("set/b.yaml", &map("b", "one"));
    write("other.yaml", &map("a", "two"));
    write("patch.yaml", "data: {k: three}");
    check(&cluster, &[("apply -f set", "configmap/b created")]);
    std::fs::remove_file(cluster.scratch_dir().join("set/b.yaml")).expect("it was written");
    check(
        &cluster,
        &[
            ("apply -f set --prune -l in=set --prune-allowlist=core/v1/ConfigMap", "configmap/b pruned"),
            ("! diff --server-side -f other.yaml", ""),
            ("apply --server-side -f other.yaml", "serverside-applied"),
            ("apply --server-side --field-manager=ci -f other.yaml --force-conflicts", "serverside-applied"),
            ("patch configmap a --patch-file=patch.yaml", "patched"),
            ("! apply --server-side --field-manager=ci -f other.yaml", "conflict with \"kubectl-patch\""),
            ("label configmap a --list", "in=set"),
            ("run one --image=registry.local/hello:v1 --port=80", "created"),
            ("wait pod/one --for=condition=Ready --timeout=60s", "met"),
            (
                "debug one --copy-to=two --set-image=one=registry.local/hello:v1 --image=registry.local/hello:v1 -c help",
                "",
            ),
            ("get pod two -o 'jsonpath={.spec.containers[*].name}'", "one help"),
            ("auth can-i get pods --subresource=log", "yes"),
            ("get --raw /readyz?verbose", "readyz check passed"),
            ("create deployment web --image=registry.local/hello:v1", "created"),
            ("rollout pause deployment web", "paused"),
            ("rollout resume deployment web", "resumed"),
            ("get pods,csr,apiservices,csidrivers,validatingadmissionpolicies,ipaddresses -A", "pod/one"),
            ("explain csidriver.spec.attachRequired", "attach operation"),
        ],
    );
    let mut proxy = cluster.kubectl_command();
    let mut proxy = proxy.args(["proxy", "--port=0"]).stdout(Stdio::piped()).spawn().expect("kubectl starts");
    let mut line = String::new();
    let printed = BufReader::new(proxy.stdout.take().expect("piped")).read_line(&mut line);
    let address = line.trim().rsplit(' ').next().unwrap_or_default().to_owned();
    let url = format!("http://{address}/api/v1/namespaces/default/pods/one");
    let response = run(Command::new("curl").args(["--silent", "--max-time", "30", &url]), "");
    proxy.kill().expect("kubectl can be ended");
    proxy.wait().expect("kubectl can be waited for");
    assert!(printed.is_ok() && response.ok().contains("\"kind\": \"Pod\""), "{line}");
}
