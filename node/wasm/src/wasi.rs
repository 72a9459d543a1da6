//! The host side of WASI: per-instance state, and the functions that replace or wrap wasmtime's to apply a pod's grants and limits.

pub(crate) mod console;
pub(crate) mod error_truncation;
pub(crate) mod fields;
pub(crate) mod files;
pub(crate) mod guest;
mod name_lookup;
pub(crate) mod outgoing;
mod output;
pub(crate) mod preview1;
pub(crate) mod sockets;
mod terminal;
