//! An OCI artifact in memory: a manifest and its blobs. The same content always gives the same digest.

use bytes::Bytes;
use isopod_spec::component::{self, Form, Outline, World, missing_imports};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub(crate) const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// The media types of the CNCF's Wasm OCI artifact layout.
const CONFIG_TYPE: &str = "application/vnd.wasm.config.v0+json";
const LAYER_TYPE: &str = "application/wasm";
/// The largest binary that a node compiles.
const NODE_BYTES_MAX: usize = 128 << 20;

/// A config or a layer.
pub(crate) struct Blob {
    pub(crate) media_type: String,
    pub(crate) digest: String,
    pub(crate) content: Bytes,
}

impl Blob {
    pub(crate) fn new(media_type: &str, content: impl Into<Bytes>) -> Blob {
        let content = content.into();
        Blob { media_type: media_type.to_owned(), digest: digest(&content), content }
    }

    fn descriptor(&self) -> Value {
        json!({ "mediaType": self.media_type, "digest": self.digest, "size": self.content.len() })
    }
}

/// The artifact that `push` stores and `run` deploys.
pub(crate) struct Artifact {
    pub(crate) manifest: Blob,
    /// The config and the layers. A pulled artifact has only the WebAssembly layers.
    pub(crate) blobs: Vec<Blob>,
    /// The imports and exports of each WebAssembly layer.
    pub(crate) outlines: Vec<Outline>,
}

impl Artifact {
    /// Wraps one component or core module in the CNCF's layout.
    pub(crate) fn from_wasm(wasm: Vec<u8>) -> anyhow::Result<Artifact> {
        let outline = component::inspect(&wasm)?;
        let layer = Blob::new(LAYER_TYPE, wasm);
        let mut config = json!({
            // Readers of this format expect the field. A fixed time keeps the digest reproducible.
            "created": "1970-01-01T00:00:00Z",
            "architecture": "wasm",
            "os": if outline.form == Form::Component { "wasip2" } else { "wasip1" },
            "layerDigests": [layer.digest],
        });
        if outline.form == Form::Component {
            let imports: Vec<&str> = outline.imports.iter().map(|import| import.module.as_str()).collect();
            config["component"] = json!({ "exports": outline.exports, "imports": imports });
        }
        Artifact::new(Blob::new(CONFIG_TYPE, config.to_string()), vec![layer])
    }

    /// Builds the manifest of a config and layers.
    pub(crate) fn new(config: Blob, mut layers: Vec<Blob>) -> anyhow::Result<Artifact> {
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": config.descriptor(),
            "layers": layers.iter().map(Blob::descriptor).collect::<Vec<_>>(),
        });
        layers.push(config);
        Artifact::from_parts(Blob::new(MANIFEST_TYPE, manifest.to_string()), layers)
    }

    /// Fails if a WebAssembly layer is malformed.
    pub(crate) fn from_parts(manifest: Blob, blobs: Vec<Blob>) -> anyhow::Result<Artifact> {
        let wasm = blobs.iter().filter(|blob| is_wasm_layer(&blob.media_type));
        let outlines = wasm.map(|blob| component::inspect(&blob.content)).collect::<Result<_, _>>()?;
        Ok(Artifact { manifest, blobs, outlines })
    }

    pub(crate) fn digest(&self) -> &str {
        &self.manifest.digest
    }

    /// The total size of the layers, in bytes.
    pub(crate) fn size(&self) -> usize {
        let layers = self.blobs.iter().filter(|blob| blob.media_type != CONFIG_TYPE);
        layers.map(|blob| blob.content.len()).sum()
    }

    /// Whether a component of the artifact is an HTTP handler.
    pub(crate) fn serves_http(&self) -> bool {
        self.outlines.iter().any(|outline| entry_point(outline) == Some(World::Http))
    }

    /// The Spin application, if the artifact is one.
    pub(crate) fn application(&self) -> Option<isopod_spin::Application> {
        let layer = self.blobs.iter().find(|blob| blob.media_type == isopod_spin::MANIFEST_LAYER)?;
        serde_json::from_slice(&layer.content).ok()
    }

    /// The problems that the artifact would have on a node of this version.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.outlines.iter().any(component::is_spin_1) {
            warnings.push(component::SPIN_1_ADVICE.to_owned());
        } else if self.outlines.iter().any(|outline| entry_point(outline).is_none()) {
            warnings.push(
                "no entry point: a pod needs an export of wasi:http/incoming-handler, wasi:http/handler, wasi:cli/run or _start"
                    .to_owned(),
            );
        }
        if self
            .blobs
            .iter()
            .any(|blob| is_wasm_layer(&blob.media_type) && blob.content.len() > NODE_BYTES_MAX)
        {
            warnings.push(format!(
                "nodes do not run WebAssembly files of more than {} MiB",
                NODE_BYTES_MAX >> 20
            ));
        }
        let mut missing: Vec<String> =
            self.outlines.iter().flat_map(missing_imports).map(|import| import.to_string()).collect();
        missing.sort();
        missing.dedup();
        if !missing.is_empty() {
            warnings.push(format!("nodes do not provide these imports:\n  {}", missing.join("\n  ")));
        }
        warnings
    }
}

/// Whether layers of this media type are a component or a core module.
pub(crate) fn is_wasm_layer(media_type: &str) -> bool {
    media_type == LAYER_TYPE || media_type.ends_with("+wasm")
}

/// How a node would run the binary.
pub(crate) fn entry_point(outline: &Outline) -> Option<World> {
    // A core module that is wrapped as a component exports `interface#function`.
    let interfaces = outline.exports.iter().filter_map(|export| export.split('#').next());
    let has_start = outline.form == Form::CoreModule && outline.exports.iter().any(|name| name == "_start");
    component::of_exports(interfaces).map(|(world, _)| world).or(has_start.then_some(World::Command))
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELLO: &[u8] = include_bytes!("../sample/hello.wasm");

    #[test]
    fn the_digest_depends_on_the_content_alone() {
        // The digest must match that of released versions, so that pushing an unchanged file causes no rollout.
        let empty = Artifact::from_wasm(b"\0asm\x01\0\0\0".to_vec()).unwrap();
        assert_eq!(empty.digest(), "sha256:a405ad0b8ea4c407e1b0f441391a2897860774c98907cf9854bd3378fc312bc1");
        assert!(empty.warnings()[0].starts_with("no entry point"));
    }

    #[test]
    fn an_http_component_is_recognized() {
        let hello = Artifact::from_wasm(HELLO.to_vec()).unwrap();
        assert!(hello.serves_http() && hello.warnings().is_empty());
        assert_eq!(hello.size(), HELLO.len());
    }

    #[test]
    fn a_file_that_is_not_wasm_is_rejected() {
        let error = Artifact::from_wasm(b"hello".to_vec()).err().unwrap();
        assert!(error.to_string().contains("not a WebAssembly binary"), "{error}");
    }
}
