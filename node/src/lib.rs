//! A node: runs the pods that are bound to this machine, and routes the traffic between them.
//!
//! This crate wires the agent, the runtimes and the proxy together ([`run`]) and serves logs, streams and metrics
//! ([`server`]). A node is an ordinary API client: it reaches the control plane only over HTTP.

mod compat;
mod metrics;
pub mod run;
pub mod server;

pub use isopod_ingress as ingress;
pub use isopod_node_net::handover;
pub use isopod_wasm::WASMTIME_VERSION;

pub use self::compat::*;
