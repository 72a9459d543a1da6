//! Locates the WebAssembly in an artifact, as pure functions of manifests and configs.
//!
//! Supported are the OCI Wasm artifact (config `application/vnd.wasm.config.v0+json`, one layer `application/wasm`),
//! its older media types, and container images for `wasi/wasm` whose file system holds the module.

use std::collections::BTreeMap;

use isopod_spec::artifact::{is_wasm_layer, wasm_rank};
use serde::Deserialize;

use crate::manifest::{
    IMAGE_CONFIG_MEDIA_TYPE, IMAGE_DOCKER_CONFIG_MEDIA_TYPE, IMAGE_DOCKER_LAYER_GZIP_MEDIA_TYPE,
    IMAGE_DOCKER_LAYER_TAR_MEDIA_TYPE, IMAGE_LAYER_GZIP_MEDIA_TYPE, IMAGE_LAYER_MEDIA_TYPE, OciDescriptor,
    OciImageIndex, OciImageManifest,
};

/// A layer of a file system.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Tar {
    /// Its size in bytes, according to the manifest.
    pub size: u64,
    pub compression: Compression,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Compression {
    None,
    Gzip,
}

/// Why no WebAssembly was found.
#[derive(Debug, PartialEq)]
pub(crate) enum LayoutError {
    /// The image is for another runtime, which the string describes.
    NotWasm(String),
    /// The image is WebAssembly, but in an unsupported layout.
    Unclear(String),
}

/// The relevant fields of a container image's config.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ImageConfig {
    architecture: String,
    os: String,
    pub(crate) config: Option<Process>,
}

/// The image's execution parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Process {
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) cmd: Option<Vec<String>>,
    pub(crate) working_dir: Option<String>,
    env: Option<Vec<String>>,
    exposed_ports: Option<BTreeMap<String, serde::de::IgnoredAny>>,
}

impl Process {
    pub(crate) fn variables(&self) -> Vec<(String, String)> {
        let pairs = self.env.iter().flatten().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    pub(crate) fn tcp_ports(&self) -> Vec<u16> {
        let ports = self.exposed_ports.iter().flat_map(BTreeMap::keys);
        let ports = ports.filter_map(|port| port.strip_suffix("/tcp").unwrap_or(port).parse().ok());
        ports.filter(|port| *port != 0).take(EXPOSED_PORTS_MAX).collect()
    }
}

/// Each exposed port costs the node a listener.
const EXPOSED_PORTS_MAX: usize = 16;

/// The digest of the layer with a WebAssembly media type. `None` if there is none, so that the image's config decides.
pub(crate) fn wasm_layer(manifest: &OciImageManifest) -> Result<Option<String>, LayoutError> {
    let mut layers = manifest.layers.iter().filter(|layer| is_wasm_layer(&layer.media_type));
    match (layers.next(), layers.next()) {
        (Some(_), Some(_)) => Err(LayoutError::Unclear("it has more than one WebAssembly layer".to_owned())),
        (layer, _) => Ok(layer.map(|layer| layer.digest.clone())),
    }
}

/// Whether the config is that of a container image, which can hold a [`Process`].
pub(crate) fn has_image_config(manifest: &OciImageManifest) -> bool {
    [IMAGE_CONFIG_MEDIA_TYPE, IMAGE_DOCKER_CONFIG_MEDIA_TYPE].contains(&manifest.config.media_type.as_str())
}

/// Checks that an image without a Wasm layer is for a WebAssembly runtime.
pub(crate) fn check_platform(manifest: &OciImageManifest, config: &ImageConfig) -> Result<(), LayoutError> {
    if wasm_rank(&config.os, &config.architecture).is_some() {
        return Ok(());
    }
    Err(LayoutError::NotWasm(match (config.os.as_str(), config.architecture.as_str()) {
        ("", "") => format!("its config is {}", manifest.config.media_type),
        (os, architecture) => format!("its platform is {os}/{architecture}"),
    }))
}

/// The archive format of a file system layer.
pub(crate) fn tar(layer: &OciDescriptor) -> Result<Tar, LayoutError> {
    let compression = match layer.media_type.as_str() {
        IMAGE_LAYER_MEDIA_TYPE | IMAGE_DOCKER_LAYER_TAR_MEDIA_TYPE => Compression::None,
        IMAGE_LAYER_GZIP_MEDIA_TYPE | IMAGE_DOCKER_LAYER_GZIP_MEDIA_TYPE => Compression::Gzip,
        other => return Err(LayoutError::Unclear(format!("its layer has the unknown type {other}"))),
    };
    Ok(Tar { size: u64::try_from(layer.size).unwrap_or(0), compression })
}

/// Selects the WebAssembly image from an index.
pub(crate) fn choose(index: &OciImageIndex) -> Result<String, LayoutError> {
    if let [only] = index.manifests.as_slice()
        && only.platform.is_none()
    {
        return Ok(only.digest.clone());
    }
    let mut others = Vec::new();
    let mut found: Option<(usize, &str)> = None;
    for entry in &index.manifests {
        let Some(platform) = &entry.platform else { continue };
        let (os, architecture) = (&platform.os, &platform.architecture);
        match wasm_rank(os, architecture) {
            Some(rank) if found.is_none_or(|(best, _)| rank < best) => found = Some((rank, &entry.digest)),
            Some(_) => {}
            None => others.push(format!("{os}/{architecture}")),
        }
    }
    match found {
        Some((_, digest)) => Ok(digest.to_owned()),
        None => Err(LayoutError::NotWasm(format!("its platforms are {}", others.join(", ")))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn manifest(config: &str, layers: &[&str]) -> OciImageManifest {
        let layers: Vec<_> = layers
            .iter()
            .enumerate()
            .map(|(n, kind)| json!({"mediaType": kind, "digest": format!("sha256:{n}"), "size": 1}))
            .collect();
        let config = json!({"mediaType": config, "digest": "sha256:c", "size": 1});
        serde_json::from_value(json!({"schemaVersion": 2, "config": config, "layers": layers})).unwrap()
    }

    fn config(os: &str, architecture: &str) -> ImageConfig {
        let process = json!({"Entrypoint": ["/app.wasm"], "Cmd": ["x"], "Env": ["A=b=c"], "ExposedPorts": {"8080/tcp": {}, "53/udp": {}}});
        serde_json::from_value(json!({"os": os, "architecture": architecture, "config": process})).unwrap()
    }

    #[test]
    fn a_wasm_layer_is_found_whatever_the_config() {
        for (config, layer) in [
            ("application/vnd.wasm.config.v0+json", "application/wasm"),
            ("application/vnd.wasm.config.v1+json", "application/vnd.wasm.content.layer.v1+wasm"),
            ("application/vnd.oci.empty.v1+json", "application/wasm"),
            (
                "application/vnd.oci.image.config.v1+json",
                "application/vnd.bytecodealliance.wasm.component.layer.v0+wasm",
            ),
        ] {
            let found = wasm_layer(&manifest(config, &[layer])).unwrap();
            assert_eq!(found, Some("sha256:0".into()), "{config} {layer}");
        }
    }

    #[test]
    fn two_wasm_layers_are_unclear() {
        let two = manifest("application/vnd.wasm.config.v0+json", &["application/wasm", "application/wasm"]);
        assert!(matches!(wasm_layer(&two), Err(LayoutError::Unclear(_))));
    }

    #[test]
    fn an_image_of_a_wasm_platform_gives_its_file_system() {
        let image = manifest("application/vnd.oci.image.config.v1+json", &[IMAGE_LAYER_GZIP_MEDIA_TYPE]);
        assert_eq!(wasm_layer(&image).unwrap(), None);
        for (os, architecture) in [("wasi", "wasm"), ("wasip1", "wasm"), ("linux", "wasm")] {
            assert_eq!(check_platform(&image, &config(os, architecture)), Ok(()));
        }
        let process = config("wasi", "wasm").config.unwrap();
        assert_eq!(
            (process.variables(), process.tcp_ports()),
            (vec![("A".into(), "b=c".into())], vec![8080])
        );
        let bare =
            serde_json::from_value(json!({"os": "wasi", "architecture": "wasm", "config": null})).unwrap();
        assert_eq!(check_platform(&image, &bare), Ok(()));
        let linux = check_platform(&image, &config("linux", "amd64"));
        assert_eq!(linux, Err(LayoutError::NotWasm("its platform is linux/amd64".into())));
    }

    #[test]
    fn an_index_gives_its_wasm_image() {
        let entry = |os: &str, architecture: &str| {
            json!({"mediaType": "m", "digest": format!("sha256:{os}"), "size": 1,
                   "platform": {"os": os, "architecture": architecture}})
        };
        let index = |entries: Vec<serde_json::Value>| -> OciImageIndex {
            serde_json::from_value(json!({"schemaVersion": 2, "manifests": entries})).unwrap()
        };
        let mixed = index(vec![entry("linux", "amd64"), entry("wasip1", "wasm"), entry("wasip2", "wasm")]);
        assert_eq!(choose(&mixed).unwrap(), "sha256:wasip2");
        let linux = index(vec![entry("linux", "amd64"), entry("linux", "arm64")]);
        assert_eq!(
            choose(&linux),
            Err(LayoutError::NotWasm("its platforms are linux/amd64, linux/arm64".into()))
        );
    }
}
