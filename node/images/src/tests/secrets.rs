//! Tests of private images: which pull secret is used, and which pods may use a stored image.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;

use super::hostile::{manifest, ok, plain, registry};
use super::*;

/// Returns the name of an image that needs the password `good`. The password `blind` gets a 404.
async fn private_image() -> String {
    let basic = |password: &str| format!("Basic {}", STANDARD.encode(format!("u:{password}")));
    let (good, blind) = (basic("good"), basic("blind"));
    let address = registry(Arc::new(move |path, authorization| match authorization {
        _ if authorization == blind => plain(404, "x", "", ""),
        _ if authorization != good => plain(401, "www-authenticate", "Basic realm=\"r\"", ""),
        _ if path.contains("/blobs/") => ok(WASM),
        _ => ok(manifest(&digest_of(WASM), 8)),
    }))
    .await;
    format!("{address}/app:v1")
}

/// The credentials of a pod that names these secrets, before they are read.
fn named(namespace: &str, secrets: &[&str]) -> Credentials {
    let secrets: Vec<_> = secrets.iter().map(|name| json!({"name": name})).collect();
    let spec = json!({"containers": [], "imagePullSecrets": secrets});
    let pod = json!({"metadata": {"namespace": namespace}, "spec": spec});
    Credentials::named_by(&serde_json::from_value::<Pod>(pod).unwrap())
}

/// The credentials after the secrets are read. Each secret's name is its password for the image's registry.
fn read(namespace: &str, secrets: &[&str], image: &str) -> Credentials {
    let mut credentials = named(namespace, secrets);
    let host = registry_of(image);
    for name in secrets {
        let entries = json!({host.as_str(): {"username": "u", "password": name}});
        credentials.add_dockercfg(name, entries.to_string().as_bytes()).unwrap();
    }
    credentials
}

/// Opens the store as a starting node would, and returns whether a pod gets the image. Running it and mounting it as a
/// volume must agree.
async fn gets(directory: &TempDir, image: &str, policy: PullPolicy, credentials: Credentials) -> bool {
    let images = open(directory, "127.0.0.1:1".parse().unwrap());
    let runs = images.ensure(image, policy, credentials.clone()).await.is_ok();
    assert_eq!(images.tree(image, policy, credentials).await.is_ok(), runs, "as a volume");
    runs
}

#[tokio::test]
async fn each_login_that_matches_is_tried() {
    let (image, directory) = (private_image().await, tempfile::tempdir().unwrap());
    assert!(!gets(&directory, &image, PullPolicy::Always, read("a", &["expired", "blind"], &image)).await);
    let all = read("a", &["expired", "blind", "good"], &image);
    assert!(gets(&directory, &image, PullPolicy::Always, all).await);
    assert!(!gets(&directory, &image, PullPolicy::Never, named("a", &["expired"])).await);
}

#[tokio::test]
async fn a_private_image_on_the_node_is_only_for_pods_with_a_secret_that_got_it() {
    let (image, directory) = (private_image().await, tempfile::tempdir().unwrap());
    assert!(gets(&directory, &image, PullPolicy::IfNotPresent, read("a", &["good"], &image)).await);
    for policy in [PullPolicy::IfNotPresent, PullPolicy::Never] {
        assert!(gets(&directory, &image, policy, named("a", &["good"])).await, "as while the API is away");
        for unauthorized in [named("a", &[]), named("b", &["good"]), read("b", &["expired"], &image)] {
            assert!(!gets(&directory, &image, policy, unauthorized).await, "{policy:?}");
        }
    }
    assert!(gets(&directory, &image, PullPolicy::IfNotPresent, read("b", &["good"], &image)).await);
    for namespace in ["a", "b"] {
        assert!(
            gets(&directory, &image, PullPolicy::Never, named(namespace, &["good"])).await,
            "{namespace}"
        );
    }
}

#[tokio::test]
async fn another_registry_gets_nothing_by_naming_a_digest() {
    let (image, directory) = (private_image().await, tempfile::tempdir().unwrap());
    assert!(gets(&directory, &image, PullPolicy::Always, read("a", &["good"], &image)).await);
    let thief = registry(Arc::new(|path, _| match path.contains("/blobs/") {
        true => plain(404, "x", "", ""),
        false => ok(manifest(&digest_of(WASM), 8)),
    }))
    .await;
    assert!(!gets(&directory, &format!("{thief}/app:v1"), PullPolicy::Always, named("b", &[])).await);
}

#[tokio::test]
async fn pods_without_secrets_share_a_pull_across_namespaces() {
    let mut content = Content::default();
    content.artifact("v1", (WASM_CONFIG, b"{}"), ("application/wasm", WASM));
    let fixture = Fixture::new(content).await;
    let pods = (0..20).map(|number| named(&format!("n{number}"), &[]));
    let pulls = pods.map(|pod| fixture.images.ensure("registry.local/app:v1", PullPolicy::Always, pod));
    assert!(join_all(pulls).await.iter().all(Result::is_ok));
    assert!(fixture.requests() < 10, "{}", fixture.requests());
}

#[tokio::test]
async fn pulls_at_the_same_time_keep_each_others_secret() {
    let (image, directory) = (private_image().await, tempfile::tempdir().unwrap());
    let start = || open(&directory, "127.0.0.1:1".parse().unwrap());
    let images = start();
    let pulls = ["a", "b"]
        .map(|namespace| images.ensure(&image, PullPolicy::IfNotPresent, read(namespace, &["good"], &image)));
    assert!(join_all(pulls).await.iter().all(Result::is_ok));
    for node in [images.clone(), start()] {
        let has = |namespace| node.present_for(&image, &named(namespace, &["good"])).is_some();
        assert_eq!(["a", "b", "c"].map(has), [true, true, false]);
    }
}
