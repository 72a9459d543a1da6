//! The control plane's client for the servers of nodes: logs, exec, port forwarding and resource usage.

pub mod body;
pub mod client;
pub mod node_api;
pub mod tunnels;
pub mod usage;
