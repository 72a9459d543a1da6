//! Offers the backends of `isopod-capabilities` to guests, under the package names and versions declared in `wit/`.
//!
//! There is one module for each capability. They only convert types: limits, errors and logging are in the backends.

#![allow(unreachable_pub, reason = "`bindgen!` re-exports the types of resources")]

mod blobs;
mod config;
mod handles;
mod key_value;
mod logging;
mod pod;
mod postgres;
mod redis;
mod sqlite;

use wasmtime::component::{Component, Linker};

pub(crate) use self::pod::PodAccess;
use crate::engine::Abi;
use crate::wasi::guest::Guest;

/// The prefixes of the imports that need the state of `Capabilities`.
const PACKAGES: &[&str] = &["wasi:blobstore/", "wasi:config/", "wasi:keyvalue/", "fermyon:spin/", "spin:"];

/// Registers all capabilities. `async` functions exist only in the engine that can run them.
pub(crate) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let concurrent = Abi::of(linker.engine()) == Abi::Async;
    blobs::add_to_linker(linker)?;
    config::add_to_linker(linker, concurrent)?;
    key_value::add_to_linker(linker, concurrent)?;
    logging::add_to_linker(linker)?;
    postgres::add_to_linker(linker, concurrent)?;
    redis::add_to_linker(linker, concurrent)?;
    sqlite::add_to_linker(linker, concurrent)
}

/// Whether a component imports a capability. The containers of all others keep no state for them.
pub(crate) fn are_imported_by(component: &Component) -> bool {
    let kind = component.component_type();
    let mut imports = kind.imports(component.engine());
    imports.any(|(name, _)| PACKAGES.iter().any(|package| name.starts_with(package)))
}
