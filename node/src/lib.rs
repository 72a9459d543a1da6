//! The node: makes this machine run the pods bound to it, and is the network between them.
//!
//! An ordinary API client: it knows the control plane only by HTTP.

pub mod agent;
mod cache;
mod causes;
pub mod client;
mod coalesce;
mod datagrams;
pub mod docker;
mod folders;
mod forward;
pub mod health;
pub mod images;
pub mod known;
pub mod local;
pub mod logs;
pub mod machine;
mod members;
mod metrics;
pub mod names;
pub mod namespace;
mod open_port;
mod packed;
pub mod pressure;
pub mod probe;
pub mod proxy;
mod query;
pub mod register;
mod renewal;
mod retry;
pub mod run;
pub mod runtime;
pub mod server;
mod spdy;
pub mod status;
pub mod streams;
pub mod traffic;
mod upgrade;
pub mod usage;
pub mod volumes;
mod watches;

/// The wasmtime release line that runs WebAssembly: an LTS, see `Cargo.toml`.
pub const WASMTIME_VERSION: &str = "48";
