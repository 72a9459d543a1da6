//! Tests of the guarantees of the WASI specifications, which guests check one by one. `docs/wasi.md` lists the checks.

use super::*;

const LISTED: &str = include_str!("../../../../docs/wasi.md");

/// A node, and its container that serves `back.ns`.
async fn node_with_back() -> (Node, Container) {
    let node = Node::new();
    let back = node.start("unruly", |spec| spec.logs = node.logs.open(&pod_ref(), "back", 0)).await;
    node.network.hosts.lock().unwrap().insert("back.ns".into(), back.handler().unwrap());
    (node, back)
}

/// Runs a guest with one writable and one read-only directory.
async fn keeps_its_promises(guest: &str, more: &[&str], heading: &str) {
    let (node, _back) = node_with_back().await;
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    std::fs::write(directories[1].path().join("x"), "kept").unwrap();
    let mount = |index: usize, guest_path: &str, access| Mount {
        host_path: directories[index].path().into(),
        guest_path: guest_path.into(),
        access,
        held: None,
        filling: None,
    };
    let container = node
        .start(guest, |spec| {
            spec.args = ["/data", "/kept"].iter().chain(more).map(ToString::to_string).collect();
            spec.env = vec![("COLOR".into(), "green".into())];
            spec.mounts = vec![mount(0, "/data", Access::ReadWrite), mount(1, "/kept", Access::ReadOnly)];
        })
        .await;
    let (code, _, message) = end(&container).await;
    let log = node.log().await;
    assert_eq!(code, 0, "{message}\n{log}");
    // Some of its requests are meant to fail, which the runtime logs.
    let own = log.lines().filter(|line| !line.starts_with("isopod: an outgoing request failed: "));
    all_hold_and_are_listed(&own.collect::<Vec<_>>().join("\n"), heading);
}

/// Each line must begin with `ok` and appear in the document's list.
fn all_hold_and_are_listed(log: &str, heading: &str) {
    let section = LISTED.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    assert!(log.lines().all(|line| line.starts_with("ok ")), "{log}");
    let listed: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("- ")).collect();
    let asked: Vec<_> = log.lines().filter_map(|line| line.strip_prefix("ok ")).collect();
    assert_eq!(listed, asked, "docs/wasi.md does not list what is asked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wasi_0_2_is_as_specified() {
    keeps_its_promises("conform", &["back.ns"], "WASI 0.2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wasi_0_3_is_as_specified() {
    keeps_its_promises("command3", &["conform"], "WASI 0.3").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_of_wasi_0_3_is_as_specified() {
    let (node, _back) = node_with_back().await;
    let service = node.start("service3", |_| ()).await;
    let reply = text(get(&service, "/conform?back.ns").await.unwrap()).await;
    all_hold_and_are_listed(&reply, "HTTP of WASI 0.3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preview_1_is_what_a_c_library_expects() {
    keeps_its_promises("posix", &[], "Preview 1").await;
}
