//! Tests of the memory and disk space that pulls use.

use std::fs::File;
use std::io::Read;

use futures::future::join_all;

use super::*;
use crate::daemon::{self, Daemon, PullError};

const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const FOR_WASM: &[u8] = br#"{"os": "wasip1", "architecture": "wasm"}"#;

/// A daemon that records the images loaded into it.
#[derive(Clone, Default)]
pub(super) struct FakeDaemon {
    images: Arc<Mutex<HashMap<String, daemon::Image>>>,
    layers: Arc<Mutex<Vec<String>>>,
}

impl Daemon for FakeDaemon {
    fn runs_on(&self) -> &str {
        "amd64"
    }

    async fn has(&self, name: &str) -> Option<daemon::Image> {
        lock(&self.images).get(name).cloned()
    }

    async fn take(&self, name: &str, tar: File) -> Result<daemon::Image, PullError> {
        let mut archive = tar::Archive::new(tar);
        let mut files = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut text = String::new();
            entry.unwrap().read_to_string(&mut text).unwrap();
            files.push(text);
        }
        let [_manifest, config, layer] = &files[..] else { panic!("{files:?}") };
        let image = daemon::Image { id: digest_of(config.as_bytes()), ..Default::default() };
        lock(&self.layers).push(layer.clone());
        lock(&self.images).insert(name.to_owned(), image.clone());
        Ok(image)
    }
}

/// Waits until another task holds or waits for a memory permit.
async fn memory_permit_is_requested(images: &Images) {
    let wanted = async {
        while Arc::strong_count(&images.inner.in_memory) == 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wanted).await.expect("the pull asks for room");
}

#[tokio::test]
async fn replicas_share_what_is_given_to_docker() {
    let mut content = Content::default();
    content.artifact("latest", (CONFIG, b"{}"), (LAYER, b"files"));
    let fixture = Fixture::new(content).await;
    let (name, daemon) = ("registry.local/app:latest", FakeDaemon::default());
    for loaded in join_all((0..40).map(|_| fixture.images.load(name, daemon.clone()))).await {
        assert_eq!(loaded.unwrap().unwrap().id, digest_of(b"{}"));
    }
    assert_eq!(*lock(&daemon.layers), ["files"], "once for all");
    assert!(fixture.requests() < 10, "they share the looks at the manifest, too");
    // The tag has moved since the image was loaded.
    lock(&daemon.images).get_mut(name).unwrap().id = digest_of(b"former");
    fixture.images.load(name, daemon.clone()).await.unwrap().unwrap();
    assert_eq!(*lock(&daemon.layers), ["files", "files"]);
}

#[tokio::test]
async fn layers_come_without_room_in_memory_and_are_unpacked_with_it() {
    let mut content = Content::default();
    content.artifact("v1", (CONFIG, FOR_WASM), (LAYER, &[0; 512]));
    let fixture = Fixture::new(content).await;
    let all = fixture.images.inner.in_memory.try_acquire_many(IN_MEMORY.try_into().unwrap()).unwrap();
    let make_room = async {
        memory_permit_is_requested(&fixture.images).await;
        assert_eq!(fixture.requests(), 3, "manifest, config and layer");
        drop(all);
    };
    let (pulled, ()) = tokio::join!(fixture.ensure("registry.local/app:v1", PullPolicy::Always), make_room);
    assert!(pulled.unwrap_err().ends_with("it contains no WebAssembly file"));
    assert_eq!(fixture.images.inner.in_memory.available_permits(), IN_MEMORY);
}

#[tokio::test]
async fn too_much_in_layers_is_refused_before_one_is_fetched() {
    for (count, size, why) in
        [(2, 600, "the total size of its layers is larger than"), (129, 1, "it has more than 128 layers")]
    {
        let mut content = Content::default();
        let config = json!({"mediaType": CONFIG, "digest": content.add(FOR_WASM), "size": FOR_WASM.len()});
        let layer = json!({"mediaType": LAYER, "digest": digest_of(b"never stored"), "size": size});
        let layers = vec![layer; count];
        content.manifest("v1", &json!({"schemaVersion": 2, "config": config, "layers": layers}));
        let fixture = Fixture::new(content).await;
        let error = fixture.ensure("registry.local/app:v1", PullPolicy::Always).await.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test]
async fn too_much_for_docker_is_refused_before_a_layer_is_fetched() {
    let mut content = Content::default();
    let config = json!({"mediaType": CONFIG, "digest": content.add(b"{}"), "size": 2});
    let layers = vec![json!({"mediaType": LAYER, "digest": digest_of(b"never stored"), "size": 1000}); 17];
    content.manifest("v1", &json!({"schemaVersion": 2, "config": config, "layers": layers}));
    let fixture = Fixture::new(content).await;
    let error = fixture.images.load("registry.local/app:v1", FakeDaemon::default()).await.err().unwrap();
    let error = error.to_string();
    assert!(
        error.ends_with("the total size of its layers is larger than the limit of 16000 bytes"),
        "{error}"
    );
}
