//! Real-world manifests: the CLI and the server read them as kubectl does, and accept what Kubernetes accepts.

use std::path::Path;

use isopod_tests::Cluster;
use serde_json::Value;

const THINGS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: things, kind: Thing}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}}}}
";

/// Separated by spaces.
const SCALARS: &str = "0 -0 +1 007 0644 0o644 0O17 089 09.5 0x1f 0X1F -0x1f 0b101 -0b11 0x 0x_f 1_000 _1 1_ 1_0.5 1. .5 -.5 +.5 ._5 \
    1e3 1E+3 1e-3 1.5e3 1e 1e21 1234e567 12e03 9223372036854775807 -9223372036854775808 1:30 190:20:30 1.2.3 1,000 100m 1Gi \
    y Y n N yes YES yEs no on On oN off true True tRue false ~ null Null nULL NaN inf +inf infinity .e1 -a -- = 2024-01-01 \
    2024-01-01T00:00:00Z 2001-12-14t21:59:43.10-05:00 a#b a:b http://a/b?c=d&e ä 😀";

const VALUES: &[&str] = &[
    "'1'",
    "\"yes\"",
    "'it''s'",
    r#""a\tb\x41\u00e4\U0001F600\N\_\e\0""#,
    "\"a\\\n   b\"",
    "\"b\"# comment",
    "'a\n\n   b'",
    "a\n   b",
    "!!str 1",
    "!!int '7'",
    "!!float 1",
    "!!binary aGk=",
    "!custom 1",
    "! 1",
    "[a, b,]",
    "[a: b, c]",
    "[\na,\nb\n]",
    "{a, b: }",
    "{\"a\":1}",
    "[[], {}, [~]]",
    "|\n   a\n    b\n",
    "|-\n   a\n",
    "|+\n   a\n\n",
    ">\n   a\n   b\n\n   c\n",
    "|2\n     a\n",
    "{on: 1, n: 2, 0x10: 3, 1.5: 4, 'no': 5, 1e3: 6}",
    "{a: 1, a: 2}",
    "{<<: {a: 1, b: 1}, b: 2}",
    "{b: 2, <<: {a: 1, b: 1}}",
    "{<<: [{a: 1}, {a: 2, b: 2}]}",
    "{'<<': {a: 1}}",
    "[&x {a: [1]}, *x, &x 2, *x]",
    "{&k a: 1, b: *k}",
    "\n  - a\n  -\n    - b\n  - c: d\n    e: f",
    "\n    ? a\n    : b",
];

fn thing(name: &str, spec: &str) -> String {
    format!("apiVersion: example.com/v1\nkind: Thing\nmetadata:\n  name: {name}\nspec:\n{spec}")
}

/// The `spec` of each Thing and the `data` of each ConfigMap, by name.
fn contents(cluster: &Cluster, namespace: &str) -> serde_json::Map<String, Value> {
    let list = cluster.kubectl(&["get", "things,configmaps", "-n", namespace, "-o", "json"]).ok();
    let list: Value = serde_json::from_str(&list).unwrap();
    let content = |item: &Value| {
        (
            item["metadata"]["name"].as_str().unwrap().to_owned(),
            item.get("spec").unwrap_or(&item["data"]).clone(),
        )
    };
    list["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(content)
        .filter(|(name, _)| name != "kube-root-ca.crt")
        .collect()
}

fn write_files(directory: &Path, spellings: &str) {
    let map =
        |name: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  a: ä\n");
    let json =
        |name: &str| format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}}}}"#);
    let utf16 = |name: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{}", map(name)).encode_utf16().flat_map(bytes).collect()
    };
    let aliases = format!("  a: &a {{b: c}}\n  b: [{}]\n", ["*a"; 150].join(", "));
    let files: [(&str, Vec<u8>); 12] = [
        ("spellings.yaml", thing("spellings", spellings).into()),
        ("aliases.yaml", thing("aliases", &aliases).into()),
        ("unterminated.yaml", thing("unterminated", "  a: |\n    text").into()),
        ("little.yaml", utf16("little", u16::to_le_bytes)),
        ("big.yml", utf16("big", u16::to_be_bytes)),
        ("windows.yaml", format!("\u{feff}{}  b: |\n    c\n", map("windows")).replace('\n', "\r\n").into()),
        ("latin1.yaml", [map("latin1").as_bytes(), b"# gr\xfcn\n"].concat()),
        ("null.yaml", format!("{}  b:\n", map("empty-value")).into()),
        ("exported.yaml", map("exported\n  resourceVersion: '5'").into()),
        (
            "documents.yaml",
            format!("---\n# none\n--- # one\n{}...\n---\n{}---\n", map("one"), map("two")).into(),
        ),
        ("sub/stream.json", format!("{}\n{}", json("three"), json("four")).into()),
        ("sub/list.yaml", "apiVersion: v1\nkind: ConfigMapList\nitems: [{metadata: {name: five}}]\n".into()),
    ];
    std::fs::create_dir(directory.join("sub")).unwrap();
    for (name, content) in files {
        std::fs::write(directory.join(name), content).unwrap();
    }
}

#[test]
fn every_spelling_gives_the_object_that_kubectl_gives() {
    let cluster = Cluster::start();
    cluster.apply(THINGS);
    cluster.kubectl(&["wait", "--for=condition=Established", "crd/things.example.com"]).ok();
    let all = SCALARS.split_whitespace().chain(VALUES.iter().copied());
    let spellings: String = all.enumerate().map(|(index, value)| format!("  k{index}: {value}\n")).collect();
    let directory = tempfile::tempdir().unwrap();
    write_files(directory.path(), &spellings);
    let path = directory.path().to_str().unwrap();
    for namespace in ["kubectl", "cli", "kubectl-ssa", "cli-ssa", "server", "exported"] {
        cluster.kubectl(&["create", "namespace", namespace]).ok();
    }
    cluster.kubectl(&["apply", "-R", "-f", path, "-n", "kubectl", "--validate=false"]).ok();
    cluster.isopod(&["apply", "-R", "-f", path, "-n", "cli"]).ok();
    let expected = contents(&cluster, "kubectl");
    assert_eq!(expected.len(), 14);
    assert_same(&contents(&cluster, "cli"), &expected);

    let file = format!("{path}/spellings.yaml");
    cluster.kubectl(&["apply", "--server-side", "-f", &file, "-n", "kubectl-ssa"]).ok();
    let applied = cluster.isopod(&["apply", "--server-side", "-f", &file, "-n", "cli-ssa"]).ok();
    assert_eq!(applied, "thing/spellings serverside-applied\n");
    assert_same(&contents(&cluster, "cli-ssa"), &contents(&cluster, "kubectl-ssa"));

    let post = ["-H", "Content-Type: application/yaml", "--data-binary", &format!("@{file}")];
    cluster.curl_api(&post, "/apis/example.com/v1/namespaces/server/things");
    cluster.kubectl(&["create", "-f", &file, "-n", "default", "--validate=false"]).ok();
    let created = contents(&cluster, "default");
    assert_same(&contents(&cluster, "server"), &created);

    // The CLI's output round-trips, including a string that looks like another type.
    let quoted: String = SCALARS.split_whitespace().map(|text| format!("  '{text}': '{text}'\n")).collect();
    cluster.kubectl_with(&["create", "-n", "server", "-f", "-"], &thing("strings", &quoted)).ok();
    let printed = cluster.isopod(&["get", "thing/strings", "-n", "server", "-o", "yaml"]).ok();
    let printed = printed.replace("namespace: server", "namespace: exported");
    cluster.kubectl_with(&["create", "-f", "-"], &printed).ok();
    let strings = |namespace| contents(&cluster, namespace)["strings"].as_object().unwrap().clone();
    assert_same(&strings("exported"), &strings("server"));
}

#[track_caller]
fn assert_same(actual: &serde_json::Map<String, Value>, expected: &serde_json::Map<String, Value>) {
    let patch = json_differences(&Value::Object(actual.clone()), &Value::Object(expected.clone()), "");
    assert!(patch.is_empty(), "{}", patch.join("\n"));
}

fn json_differences(actual: &Value, expected: &Value, path: &str) -> Vec<String> {
    let Some((own, other)) = actual.as_object().zip(expected.as_object()) else {
        return Vec::from_iter(
            (actual != expected).then(|| format!("{path}: {actual}, expected {expected}")),
        );
    };
    let keys: std::collections::BTreeSet<_> = own.keys().chain(other.keys()).collect();
    let absent = Value::from("(absent)");
    let of = |key: &String| {
        json_differences(
            own.get(key).unwrap_or(&absent),
            other.get(key).unwrap_or(&absent),
            &format!("{path}/{key}"),
        )
    };
    keys.into_iter().flat_map(of).collect()
}

#[test]
fn apply_continues_after_a_bad_object_and_get_prints_escapes_as_text() {
    let cluster = Cluster::shared();
    let file = tempfile::NamedTempFile::new().unwrap();
    let manifest = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: Invalid}}
---
{apiVersion: v1, kind: ConfigMap}
---
{apiVersion: v1, kind: Event, metadata: {name: e}, involvedObject: {kind: Pod, name: p, namespace: default},
 message: "a\e[2J\u009b\nforged"}
"#;
    std::fs::write(&file, manifest.replace("default", cluster.namespace())).unwrap();
    let outcome = cluster.isopod(&["apply", "-f", file.path().to_str().unwrap()]);
    assert_eq!((outcome.success, outcome.stdout.as_str()), (false, "event/e created\n"));
    for part in ["document 1", "document 2: metadata.name must be set", "2 of 3 objects were not applied"] {
        assert!(outcome.stderr.contains(part), "{}", outcome.stderr);
    }
    for format in ["table", "json", "yaml"] {
        let printed = cluster.isopod(&["get", "event/e", "-o", format]).ok();
        assert!(!printed.contains(['\x1b', '\u{9b}']) && !printed.contains("\nforged"), "{printed:?}");
    }
}

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: p, annotations: {scheduler.alpha.kubernetes.io/critical-pod: ''}}
spec:
  nodeSelector: {beta.kubernetes.io/os: none}
  containers: [{name: a, image: a, ports: [{containerPort: 80}]}, {name: b, image: b, ports: [{containerPort: 80}]}]
  volumes: [{name: old, glusterfs: {endpoints: e, path: p}}]
";

#[test]
fn objects_that_kubernetes_accepts_are_accepted_with_its_warnings() {
    let cluster = Cluster::start();
    let warnings = cluster.kubectl_with(&["create", "-f", "-"], POD).stderr;
    for part in [
        "critical-pod]: non-functional in v1.16+",
        "spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14",
        "spec.containers[1].ports[0]: duplicate port definition with spec.containers[0].ports[0]",
        "spec.volumes[0].glusterfs: deprecated in v1.25",
    ] {
        assert!(warnings.contains(part), "{warnings}");
    }
    cluster.kubectl_with(&["replace", "-f", "-"], POD).ok();

    cluster.apply(
        "{apiVersion: networking.k8s.io/v1, kind: IPAddress, metadata: {name: '2001:db8::7'},
          spec: {parentRef: {resource: services, name: a}}}",
    );
    assert!(cluster.field("servicecidr/kubernetes", "{.spec.cidrs[0]}").contains('/'));
    let condition = r#"{"status": {"conditions": [{"type": "A", "status": "True", "reason": "R"}]}}"#;
    cluster.kubectl(&["create", "service", "clusterip", "s", "--tcp=80"]).ok();
    cluster.kubectl(&["patch", "service/s", "--subresource=status", "--type=merge", "-p", condition]).ok();

    // The role as kube-prometheus has it.
    let role = "{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: 'system:aggregated-metrics-reader'},
                 rules: [{apiGroups: [metrics.k8s.io], resources: [pods, nodes], verbs: [get, list, watch]}]}";
    cluster.kubectl_with(&["create", "-f", "-"], role).ok();

    let explained =
        cluster.kubectl(&["explain", "deployment.spec.replicas", "--output=plaintext-openapiv2"]).ok();
    assert!(explained.contains("replicas <integer>"), "{explained}");
    // kubectl validates a List itself, with OpenAPI v2.
    let list = "{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: ConfigMap, metadata: {name: m}, dta: {}}]}";
    assert!(cluster.kubectl_with(&["create", "-f", "-"], &format!("---\n{list}")).err().contains("dta"));

    cluster.push_guest("unruly");
    cluster.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: escapes}, spec: {volumes: [{name: v, emptyDir: {}}],
          containers: [{name: c, image: registry.local/unruly:v1, env: [{name: P, value: ../x}],
                        volumeMounts: [{name: v, mountPath: /v, subPathExpr: $(P)}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {containers: [{name: c, image: registry.local/unruly:v1}]}}",
    );
    let reason = "{.status.containerStatuses[0].state.waiting.reason}";
    cluster.await_field("pod/escapes", reason, "CreateContainerConfigError");
    cluster.await_ready("web");
    let options = ["-X", "OPTIONS", "-o", "/dev/null", "-w", "%{http_code}"];
    assert_eq!(cluster.curl_api(&options, "/api/v1/namespaces/default/pods/web/proxy/"), "200");
}
