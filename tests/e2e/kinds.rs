//! Every kind, with every verb: one table, and the real kubectl for each cell.

mod manifests;

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{ChildStdout, Stdio};

use isopod_tests::command::Running;
use isopod_tests::lan::succeeded;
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
    let cluster = Cluster::shared();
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
    let kinds = Kinds { cluster: &cluster, samples };
    // Each object is watched from its creation until its deletion.
    let mut watches: Vec<Watch> = samples.iter().map(|sample| Watch::start(&cluster, sample)).collect();
    kinds.create();
    for (watch, sample) in watches.iter_mut().zip(samples) {
        assert_eq!(watch.next_event(), format!("ADDED {}", sample.name_of("one")), "{}", sample.resource);
    }
    kinds.show();
    kinds.patch();
    kinds.replace();
    kinds.delete();
    for (mut watch, sample) in watches.into_iter().zip(samples) {
        let [modified, deleted] =
            ["MODIFIED", "DELETED"].map(|event| format!("{event} {}", sample.name_of("one")));
        let seen: Vec<String> =
            std::iter::repeat_with(|| watch.next_event()).take_while(|line| *line != deleted).collect();
        assert!(seen.iter().filter(|line| **line == modified).count() >= 4, "{}: {seen:?}", sample.resource);
        explain(&cluster, sample);
    }
    kinds.delete_collections();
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

/// A `kubectl get --watch` of one kind.
struct Watch {
    resource: &'static str,
    lines: Lines<BufReader<ChildStdout>>,
    _kubectl: Running,
}

impl Watch {
    fn start(cluster: &Cluster, sample: &Sample) -> Watch {
        let mut command = cluster.kubectl_command();
        command.args([
            "get",
            sample.resource,
            "-n",
            "verbs",
            "-w",
            "--output-watch-events",
            "-l",
            "made=here",
        ]);
        command.args(["-o", "jsonpath={.type} {.object.metadata.name}{\"\\n\"}", "--request-timeout=240s"]);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map(Running)
            .expect("kubectl starts");
        let lines = BufReader::new(child.0.stdout.take().expect("piped")).lines();
        Watch { resource: sample.resource, lines, _kubectl: child }
    }

    /// The type of the next event and the name of its object.
    fn next_event(&mut self) -> String {
        let line = self.lines.next().unwrap_or_else(|| panic!("{}: the watch ended", self.resource));
        line.expect("lines are text")
    }
}

/// Runs each verb on several kinds with one command where kubectl can, because starting it costs more than a request.
struct Kinds<'a> {
    cluster: &'a Cluster,
    samples: &'a [Sample],
}

impl Kinds<'_> {
    fn kubectl(&self, args: &[&str], stdin: &str) -> Outcome {
        self.cluster.kubectl_with(&[&["-n", "verbs"], args].concat(), stdin)
    }

    /// Runs a command on the object called `name` of every kind.
    fn on_each(&self, name: &str, args: &[&str]) -> Outcome {
        let object = |sample: &Sample| format!("{}/{}", sample.resource, sample.name_of(name));
        let objects: Vec<String> = self.samples.iter().map(object).collect();
        let args: Vec<&str> = args.iter().copied().chain(objects.iter().map(String::as_str)).collect();
        self.kubectl(&args, "")
    }

    /// Runs a command on the objects of all kinds that have the label of [`Sample::manifest`].
    fn on_labelled(&self, args: &[&str]) -> String {
        let resources: Vec<&str> = self.samples.iter().map(|sample| sample.resource).collect();
        self.kubectl(&[args, &[resources.join(",").as_str(), "-l", "made=here"]].concat(), "").ok()
    }

    fn manifests(&self, name: &str) -> String {
        self.samples.iter().map(|sample| sample.manifest(name)).collect::<Vec<_>>().join("---\n")
    }

    /// A field of the object called `name`, for each kind.
    fn fields(&self, name: &str, path: &str) -> Vec<String> {
        let format = format!("jsonpath={{range .items[*]}}{path}{{\"\\n\"}}{{end}}");
        let fields: Vec<String> =
            self.on_each(name, &["get", "-o", &format]).ok().lines().map(str::to_owned).collect();
        assert_eq!(fields.len(), self.samples.len(), "{path}: {fields:?}");
        fields
    }

    #[track_caller]
    fn assert_once_per_kind(&self, text: &str, part: &str) {
        assert_eq!(text.matches(part).count(), self.samples.len(), "{part:?} in:\n{text}");
    }

    /// Asserts that the output of `-o name` has the object `one` of each kind, and nothing else.
    #[track_caller]
    fn assert_names(&self, printed: &str) {
        let names: Vec<&str> = printed.lines().filter_map(|line| Some(line.split_once('/')?.1)).collect();
        let expected: Vec<String> = self.samples.iter().map(|sample| sample.name_of("one")).collect();
        assert_eq!(names, expected, "{printed}");
    }

    #[track_caller]
    fn assert_label(&self, expected: &str) {
        for (label, sample) in self.fields("one", "{.metadata.labels.by}").iter().zip(self.samples) {
            assert_eq!(label, expected, "{}", sample.resource);
        }
    }

    fn create(&self) {
        let manifests = self.manifests("one");
        self.assert_names(
            &self.kubectl(&["create", "--dry-run=server", "-o", "name", "-f", "-"], &manifests).ok(),
        );
        assert_eq!(self.on_labelled(&["get", "-o", "name"]), "", "a dry run makes nothing");
        for sample in self.samples {
            assert_created(sample, self.kubectl(&["create", "-f", "-"], &sample.manifest("one")));
        }
        self.assert_once_per_kind(&self.kubectl(&["create", "-f", "-"], &manifests).err(), "already exists");
        self.assert_names(&self.on_labelled(&["get", "-o", "name"]));
    }

    fn show(&self) {
        let tables = self.on_each("one", &["get"]).ok();
        let is_header =
            |line: &&str| ["AGE", "LAST SEEN", "CREATED AT"].iter().any(|column| line.contains(column));
        assert_eq!(tables.lines().filter(is_header).count(), self.samples.len(), "{tables}");
        let described = self.on_labelled(&["describe"]);
        let count = described.lines().filter(|line| line.starts_with("Name:")).count();
        assert_eq!(count, self.samples.len(), "{described}");
    }

    fn patch(&self) {
        for (kind, patch) in [
            ("merge", r#"{"metadata":{"labels":{"by":"merge"}}}"#),
            ("strategic", r#"{"metadata":{"labels":{"by":"strategic"}}}"#),
            ("json", r#"[{"op":"replace","path":"/metadata/labels/by","value":"json"}]"#),
        ] {
            self.on_each("one", &["patch", "--type", kind, "-p", patch]).ok();
            self.assert_label(kind);
        }
    }

    fn replace(&self) {
        let read = || self.on_each("one", &["get", "-o", "json"]).ok();
        let replace = |list: &str| self.kubectl(&["replace", "-f", "-"], list);
        let stale = read();
        // A controller may write a status between the read and the update.
        eventually("the objects are replaced", || {
            succeeded(replace(&read().replace("\"by\": \"json\"", "\"by\": \"update\"")))
        });
        self.assert_label("update");
        self.assert_once_per_kind(&replace(&stale).err(), "the object has been modified");
    }

    fn delete(&self) {
        self.on_each("one", &["delete", "--timeout=60s"]).ok();
        self.assert_once_per_kind(&self.on_each("one", &["get"]).err(), "NotFound");
    }

    fn delete_collections(&self) {
        for name in ["two", "three"] {
            self.kubectl(&["create", "-f", "-"], &self.manifests(name)).ok();
        }
        // kubectl deletes the objects that match a selector one by one; libraries delete the collection.
        for (namespace, sample) in self.fields("two", "{.metadata.namespace}").iter().zip(self.samples) {
            match sample.collection(namespace) {
                Some(path) => {
                    self.kubectl(&["delete", "--raw", &format!("{path}?labelSelector=made%3Dhere")], "").ok()
                }
                None => {
                    self.kubectl(&["delete", sample.resource, "-l", "made=here", "--timeout=60s"], "").ok()
                }
            };
        }
        eventually("all objects are gone", || {
            let left = self.on_labelled(&["get", "-o", "name"]);
            if left.is_empty() { Ok(()) } else { Err(left) }
        });
    }
}
