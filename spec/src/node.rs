//! Kinds of the node.k8s.io group: one file each.

pub mod runtime_class;

/// The group in which members are when they call a node's own server. It has no rights at the API.
pub const CALLERS: &str = "system:node-callers";
