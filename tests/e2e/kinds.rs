//! Every kind, with every verb: one table, and the real kubectl for each cell.

mod manifests;

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use isopod_tests::{Cluster, Outcome, eventually};

use self::manifests::{CORE, NETWORK_AND_STORAGE, RULES, Sample, WORKLOADS};

impl Sample {
    /// The object with a name and a label.
    fn manifest(&self, name: &str) -> String {
        let ([version, kind], named) = (self.is, self.name_of(name));
        let head = format!("apiVersion: {version}\nkind: {kind}");
        let fields = self.fields.replace("NAME", name);
        format!("{head}\nmetadata: {{name: {named}, labels: {{made: here}}}}\n{fields}\n")
    }

    /// The object's name; some kinds constrain its form.
    fn name_of(&self, name: &str) -> String {
        match self.is[1] {
            "APIService" => format!("v1.{name}.example.com"),
            "CustomResourceDefinition" => format!("{name}.example.com"),
            "IPAddress" => match name {
                "one" => "192.0.2.1".to_owned(),
                "two" => "192.0.2.2".to_owned(),
                _ => "192.0.2.3".to_owned(),
            },
            _ => name.to_owned(),
        }
    }

    /// The API path of the collection; `None` for namespaces, which Kubernetes does not delete as a collection.
    fn collection(&self, namespace: &str) -> Option<String> {
        let version = self.is[0];
        let plural = self.resource.split('.').next()?;
        let root = if version == "v1" { "/api" } else { "/apis" };
        let place = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
        (plural != "namespaces").then(|| format!("{root}/{version}{place}/{plural}"))
    }
}

#[test]
fn every_kind_that_is_served_is_in_a_table_here() {
    let cluster = Cluster::start();
    let served = cluster.kubectl(&["api-resources", "--verbs=create,delete", "-o", "name"]).ok();
    // The Gateway API consists of custom resources.
    let mut served: Vec<&str> =
        served.lines().filter(|name| !name.ends_with(".gateway.networking.k8s.io")).collect();
    let tables = [CORE, WORKLOADS, RULES, NETWORK_AND_STORAGE];
    let mut here: Vec<&str> = tables.into_iter().flatten().map(|sample| sample.resource).collect();
    served.sort_unstable();
    here.sort_unstable();
    assert_eq!(here, served);
}

#[test]
fn every_core_kind_has_every_verb() {
    exercise_all(CORE);
}

#[test]
fn every_kind_of_workloads_has_every_verb() {
    exercise_all(WORKLOADS);
}

#[test]
fn every_kind_of_rules_has_every_verb() {
    exercise_all(RULES);
}

#[test]
fn every_kind_of_networks_and_storage_has_every_verb() {
    exercise_all(NETWORK_AND_STORAGE);
}

fn exercise_all(samples: &[Sample]) {
    let cluster = Cluster::start();
    cluster.kubectl(&["create", "namespace", "verbs"]).ok();
    for sample in samples {
        exercise(&cluster, sample);
        explain(&cluster, sample);
    }
    // Create one of each, so that a single command describes them all.
    let manifests: Vec<String> = samples.iter().map(|sample| sample.manifest("one")).collect();
    cluster.kubectl_with(&["create", "-n", "verbs", "-f", "-"], &manifests.join("---\n")).ok();
    let resources: Vec<&str> = samples.iter().map(|sample| sample.resource).collect();
    let described =
        cluster.kubectl(&["describe", "-n", "verbs", "-l", "made=here", &resources.join(",")]).ok();
    let count = described.lines().filter(|line| line.starts_with("Name:")).count();
    assert_eq!(count, samples.len(), "{described}");
}

fn explain(cluster: &Cluster, sample: &Sample) {
    let [version, kind] = sample.is;
    let plural = sample.resource.split('.').next().unwrap_or(sample.resource);
    let explained = cluster.kubectl(&["explain", plural, "--api-version", version, "--recursive"]).ok();
    let all = [
        "apiVersion\t<string>\n",
        "kind\t<string>\n",
        "metadata\t<ObjectMeta>",
        "  annotations\t<map[string]string>\n",
    ];
    let spec = format!("spec\t<{kind}Spec>");
    let spec = sample.fields.starts_with("spec: ").then_some(spec.as_str());
    for field in all.into_iter().chain(spec) {
        assert!(explained.contains(&format!("\n  {field}")), "{plural} {field:?}: {explained}");
    }
}

/// The kinds that `docs/kinds.md` lists as having no effect.
fn without_effect() -> Vec<&'static str> {
    let page = include_str!("../../docs/kinds.md");
    let (_, part) = page.split_once("## Stored, without effect yet").expect("the page has that part");
    let kinds = part.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    kinds.flat_map(|kinds| kinds.split(", ")).collect()
}

/// Asserts that creation succeeds, with a warning if and only if the kind has no effect.
fn assert_created(sample: &Sample, made: Outcome) {
    let is_warned = made.stderr.contains(" no effect");
    let is_inert = without_effect().contains(&sample.is[1]);
    assert_eq!(is_warned, is_inert, "{}: {}", sample.resource, made.stderr);
    made.ok();
}

fn exercise(cluster: &Cluster, sample: &Sample) {
    let resource = sample.resource;
    let one = &*sample.name_of("one");
    let in_namespace = |args: &[&str]| -> Vec<String> {
        ["-n", "verbs"].iter().chain(args).map(|arg| (*arg).to_owned()).collect()
    };
    let kubectl = |args: &[&str], stdin: &str| {
        let args = in_namespace(args);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        cluster.kubectl_with(&args, stdin)
    };
    let object = sample.manifest("one");
    let field = |path: &str| kubectl(&["get", resource, one, "-o", &format!("jsonpath={path}")], "").ok();
    let names = || kubectl(&["get", resource, "-l", "made=here", "-o", "name"], "").ok();

    // Watch the object from before its creation until its deletion.
    let mut watch = cluster.kubectl_command();
    let event = "jsonpath={.type} {.object.metadata.name}{\"\\n\"}";
    let what = ["get", resource, "-w", "--output-watch-events", "-l", "made=here", "-o", event];
    watch.args(in_namespace(&what)).arg("--request-timeout=120s");
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("kubectl starts");
    let mut lines = BufReader::new(watch.stdout.take().expect("piped")).lines();

    let dry = kubectl(&["create", "--dry-run=server", "-o", "name", "-f", "-"], &object).ok();
    let listed = format!("/{one}\n");
    assert!(dry.ends_with(&listed), "{resource}: {dry}");
    assert_eq!(names(), "", "{resource}: a dry run makes nothing");
    assert_created(sample, kubectl(&["create", "-f", "-"], &object));
    let taken = kubectl(&["create", "-f", "-"], &object).err();
    assert!(taken.contains("already exists"), "{resource}: {taken}");
    assert!(names().ends_with(&listed), "{resource}: {}", names());
    let table = kubectl(&["get", resource, one], "").ok();
    assert!(
        table.contains("AGE") || table.contains("LAST SEEN") || table.contains("CREATED AT"),
        "{resource}: {table}"
    );

    for (patch, label) in [
        ([r#"{"metadata":{"labels":{"by":"merge"}}}"#, "--type=merge"], "merge"),
        ([r#"{"metadata":{"labels":{"by":"strategic"}}}"#, "--type=strategic"], "strategic"),
        ([r#"[{"op":"replace","path":"/metadata/labels/by","value":"json"}]"#, "--type=json"], "json"),
    ] {
        kubectl(&["patch", resource, one, patch[1], "-p", patch[0]], "").ok();
        assert_eq!(field("{.metadata.labels.by}"), label, "{resource}");
    }

    let json = kubectl(&["get", resource, one, "-o", "json"], "").ok();
    let replaced = json.replace("\"by\": \"json\"", "\"by\": \"update\"");
    kubectl(&["replace", "-f", "-"], &replaced).ok();
    assert_eq!(field("{.metadata.labels.by}"), "update", "{resource}");
    let stale = kubectl(&["replace", "-f", "-"], &json).err();
    assert!(stale.contains("the object has been modified"), "{resource}: {stale}");

    kubectl(&["delete", resource, one, "--timeout=60s"], "").ok();
    let absent = kubectl(&["get", resource, one], "").err();
    assert!(absent.contains("NotFound"), "{resource}: {absent}");

    kubectl(&["create", "-f", "-"], &sample.manifest("two")).ok();
    kubectl(&["create", "-f", "-"], &sample.manifest("three")).ok();
    // kubectl deletes the objects that match a selector one by one; libraries delete the collection.
    let namespace =
        kubectl(&["get", resource, &sample.name_of("two"), "-o", "jsonpath={.metadata.namespace}"], "").ok();
    match sample.collection(&namespace) {
        Some(path) => kubectl(&["delete", "--raw", &format!("{path}?labelSelector=made%3Dhere")], "").ok(),
        None => kubectl(&["delete", resource, "-l", "made=here", "--timeout=60s"], "").ok(),
    };
    eventually(&format!("{resource} are gone"), || if names().is_empty() { Ok(()) } else { Err(names()) });

    let [added, modified, deleted] = ["ADDED", "MODIFIED", "DELETED"].map(|event| format!("{event} {one}"));
    let mut seen = Vec::new();
    while seen.last().is_none_or(|line: &String| *line != deleted) {
        let line = lines.next().unwrap_or_else(|| panic!("{resource}: the watch ended after {seen:?}"));
        seen.push(line.expect("lines are text"));
    }
    watch.kill().expect("kubectl can be ended");
    watch.wait().expect("kubectl can be waited for");
    assert_eq!(seen[0], added, "{resource}: {seen:?}");
    assert!(seen.iter().filter(|line| **line == modified).count() >= 4, "{resource}: {seen:?}");
}
