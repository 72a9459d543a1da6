//! Network primitives shared by the proxy, the runtimes and the agent.
//!
//! [`local`] holds the table of this node's pod addresses, and the traits through which the proxy calls pods and pods
//! send requests. [`netns`] opens sockets inside the network namespaces of Docker pods.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests have their own clients and servers"))]

pub mod body;
pub mod handover;
pub mod hop_headers;
pub mod insecure_tls;
#[doc(hidden)]
pub mod limits;
pub mod listener;
pub mod local;
pub mod netns;
pub mod port_relay;
pub mod range;
pub mod tcp_relay;
#[doc(hidden)]
pub mod timed_body;
pub mod traffic;
pub mod udp_relay;
