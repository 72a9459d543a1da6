//! Kinds of the admissionregistration.k8s.io group: one file each.

pub mod bindings;
mod matching;
pub mod policies;
pub mod webhooks;

/// The category of all kinds of this group.
const API_EXTENSIONS: &str = "api-extensions";
