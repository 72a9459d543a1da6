//! The audit log: one `audit.k8s.io/v1` Event per line, for the requests that a policy selects.
//!
//! The listener runs each request inside [`Recording::scope`]. Authentication, authorization and the verbs report what
//! they learn through the functions of [`current`], which do nothing outside such a scope. The policy therefore sees
//! exactly the attributes that were authorized.

pub mod current;
mod event;
mod file;
mod log;
mod policy;
mod recording;

pub use event::{Target, User};
pub use file::Rotation;
pub use log::{AuditLog, Config, Error, OnFailure};
pub use recording::Recording;
