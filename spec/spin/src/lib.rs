//! Spin applications: the manifest in their OCI artifacts, routes, variables and allowed hosts. No I/O.
//!
//! The CLI writes this format from a `spin.toml`. Nodes read it, including as written by `spin registry push`.

pub mod hosts;
mod manifest;
pub mod routes;
pub mod variables;

pub use self::manifest::{
    Application, Component, ComponentMetadata, Content, File, Invalid, Route, Source, StaticResponse,
    Trigger, TriggerConfig, Variable,
};

/// The layer, or in early artifacts the config, that holds the [`Application`].
pub const MANIFEST_LAYER: &str = "application/vnd.fermyon.spin.application.v1+config";
/// A layer that is one component.
pub const WASM_LAYER: &str = "application/vnd.wasm.content.layer.v1+wasm";
/// A layer that is one file.
pub const FILE_LAYER: &str = "application/vnd.wasm.content.layer.v1+data";
/// A layer that is an archive of files.
pub const ARCHIVE_LAYER: &str = "application/vnd.wasm.content.bundle.v1.tar+gzip";
