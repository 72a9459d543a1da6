//! The streaming protocols of the node's server: `exec`, `attach`, port forwarding and proxying to pods, over
//! WebSocket and SPDY.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests have their own clients and servers"))]

pub mod exec;
pub mod port_forward;
pub mod response;
pub mod spdy;
mod upgrade;
