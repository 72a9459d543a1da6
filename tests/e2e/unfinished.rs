//! Unimplemented features produce an explicit error or event, so that clients do not wait forever.

use isopod_tests::Cluster;

#[test]
fn verbs_that_are_not_there_yet_say_so() {
    let cluster = Cluster::shared();
    let widget = "apiVersion: v1\nkind: Widget\nmetadata: {name: a}";
    let error = cluster.kubectl_with(&["apply", "-f", "-"], widget).err();
    assert!(error.contains("no matches for kind \"Widget\""), "{error}");
}

#[test]
fn pods_that_need_what_is_not_there_yet_say_so() {
    let cluster = Cluster::start();
    cluster.push_guest("tool");
    cluster.apply("{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: vm}, handler: kata}");
    for (name, spec, words) in [
        (
            "bundle",
            "volumes: [{name: v, projected: {sources: [{clusterTrustBundle: {name: x, path: t}}]}}]",
            "projected trust bundles are not supported",
        ),
        (
            "runtime",
            "runtimeClassName: vm, volumes: [{name: v, emptyDir: {}}]",
            "had no runtime handler \"kata\", which runtimeClassName \"vm\" needs",
        ),
    ] {
        cluster.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{{spec}, containers: [{{name: c, image: registry.local/tool:v1, volumeMounts: [{{name: v, mountPath: /v}}]}}]}}"
        ));
        cluster.await_event(name, words);
        let why = cluster.isopod(&["why", &format!("pod/{name}")]).ok();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn fields_that_a_component_ignores_cause_a_warning_on_apply() {
    let cluster = Cluster::shared();
    cluster.push_guest("tool");
    let pods = |pod: &str, container: &str| {
        format!(
            "
apiVersion: apps/v1
kind: Deployment
metadata: {{name: asks}}
spec:
  replicas: 0
  selector: {{matchLabels: {{app: asks}}}}
  template:
    metadata: {{labels: {{app: asks}}}}
    spec: {{{pod}, containers: [{{name: c, image: registry.local/tool:v1, {container}}}]}}
"
        )
    };
    let more =
        pods("hostPID: true", "workingDir: /x, securityContext: {privileged: true, runAsNonRoot: true}");
    let outcome = cluster.kubectl_with(&["apply", "-f", "-"], &more);
    for words in [
        "Warning: spec.template.spec.containers[0]: no effect on a WebAssembly component: workingDir, securityContext.privileged\n",
        "Warning: spec.template.spec: no effect on a WebAssembly component: hostPID\n",
    ] {
        assert!(outcome.success && outcome.stderr.contains(words), "{}", outcome.stderr);
    }
    for (names, fields) in [
        ("dnsPolicy: None, dnsConfig: {nameservers: [127.0.0.8]}", "dnsConfig, dnsPolicy"),
        ("dnsPolicy: Default, hostAliases: [{ip: 127.0.0.9, hostnames: [db]}]", "hostAliases, dnsPolicy"),
    ] {
        let outcome = cluster.kubectl_with(&["apply", "-f", "-"], &pods(names, "args: [a]"));
        let words = format!("Warning: spec.template.spec: no effect on a WebAssembly component: {fields}\n");
        assert!(outcome.success && outcome.stderr.contains(&words), "{}", outcome.stderr);
    }
    let fewer = pods(
        "hostPID: false, dnsPolicy: ClusterFirst, dnsConfig: {}",
        "securityContext: {runAsNonRoot: true, capabilities: {drop: [ALL]}}",
    );
    let outcome = cluster.kubectl_with(&["apply", "-f", "-"], &fewer);
    assert!(outcome.success && outcome.stderr.is_empty(), "{}", outcome.stderr);
}
