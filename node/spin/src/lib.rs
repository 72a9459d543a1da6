//! Serves a Spin application: routes requests to its components, and handles the calls between them.
//!
//! The runtime runs the components. [`Router`] is the container's handler, and each component gets a
//! [`ComponentOutbound`] that applies its `allowed_outbound_hosts` before the pod's egress rules.

mod outbound;
mod router;

pub use self::outbound::ComponentOutbound;
pub use self::router::Router;
