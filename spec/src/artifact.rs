//! Determines an artifact's runtime from its manifest. The control plane and the nodes share these rules.

/// The host name in `image:` that means the cluster's own registry.
pub const CLUSTER_REGISTRY: &str = "registry.local";

/// Media types of layers that are a raw component or module.
const WASM_LAYERS: [&str; 4] = [
    "application/wasm",
    "application/vnd.wasm.content.layer.v1+wasm",
    "application/vnd.bytecodealliance.wasm.component.layer.v0+wasm",
    "application/vnd.module.wasm.content.layer.v1+wasm",
];
/// Platforms' names for WebAssembly, best first.
const WASM_SYSTEMS: [&str; 4] = ["wasip3", "wasip2", "wasip1", "wasi"];

/// True for a layer that is a raw component or module.
pub fn is_wasm_layer(media_type: &str) -> bool {
    WASM_LAYERS.contains(&media_type)
}

/// How well a platform suits a WebAssembly runtime, 0 being best; `None` if it is for another one.
pub fn wasm_rank(os: &str, architecture: &str) -> Option<usize> {
    let rank = WASM_SYSTEMS.iter().position(|system| *system == os);
    rank.or((architecture == "wasm").then_some(WASM_SYSTEMS.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_systems_rank_before_older_ones() {
        let platforms = [("wasip2", "wasm"), ("wasip1", "wasm"), ("wasi", "wasm32"), ("linux", "wasm")];
        let ranks = platforms.map(|(os, architecture)| wasm_rank(os, architecture).unwrap());
        assert!(ranks.is_sorted(), "{ranks:?}");
        assert_eq!(wasm_rank("linux", "amd64"), None);
    }
}
