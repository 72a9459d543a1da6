//! `isopod apply`, `get` and `delete` behave like kubectl's commands, also with custom kinds.

use std::process::{Command, Stdio};

use isopod_tests::command::{Running, isopod, run};
use isopod_tests::control_plane::read_until;
use isopod_tests::{Cluster, Outcome};

fn isopod_command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(isopod());
    command.env("KUBECONFIG", cluster.banner_field("kubeconfig")).args(args);
    command
}

#[track_caller]
fn with_manifest(cluster: &Cluster, args: &[&str], manifest: &str) -> Outcome {
    run(isopod_command(cluster, args).args(["-f", "-"]), manifest)
}

/// A Deployment with no replicas, and extra fields in its spec, its pod spec and its container.
fn deployment(spec: &str, pod: &str, container: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: web}}, spec: {{replicas: 0, {spec}
          selector: {{matchLabels: {{app: web}}}}, template: {{metadata: {{labels: {{app: web}}}}, spec: {{{pod}
          containers: [{{name: web, image: registry.local/web:v1, {container}}}]}}}}}}}}"
    )
}

fn config_map(name: &str, labels: &str) -> String {
    format!("---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}, labels: {{{labels}}}}}}}\n")
}

const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {plural: widgets, kind: Widget, shortNames: [wd]}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
{apiVersion: shop.example/v1, kind: Widget, metadata: {name: one}, spec: {size: 1, colour: red}}
";

#[test]
fn isopod_apply_takes_away_what_left_the_manifest_as_kubectl_does_and_in_turns_with_it() {
    let cluster = Cluster::start();
    let manifests = [
        deployment(
            "",
            "volumes: [{name: a, emptyDir: {}}, {name: host, hostPath: {path: /etc}}],",
            "env: [{name: A, value: a}, {name: B, value: b}], workingDir: /a,
             volumeMounts: [{name: a, mountPath: /a}, {name: host, mountPath: /host}]",
        ),
        deployment(
            "strategy: {type: Recreate},",
            "volumes: [{name: a, configMap: {name: a}}],",
            "env: [{name: C, value: c}, {name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}],
             volumeMounts: [{name: a, mountPath: /a}]",
        ),
        deployment("", "", "env: [{name: C}]"),
    ];
    let namespaces = ["kubectl", "isopod", "in-turns"];
    for namespace in namespaces {
        cluster.kubectl(&["create", "namespace", namespace]).ok();
    }
    for (turn, manifest) in manifests.iter().enumerate() {
        let specs = namespaces.map(|namespace| {
            if namespace == "kubectl" || (namespace == "in-turns" && turn % 2 == 0) {
                cluster.kubectl_with(&["apply", "-n", namespace, "-f", "-"], manifest).ok();
            } else {
                let output = with_manifest(&cluster, &["apply", "-n", namespace], manifest).ok();
                assert_eq!(
                    output,
                    format!("deployment/web {}\n", if turn == 0 { "created" } else { "configured" })
                );
            }
            let again = with_manifest(&cluster, &["apply", "-n", namespace], manifest).ok();
            assert_eq!(again, "deployment/web unchanged\n", "{namespace}, turn {turn}");
            cluster.kubectl(&["get", "deployment/web", "-n", namespace, "-o", "jsonpath={.spec}"]).ok()
        });
        assert_eq!(specs[0].contains("/host"), turn == 0, "{}", specs[0]);
        assert_eq!([&specs[1], &specs[2]], [&specs[0]; 2], "turn {turn}");
    }
}

#[test]
fn isopod_apply_says_what_the_server_has_to_say() {
    let cluster = Cluster::start();
    let apply = |manifest: &str| with_manifest(&cluster, &["apply"], manifest);
    let misspelled = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a, lables: {a: b}}}";
    assert!(apply(misspelled).err().contains("unknown field \"metadata.lables\""));
    apply(&config_map("a", "")).ok();
    assert!(apply(misspelled).err().contains("unknown field \"metadata.lables\""));

    let tried = with_manifest(&cluster, &["apply", "--dry-run"], &config_map("a", "new: label")).ok();
    assert_eq!(tried, "configmap/a configured (server dry run)\n");
    assert_eq!(cluster.field("configmap/a", "{.metadata.labels}"), "");

    let stored = apply("{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: a}, spec: {}}");
    assert!(
        stored.stderr.starts_with("warning: ") && stored.stderr.contains("no effect"),
        "{}",
        stored.stderr
    );
    assert_eq!(stored.ok(), "csidriver/a created\n");

    let error = apply("{apiVersion: apps/v1beta1, kind: Deployment, metadata: {name: a}}").err();
    assert!(error.contains("document 1") && error.contains("it serves apps/v1 Deployment"), "{error}");
}

#[test]
fn isopod_applies_shows_and_deletes_a_custom_kind_with_its_definition() {
    let cluster = Cluster::start();
    let created = with_manifest(&cluster, &["apply"], WIDGETS).ok();
    assert_eq!(created, "customresourcedefinition/widgets.shop.example created\nwidget/one created\n");
    let changed =
        with_manifest(&cluster, &["apply"], &WIDGETS.replace("size: 1, colour: red", "size: 2")).ok();
    assert!(changed.ends_with("unchanged\nwidget/one configured\n"), "{changed}");
    assert_eq!(cluster.field("widget/one", "{.spec}"), r#"{"size":2}"#);
    for word in ["wd", "widgets.shop.example", "Widget/one"] {
        assert_eq!(cluster.isopod(&["get", word, "-o", "name"]).ok(), "widget/one\n");
    }
    assert!(cluster.isopod(&["why", "wd/one"]).ok().contains("widget/one"));

    let deleted = with_manifest(&cluster, &["delete"], WIDGETS).ok();
    assert_eq!(
        deleted,
        "widget \"one\" deleted\ncustomresourcedefinition \"widgets.shop.example\" deleted\n"
    );
    assert!(
        with_manifest(&cluster, &["delete"], WIDGETS).err().contains("does not serve shop.example/v1 Widget")
    );
    assert_eq!(with_manifest(&cluster, &["delete", "--ignore-not-found"], WIDGETS).ok(), "");
}

#[test]
fn isopod_delete_takes_what_is_named_or_selected_and_never_a_whole_kind_by_mistake() {
    let cluster = Cluster::start();
    cluster.apply(&["a", "b", "c"].map(|name| config_map(name, &format!("name: {name}"))).concat());
    for args in [&["cm"][..], &["cm/"], &["cm", ""], &["cm", "-l", ""], &["cm", "a", "-l", "name=b"]] {
        cluster.isopod(&[&["delete"], args].concat()).err();
    }
    let elsewhere = "{apiVersion: v1, kind: ConfigMap, metadata: {name: c, namespace: default}}";
    let error = with_manifest(&cluster, &["delete", "-n", "staging"], elsewhere).err();
    assert!(error.contains("is in namespace default, not staging"), "{error}");
    for group in ["shop.example", "toys.example"] {
        with_manifest(&cluster, &["apply"], &WIDGETS.replace("shop.example", group)).ok();
    }
    let error = cluster.isopod(&["delete", "widget", "one"]).err();
    assert!(error.contains("widgets.shop.example or widgets.toys.example"), "{error}");
    assert_eq!(cluster.isopod(&["delete", "cm", "-l", "name=a"]).ok(), "configmap \"a\" deleted\n");
    let partly = cluster.isopod(&["delete", "cm", "a", "b"]);
    assert_eq!(partly.stdout, "configmap \"b\" deleted\n");
    assert!(partly.err().contains("configmap \"a\" not found"));
    assert_eq!(cluster.isopod(&["get", "cm", "-l", "name", "-o", "name"]).ok(), "configmap/c\n");
}

#[test]
fn isopod_get_prints_one_table_for_each_kind_and_what_can_be_applied_again() {
    let cluster = Cluster::start();
    cluster
        .apply(&[deployment("", "", "") + "\n", config_map("a", "app: web"), config_map("b", "")].concat());
    let first_words = |args: &[&str]| -> Vec<String> {
        let printed = cluster.isopod(args).ok();
        printed.lines().map(|line| line.split(' ').next().unwrap_or_default().to_owned()).collect()
    };
    assert_eq!(first_words(&["get", "cm", "a", "b"]), ["NAME", "a", "b"]);
    assert_eq!(
        first_words(&["get", "cm/a", "deploy/web"]),
        ["NAME", "configmap/a", "", "NAME", "deployment/web"]
    );
    assert_eq!(first_words(&["get", "pods,cm", "-l", "app=web"]), ["NAME", "configmap/a"]);
    assert_eq!(first_words(&["get", "nodes", "-A"])[0], "NAME");
    let all = first_words(&["get", "all", "-o", "name"]);
    assert!(
        ["service/kubernetes", "deployment/web"].iter().all(|name| all.contains(&name.to_string())),
        "{all:?}"
    );

    for output in ["yaml", "json"] {
        let read = cluster.isopod(&["get", "cm", "-l", "app=web", "-o", output]).ok();
        assert_eq!(with_manifest(&cluster, &["apply"], &read).ok(), "configmap/a configured\n");
    }
}

#[test]
fn isopod_get_watches_one_object_until_it_is_stopped() {
    let cluster = Cluster::shared();
    cluster.apply(&(config_map("watched", "") + &config_map("other", "")));
    let mut watch = isopod_command(&cluster, &["get", "cm", "watched", "--watch"]);
    let mut watch = Running(watch.stdout(Stdio::piped()).spawn().expect("it starts"));
    let mut printed = watch.0.stdout.take().expect("piped");
    let mut line = || read_until(&mut printed, |text| text.ends_with('\n'));
    assert!(line().starts_with("NAME      DATA"));
    assert!(line().starts_with("watched   0      "));
    for name in ["other", "watched"] {
        cluster.kubectl(&["patch", "cm", name, "-p", r#"{"data":{"a":"b"}}"#]).ok();
    }
    assert!(line().starts_with("watched   1      "));
}
