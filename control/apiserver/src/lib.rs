//! The Kubernetes API server: request handling and API fairness.

pub mod api;
pub mod fairness;

/// The Kubernetes version whose API is served.
pub const KUBERNETES_VERSION: &str = "v1.36.0";
