//! The artifact registry, as tools that know only the OCI distribution API see it.

use std::path::Path;

use isopod_tests::Cluster;
use isopod_tests::ask::guest;
use isopod_tests::image_registry::sha256;
use serde_json::{Value, json};

#[test]
fn what_was_pushed_is_an_oci_artifact() {
    let cluster = Cluster::start();
    let tool = guest("tool");
    let pushed = cluster.isopod(&["push", &tool.display().to_string(), "registry.local/tools/tool:v1"]).ok();
    assert_eq!(cluster.curl_api(&["--output", "/dev/null", "--write-out", "%{http_code}"], "/v2/"), "200");
    let tags: Value = serde_json::from_str(&cluster.curl_api(&[], "/v2/tools/tool/tags/list")).expect("JSON");
    assert_eq!(tags, json!({"name": "tools/tool", "tags": ["v1"]}));
    let manifest = cluster.curl_api(&[], "/v2/tools/tool/manifests/v1");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("manifest");
    std::fs::write(&file, &manifest).expect("written");
    assert!(pushed.contains(&sha256(&file)), "{pushed}");
    let manifest: Value = serde_json::from_str(&manifest).expect("JSON");
    assert_eq!(manifest["layers"][0]["mediaType"], "application/wasm");
    assert_eq!(manifest["layers"][0]["digest"], sha256(&tool));
    let digest = manifest["layers"][0]["digest"].as_str().expect("a digest");
    let blob = directory.path().join("blob");
    let output = blob.display().to_string();
    cluster.curl_api(&["--output", &output], &format!("/v2/tools/tool/blobs/{digest}"));
    assert_eq!(std::fs::read(&blob).expect("it was fetched"), std::fs::read(&tool).expect("it is there"));
    let core = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/batch-core/batch-core.wasm");
    cluster.isopod(&["push", core, "registry.local/tools/core:v1"]).ok();
    for (name, file, os) in [("tool", tool.as_path(), "wasip2"), ("core", Path::new(core), "wasip1")] {
        let config = config_of(&cluster, &format!("/v2/tools/{name}"));
        assert_eq!([&config["architecture"], &config["os"]], ["wasm", os]);
        assert_eq!(config["layerDigests"], json!([sha256(file)]));
        assert!(config["created"].is_string(), "{config}");
        let is_component = os == "wasip2";
        assert_eq!(config["component"].is_object(), is_component, "{config}");
        for (list, part) in [("exports", "wasi:cli/run@0.2"), ("imports", "wasi:cli/stdout@0.2")] {
            let named = config["component"][list].as_array().into_iter().flatten();
            let has_part = named.filter_map(Value::as_str).any(|name| name.starts_with(part));
            assert_eq!(has_part, is_component, "{part}: {config}");
        }
    }
    let absent = cluster.curl_api(&[], "/v2/tools/absent/manifests/v1");
    assert!(absent.contains("MANIFEST_UNKNOWN") || absent.contains("NAME_UNKNOWN"), "{absent}");
}

/// The config of the artifact `v1`, which describes it for tools that do not parse WebAssembly.
#[track_caller]
fn config_of(cluster: &Cluster, repository: &str) -> Value {
    let manifest = cluster.curl_api(&[], &format!("{repository}/manifests/v1"));
    let manifest: Value = serde_json::from_str(&manifest).expect("JSON");
    assert_eq!(manifest["config"]["mediaType"], "application/vnd.wasm.config.v0+json");
    let digest = manifest["config"]["digest"].as_str().expect("a digest");
    serde_json::from_str(&cluster.curl_api(&[], &format!("{repository}/blobs/{digest}"))).expect("JSON")
}

#[test]
fn an_artifact_pushed_by_another_tool_runs() {
    let cluster = Cluster::shared();
    let repository = cluster.repository("mine");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let config = directory.path().join("config");
    std::fs::write(&config, "{}").expect("written");
    let descriptor = |kind: &str, file: &Path| {
        let size = std::fs::metadata(file).expect("it is there").len();
        json!({"mediaType": kind, "digest": sha256(file), "size": size})
    };
    let status = |args: &[&str], path: &str| {
        cluster.curl_api(&[&["--output", "/dev/null", "--write-out", "%{http_code}"], args].concat(), path)
    };
    // Starts a blob upload session.
    let upload = || {
        let post = ["--request", "POST", "--dump-header", "-"];
        let headers = cluster.curl_api(&post, &format!("/v2/{repository}/blobs/uploads/"));
        let mut fields = headers.lines().filter_map(|line| line.split_once(": "));
        let location = fields.find(|(name, _)| name.eq_ignore_ascii_case("location"));
        let (_, location) = location.unwrap_or_else(|| panic!("no location in {headers}"));
        let path = location.trim().strip_prefix(&cluster.banner_field("api")).unwrap_or(location.trim());
        format!("{path}{}digest=", if path.contains('?') { '&' } else { '?' })
    };
    let tool = guest("tool");
    for file in [&tool, &config] {
        let data = format!("@{}", file.display());
        let kind = "content-type: application/octet-stream";
        let put = ["--request", "PUT", "--header", kind, "--data-binary", &data];
        let other = format!("sha256:{}", "0".repeat(64));
        assert_eq!(status(&put, &(upload() + &other)), "400", "a digest that is not the blob's");
        assert_eq!(status(&put, &(upload() + &sha256(file))), "201");
    }
    let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("application/vnd.wasm.config.v0+json", &config),
        "layers": [descriptor("application/wasm", &tool)]});
    let data = manifest.to_string();
    let put = [
        "--request",
        "PUT",
        "--header",
        "content-type: application/vnd.oci.image.manifest.v1+json",
        "--data",
        &data,
    ];
    assert_eq!(status(&put, &format!("/v2/{repository}/manifests/latest")), "201");
    let image = format!("--image=registry.local/{repository}");
    cluster.kubectl(&["run", "mine", &image, "--restart=Never", "--", "args", "it", "runs"]).ok();
    cluster.await_field("pod/mine", "{.status.phase}", "Succeeded");
    assert!(cluster.kubectl(&["logs", "mine"]).ok().contains("\"it\", \"runs\""));
}
