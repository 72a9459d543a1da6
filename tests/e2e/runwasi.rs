//! Images in runwasi's style: layers in order, read-only files, `Env`, `EXPOSE`, and the module that the command names.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use isopod_tests::Cluster;
use isopod_tests::ask::guest;
use isopod_tests::command::run;
use isopod_tests::image_registry::sha256;
use serde_json::{Value, json};

const TAR: &str = "application/vnd.oci.image.layer.v1.tar";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// A layer of what `script` creates, made by GNU tar.
fn layer(directory: &Path, name: &str, script: &str) -> PathBuf {
    let script = format!("mkdir {name}; cd {name}; {script}; tar --create --file ../{name}.tar .");
    run(Command::new("sh").args(["-ec", &script]).current_dir(directory), "").ok();
    directory.join(format!("{name}.tar"))
}

fn push(cluster: &Cluster, directory: &Path, name: &str, process: &Value, layers: &[(&str, PathBuf)]) {
    let send = |method: &str, media_type: &str, file: &Path, path: &str| {
        let (data, header) = (format!("@{}", file.display()), format!("content-type: {media_type}"));
        let options =
            ["--request", method, "--header", &header, "--data-binary", &data, "--write-out", "%{http_code}"];
        assert_eq!(cluster.curl_api(&options, &format!("/v2/{}/{path}", cluster.repository(name))), "201");
    };
    let blob = |media_type: &str, file: &Path| {
        send("POST", "application/octet-stream", file, &format!("blobs/uploads/?digest={}", sha256(file)));
        json!({"mediaType": media_type, "digest": sha256(file), "size": file.metadata().unwrap().len()})
    };
    let json = directory.join("part.json");
    fs::write(&json, json!({"os": "wasip1", "architecture": "wasm", "config": process}).to_string()).unwrap();
    let config = blob("application/vnd.oci.image.config.v1+json", &json);
    let layers: Vec<_> = layers.iter().map(|(media_type, file)| blob(media_type, file)).collect();
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers});
    fs::write(&json, manifest.to_string()).unwrap();
    send("PUT", MANIFEST, &json, "manifests/v1");
}

/// A module that exits with 10 times `code` plus the number of its arguments.
fn exits(directory: &Path, code: u8) {
    let module = format!(
        r#"(module
            (import "wasi_snapshot_preview1" "args_sizes_get" (func $sizes (param i32 i32) (result i32)))
            (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
            (memory (export "memory") 1)
            (func (export "_start")
                (drop (call $sizes (i32.const 0) (i32.const 4)))
                (call $exit (i32.add (i32.const {code}0) (i32.load (i32.const 0))))))"#
    );
    fs::write(directory.join(format!("{code}.wasm")), wat::parse_str(module).unwrap()).unwrap();
}

#[test]
fn an_image_keeps_its_layers_files_environment_and_ports() {
    let (cluster, directory) = (Cluster::shared(), tempfile::tempdir().unwrap());
    let directory = directory.path();
    (1..=3).for_each(|code| exits(directory, code));
    fs::copy(guest("spin2023"), directory.join("serve.wasm")).unwrap();
    let lower =
        "cp ../1.wasm a.wasm; cp ../1.wasm gone.wasm; cp ../serve.wasm .; echo old >text; echo x >deleted";
    let upper = "cp ../2.wasm a.wasm; mkdir app; cp ../3.wasm app/real; ln -s /app/real app/link.wasm
                 echo new >text; touch .wh.deleted .wh.gone.wasm";
    let layers = [(TAR, layer(directory, "lower", lower)), (TAR, layer(directory, "upper", upper))];
    let process = json!({"Cmd": ["/serve.wasm"], "WorkingDir": "/app", "Env": ["FROM=image"], "ExposedPorts": {"8080/tcp": {}}});
    push(&cluster, directory, "app", &process, &layers);
    let process = json!({"Entrypoint": ["/x.wasm", "one", "two"]});
    push(&cluster, directory, "layer", &process, &[("application/wasm", directory.join("1.wasm"))]);

    let start = |name: &str, image: &str, line: &[&str]| {
        let image = format!("--image=registry.local/{}:v1", cluster.repository(image));
        cluster.kubectl(&[&["run", name, &image, "--restart=Never"], line].concat()).ok();
    };
    start("web", "app", &[]);
    cluster.kubectl(&["expose", "pod", "web", "--port=80", "--target-port=8080"]).ok();
    assert_eq!(cluster.await_response("web", "/?file=/text"), "new\n");
    assert_eq!(cluster.await_response("web", "/?env=FROM"), "image");
    assert!(cluster.get("web", "/?file=/deleted").1.contains("NotFound"));
    assert!(cluster.get("web", "/?write=/text").1.contains("PermissionDenied"));

    for (name, image, line, code) in [
        ("replaced", "app", &["--command", "--", "/a.wasm"][..], "21"),
        ("linked", "app", &["--command", "--", "link.wasm", "x"], "32"),
        ("by-args", "app", &["--", "/a.wasm", "x"], "22"),
        ("by-entrypoint", "layer", &[], "13"),
    ] {
        start(name, image, line);
        cluster.await_field(
            &format!("pod/{name}"),
            "{.status.containerStatuses[0].state.terminated.exitCode}",
            code,
        );
    }
    start("gone", "app", &["--command", "--", "/gone.wasm"]);
    cluster.await_event(
        "gone",
        "must name one of the image's modules: /a.wasm, /app/link.wasm, /app/real, /serve.wasm",
    );
}
