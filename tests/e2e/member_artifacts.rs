//! Artifacts in the registry outlive the members that they were pushed to.

use std::fs;

use isopod_tests::control_plane::{ControlPlane, Server, StartMode};

const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/hello/hello.wasm");

#[test]
fn an_artifact_that_was_pushed_to_one_member_outlives_it() {
    let mut plane = ControlPlane::start(3);
    plane.servers[0].isopod(&["push", HELLO, "registry.local/hello:v1"]).ok();
    plane.servers[0].kill();
    plane.servers[1..].iter().for_each(has_hello);
}

#[test]
fn an_artifact_outlives_all_members_that_it_was_pushed_to() {
    let mut plane = ControlPlane::start(1);
    plane.servers[0].isopod(&["push", HELLO, "registry.local/hello:v1"]).ok();
    plane.grow();
    plane.servers[1].isopod(&["member", "remove", &plane.servers[0].name()]).ok();
    assert!(!plane.servers[0].await_exit());
    has_hello(&plane.servers[1]);
}

fn has_hello(server: &Server) {
    let size = fs::metadata(HELLO).expect("the sample is built").len();
    let manifest = server.kubectl(&["get", "--raw", "/v2/hello/manifests/v1"]).ok();
    let manifest: serde_json::Value = serde_json::from_str(&manifest).expect("a manifest is JSON");
    let digest = manifest["layers"][0]["digest"].as_str().expect("a manifest has layers");
    let blob = server.kubectl_command().args(["get", "--raw", &format!("/v2/hello/blobs/{digest}")]).output();
    assert_eq!(blob.expect("kubectl runs").stdout.len() as u64, size, "at {}", server.name());
}

#[test]
fn pushing_again_after_a_restore_gives_the_same_digest() {
    let plane = ControlPlane::start(1);
    let push = |server: &Server| server.isopod(&["push", HELLO, "registry.local/hello:v1"]).ok();
    let (first, directory) = (&plane.servers[0], plane.new_dir());
    let (pushed, file) = (push(first), directory.with_extension("snapshot").display().to_string());
    first.isopod(&["snapshot", "save", &file]).ok();
    let notes =
        first.isopod(&["snapshot", "restore", &file, "--data-dir", &directory.to_string_lossy()]).ok();
    assert!(notes.contains("the pki directory") && notes.contains("the registry directory"), "{notes}");
    let restored = Server::start(&directory, &StartMode::Resume(Vec::new())).expect("it starts");
    assert_eq!(push(&restored), pushed);
    has_hello(&restored);
}

#[test]
fn a_damaged_copy_is_replaced_for_a_backup_and_for_a_pull() {
    let plane = ControlPlane::start(2);
    let server = &plane.servers[0];
    server.isopod(&["push", HELLO, "registry.local/hello:v1"]).ok();
    let manifest = server.kubectl(&["get", "--raw", "/v2/hello/manifests/v1"]).ok();
    let manifest: serde_json::Value = serde_json::from_str(&manifest).expect("a manifest is JSON");
    let hex = &manifest["layers"][0]["digest"].as_str().expect("a manifest has layers")["sha256:".len()..];
    let path = server.data_dir().join("registry/blobs/sha256").join(&hex[..2]).join(hex);
    let file = plane.new_dir().with_extension("backup").display().to_string();
    let uses: [&dyn Fn(); 2] =
        [&|| drop(server.isopod(&["backup", "save", &file]).ok()), &|| has_hello(server)];
    for read in uses {
        fs::write(&path, "damaged").expect("it can be written");
        read();
        assert!(fs::read(&path).expect("it is there") == fs::read(HELLO).expect("the sample is built"));
    }
}
