//! Enforces NetworkPolicies, and the egress limits of namespaces, on one node.
//!
//! The agent registers each pod's address with the [`Enforcer`], the [`Loader`] supplies the cluster's policies and
//! namespaces, and the proxy checks every request, connection and datagram with it.
//!
//! A node does not watch the pods of other nodes. The sender passes its pod's identity over the link, and the
//! destination's node checks both the source's egress and the destination's ingress. So policies apply to a pod from
//! its first request.

mod denials;
mod enforcer;
mod loader;
mod pods;
mod rules;
#[cfg(test)]
mod tests;

pub use isopod_network_policy::{Direction, Protocol};
pub use isopod_pod_security::egress::{is_api_service, is_node_local};

pub use self::denials::Denied;
pub use self::enforcer::{Attempt, Enforcer, Origin};
pub use self::loader::Loader;
