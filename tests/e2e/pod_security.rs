//! Pod Security admission, the egress ceiling and `isopod tenant`, as kubectl and the CLI show them (docs/tenants.md).

use std::process::Command;

use isopod_tests::command::isopod;
use isopod_tests::{Cluster, Options, Outcome, eventually, run};
use serde_json::{Value, json};

use crate::kubectl::assert_has;

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// A pod that is never scheduled.
fn pod(name: &str, egress: Option<&str>, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "registry.local/none:v1"}]);
    spec["nodeSelector"] = json!({"no": "node"});
    let annotations = egress.map(|rules| json!({"isopod.dev/egress": rules}));
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "annotations": annotations}, "spec": spec})
}

fn host_path() -> Value {
    json!({"volumes": [{"name": "v", "hostPath": {"path": "/srv"}}]})
}

fn create(cluster: &Cluster, namespace: &str, object: &Value) -> Outcome {
    cluster.kubectl_with(&["create", "-n", namespace, "--validate=false", "-f", "-"], &object.to_string())
}

fn k(cluster: &Cluster, line: &str) -> Outcome {
    cluster.kubectl(&line.split(' ').collect::<Vec<_>>())
}

fn check_default_level(cluster: &Cluster) {
    let violation = r#"PodSecurity "baseline:latest": hostPath volumes (volume "v")"#;
    let refused = create(cluster, "default", &pod("a", None, host_path())).err();
    assert_has(&refused, &[&format!(r#"pods "a" is forbidden: violates {violation}"#)]);
    create(cluster, "kube-system", &pod("a", None, host_path())).ok();

    let labels = json!({"app": "a"});
    let template = json!({"metadata": {"labels": labels}, "spec": pod("a", None, host_path())["spec"]});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"},
        "spec": {"selector": {"matchLabels": labels}, "template": template}});
    let stored = create(cluster, "default", &deployment);
    assert!(stored.success && stored.stderr.contains(&format!("would violate {violation}")), "{stored:?}");
    eventually("the controller's pod is rejected too", || {
        let events = k(cluster, "get events --field-selector reason=FailedCreate").ok();
        if events.contains(violation) { Ok(()) } else { Err(events) }
    });

    for rule in ["127.0.0.2:9000", "169.254.10.10", "host.isopod.internal:5432"] {
        let refused = create(cluster, "default", &pod("b", Some(rule), json!({}))).err();
        assert_has(&refused, &["egress to the node or link-local addresses", rule]);
    }
    create(cluster, "default", &pod("b", Some("example.com"), json!({}))).ok();
    let refused = k(cluster, "annotate --overwrite pod b isopod.dev/egress=127.0.0.2").err();
    assert_has(&refused, &["egress to the node"]);
    let endpoints = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "e"},
        "subsets": [{"addresses": [{"ip": "127.0.0.2"}], "ports": [{"port": 9000}]}]});
    assert_has(&create(cluster, "default", &endpoints).err(), &["is a node or link-local address"]);
    let alias = k(cluster, "create service externalname e --external-name host.isopod.internal").err();
    assert_has(&alias, &["is a node or link-local address"]);
}

fn check_labels(cluster: &Cluster) {
    k(cluster, "create namespace team").ok();
    let label = |text: &str| k(cluster, &format!("label --overwrite namespace team {text}"));
    assert_has(
        &label(&format!("{ENFORCE}=nonsense")).err(),
        &["must be one of privileged, baseline, restricted"],
    );
    label(&format!("{ENFORCE}=privileged pod-security.kubernetes.io/warn=restricted")).ok();
    for name in ["a", "b"] {
        let stored = create(cluster, "team", &pod(name, None, host_path()));
        assert!(
            stored.success && stored.stderr.contains(r#"would violate PodSecurity "restricted:latest""#),
            "{stored:?}"
        );
    }
    let raised = label(&format!("{ENFORCE}=baseline")).stderr;
    assert_has(
        &raised,
        &["violate the new PodSecurity enforce level", "a (and 1 other pod): hostPath volumes"],
    );
    k(cluster, "label -n team pod a still=possible").ok();
    assert_has(&k(cluster, "set image -n team pod/a c=other").err(), &["violates PodSecurity"]);

    let ceiling = |text: &str| {
        k(cluster, &format!("annotate --overwrite namespace team isopod.dev/egress-ceiling={text}"))
    };
    assert_has(&ceiling("https://example.com/").err(), &["is not an egress rule"]);
    ceiling("*.example.com:443").ok();
    create(cluster, "team", &pod("c", Some("api.example.com:443"), json!({}))).ok();
    let refused = create(cluster, "team", &pod("d", Some("api.example.com"), json!({}))).err();
    assert_has(&refused, &[r#"must not include "api.example.com""#, r#"allows "*.example.com:443""#]);
}

fn check_restricted_tenant(cluster: &Cluster) {
    for (args, error) in [
        (&["create", "team"][..], "is not a tenant"),
        (&["create", "Shop"], "RFC 1123"),
        (&["create", "shop", "--memory", "much"], "expected a quantity"),
        (&["create", "shop", "--duration", "1m"], "must be from 10m"),
        (&["create", "shop", "--hosts", "https://shop.test"], "is not a lower-case host name"),
        (&["kubeconfig", "shop"], "there is no tenant shop"),
    ] {
        assert_has(&cluster.isopod(&[&["tenant"], args].concat()).err(), &[error]);
    }
    cluster.isopod(&["tenant", "create", "shop"]).ok();
    assert_has(&cluster.isopod(&["tenant", "create", "shop"]).err(), &["pass --update"]);
    cluster.isopod(&["tenant", "create", "shop", "--update", "--level", "restricted"]).ok();
    assert_eq!(
        cluster.field("namespace/shop", r"{.metadata.labels.pod-security\.kubernetes\.io/enforce}"),
        "restricted"
    );
    let kubeconfig = cluster.data_dir().join("shop.kubeconfig");
    std::fs::write(&kubeconfig, cluster.isopod(&["tenant", "kubeconfig", "shop"]).ok()).unwrap();
    let as_tenant = |args: &[&str]| run(Command::new(isopod()).env("KUBECONFIG", &kubeconfig).args(args), "");
    let deployed = as_tenant(&["run", concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/hello.wasm")]);
    assert!(deployed.success && !deployed.stderr.contains("warning"), "{deployed:?}");
    eventually("the tenant's application responds", || match cluster.curl("hello", "shop", "/") {
        (200, _) => Ok(()),
        (status, body) => Err(format!("{status} {body}")),
    });
    assert_has(
        &as_tenant(&["why", "deployment/hello"]).ok(),
        &["Its ingress is limited by networkpolicy/tenant."],
    );
}

fn check_tenant_update(cluster: &Cluster) {
    let create =
        |line: &str| cluster.isopod(&Vec::from_iter(["tenant", "create"].into_iter().chain(line.split(' '))));
    create("blog --level restricted --egress none --hosts blog.test --pods 5").ok();
    k(cluster, r#"patch quota tenant -n blog -p {"spec":{"hard":{"secrets":"3"}}}"#).ok();
    k(cluster, r#"patch networkpolicy tenant -n blog -p {"spec":{"egress":null}}"#).ok();
    k(cluster, "delete serviceaccount tenant -n blog").ok();
    create("blog --update --cpu 2").ok();
    let limits = r"{.metadata.labels.pod-security\.kubernetes\.io/enforce} {.metadata.annotations.isopod\.dev/egress-ceiling} {.metadata.annotations.isopod\.dev/hosts}";
    assert_eq!(cluster.field("namespace/blog", limits), "restricted none blog.test");
    let hard = k(cluster, "get quota tenant -n blog -o jsonpath={.spec.hard}").ok();
    assert_has(&hard, &[r#""pods":"5""#, r#""secrets":"3""#, r#""requests.cpu":"2""#]);
    assert_eq!(k(cluster, "get networkpolicy tenant -n blog -o jsonpath={.spec.egress}").ok().trim(), "");
    assert_has(&create("news --hosts blog.test").err(), &["the namespace blog has reserved blog.test"]);
    assert_has(&k(cluster, "get namespace news").err(), &["NotFound"]);
    assert_has(
        &k(cluster, "annotate namespace team isopod.dev/hosts=a.test:443").err(),
        &["is not a lower-case host name"],
    );
    assert_has(&k(cluster, "label namespace team isopod.dev/registry=Private").err(), &["supported values"]);
}

#[test]
fn namespaces_get_their_labels_or_the_cluster_default() {
    let cluster =
        Cluster::with(Options { args: vec!["--pod-security=baseline".into()], ..Options::default() });
    check_default_level(&cluster);
    check_labels(&cluster);
    check_restricted_tenant(&cluster);
    check_tenant_update(&cluster);
    let stored =
        cluster.field("namespace/kube-system", r"{.metadata.annotations.isopod\.dev/pod-security-defaults}");
    assert!(stored.starts_with("enforce=baseline:latest"), "{stored}");
    assert_has(&cluster.isopod(&["dev", "--pod-security", "strict"]).err(), &["must be one of privileged"]);
}
