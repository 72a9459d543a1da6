//! The pod and container types that all parts of a node share.
//!
//! [`state`] is the agent's model of a pod, and [`runtime`] the interface that the WebAssembly and Docker runtimes
//! implement. The other modules cover a container's environment, mounts, logs, streams and statistics.

pub mod backoff;
pub mod bind_mount;
pub mod console;
pub mod consoles;
pub mod dirs;
pub mod env;
pub mod errors;
pub mod exec;
pub mod identity;
pub mod logs;
pub mod machine;
pub mod metrics;
pub mod mount;
pub mod packed;
mod query;
pub mod runtime;
pub mod state;
pub mod stats;
pub mod volume_refs;
