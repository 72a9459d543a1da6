//! Authentication, authorization, TLS and the cluster's certificate authority.
//!
//! Security is always on and needs no configuration: every connection uses TLS, certificates come from the cluster's
//! CA, and anonymous callers see only health and version. Every request passes through [`access`].

pub mod access;
pub mod attributes;
pub mod authorize;
pub mod ca;
pub mod identity;
pub mod kubeconfig;
pub(crate) mod node;
pub mod oidc;
pub mod rbac;
pub mod tls;
pub mod tokens;

pub use access::Access;
pub use attributes::{Attributes, ResourceAttributes};
pub use authorize::Decision;
pub use ca::{CertificateAuthority, IssuedCertificate};
pub use identity::Identity;
pub use tokens::SigningKey;
