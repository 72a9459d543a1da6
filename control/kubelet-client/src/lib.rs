//! The control plane's client for the servers of nodes: logs, exec, port forwarding, resource usage and traffic.

pub mod body;
pub mod client;
pub mod node_api;
pub mod traffic;
pub mod tunnels;
pub mod usage;
