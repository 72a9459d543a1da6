//! Kinds of rbac.authorization.k8s.io: roles and their bindings.
//!
//! Rules: `pkg/apis/rbac/validation`, `pkg/apis/rbac/v1/defaults.go`.

pub mod binding;
pub mod role;

/// The API group of the RBAC kinds.
pub const GROUP: &str = "rbac.authorization.k8s.io";
