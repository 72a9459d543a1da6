//! Programs built by stock toolchains behave as under stock wasmtime.

use std::path::Path;
use std::process::Command;

use isopod_tests::{Cluster, Options, run};

use crate::samples::{assert_python_and_javascript_serve, deploy, provide};

fn push(cluster: &Cluster, directory: &Path, name: &str) {
    let file = directory.join(format!("{name}.wasm")).display().to_string();
    cluster.isopod(&["push", &file, &format!("registry.local/{name}:v1")]).ok();
}

/// Waits until a pod has succeeded, and returns its log.
#[track_caller]
fn output(cluster: &Cluster, namespace: &str, pod: &str) -> String {
    let succeeded = "--for=jsonpath={.status.phase}=Succeeded";
    cluster.kubectl(&["wait", "-n", namespace, "pod", pod, succeeded, "--timeout=240s"]).ok();
    cluster.kubectl(&["logs", "-n", namespace, pod]).ok()
}

#[test]
fn a_go_command_reads_volumes_large_files_and_standard_input() {
    let [built, data] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    provide(built.path(), &["wordcount"]);
    let cluster = Cluster::start();
    push(&cluster, built.path(), "wordcount");
    cluster.apply(include_str!("../../samples/wordcount/wordcount.yaml"));
    assert_eq!(output(&cluster, "wordcount", "wordcount"), "wordcount counted 2 files, 10 words, 48 bytes\n");

    // Go reads the large file in one call, and the directory in many.
    std::fs::write(data.path().join("large"), vec![b'x'; 20_000_000]).expect("written");
    std::fs::create_dir(data.path().join("many")).expect("created");
    for index in 0..500 {
        std::fs::write(data.path().join(format!("many/{index:0100}")), "a b").expect("written");
    }
    cluster.apply(&format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: large}}
spec:
  restartPolicy: Never
  containers: [{{name: c, image: registry.local/wordcount:v1, args: [/data], volumeMounts: [{{name: data, mountPath: /data}}]}}]
  volumes: [{{name: data, hostPath: {{path: {}}}}}]
",
        data.path().display()
    ));
    assert_eq!(output(&cluster, "default", "large"), "large counted 501 files, 1001 words, 20001500 bytes\n");

    let piped = ["run", "piped", "-i", "--restart=Never", "--image=registry.local/wordcount:v1"];
    cluster.kubectl_with(&piped, "one two three").ok();
    assert_eq!(output(&cluster, "default", "piped"), "piped counted 1 files, 3 words, 13 bytes\n");
}

#[test]
fn services_in_go_javascript_and_python_call_another_service() {
    let samples = ["gopher", "json", "script"];
    let built = tempfile::tempdir().expect("a temporary directory");
    provide(built.path(), &samples);
    let cluster = Cluster::start();
    cluster
        .isopod(&[
            "push",
            concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/greeter/greeter.wasm"),
            "registry.local/greeter:v1",
        ])
        .ok();
    cluster.kubectl(&["run", "back", "--image=registry.local/greeter:v1", "--port=80", "--expose"]).ok();
    cluster.await_response("back", "/");
    // More than one read and one write.
    let path = format!("/{}", "x".repeat(5000));
    for sample in samples {
        deploy(&cluster, built.path(), sample);
        let image = format!("--image=registry.local/{sample}:v1");
        let front = |name: &str, backend| {
            cluster
                .kubectl(&["run", name, &image, "--port=80", "--expose", "--env=POD_NAME=front", backend])
                .ok();
        };
        front(sample, "--env=BACKEND=back");
        assert_eq!(
            cluster.await_response(sample, &path),
            format!("front says: good day from somebody for {path}\n")
        );
        let broken = format!("{sample}-broken");
        front(&broken, "--env=BACKEND=back:81");
        isopod_tests::eventually("the failure is reported", || match cluster.curl(&broken, "default", "/") {
            (502, body) if body.starts_with("front cannot reach back:81: ") => Ok(()),
            other => Err(format!("{sample}: {other:?}")),
        });
    }
    // Here, because compiling these two again would take a minute of CPU time.
    assert_python_and_javascript_serve(&cluster);
}

#[test]
fn a_node_with_39_address_bits_runs_every_kind_of_guest() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let library = directory.path().join("small.so").display().to_string();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/small-address-space.c");
    run(Command::new("cc").args(["-shared", "-fPIC", "-o", &library, source]), "").ok();
    let cluster = Cluster::with(Options { env: vec![("LD_PRELOAD".into(), library)], ..Options::default() });
    for guest in ["unruly", "service3"] {
        cluster.push_guest(guest);
        cluster
            .kubectl(&["run", guest, &format!("--image=registry.local/{guest}:v1"), "--port=80", "--expose"])
            .ok();
        cluster.await_response(guest, "/count");
    }
    let throws = r#"(module (tag) (func (export "_start") (block (try_table (catch 0 0) (throw 0)))))"#;
    std::fs::write(directory.path().join("throws.wasm"), wat::parse_str(throws).expect("valid"))
        .expect("written");
    push(&cluster, directory.path(), "throws");
    cluster.kubectl(&["run", "throws", "--restart=Never", "--image=registry.local/throws:v1"]).ok();
    output(&cluster, "default", "throws");
    let instances = cluster.field("nodes", r"{.items[0].status.capacity.isopod\.dev/instances}");
    assert!((30..64).contains(&instances.parse::<u32>().expect("a number")), "{instances}");
}
