//! The streaming protocols of the node's server: `exec`, `attach`, port forwarding and proxying to pods, over
//! WebSocket and SPDY.

pub mod exec;
pub mod port_forward;
pub mod response;
pub mod spdy;
mod upgrade;
