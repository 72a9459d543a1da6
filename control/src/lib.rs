//! A control plane member: starts the store, the API server and the registry, and runs the controllers and the scheduler on
//! the leader. Each of those is a crate in a subdirectory, re-exported here.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests have their own clients and servers"))]

pub mod bootstrap;
pub mod leader;
mod pod_security;
pub mod run;
mod serve;
#[cfg(test)]
mod tests;

pub use isopod_apiserver::{KUBERNETES_VERSION, api};
pub use isopod_audit as audit;
pub use isopod_auth as security;
pub use isopod_backup as backup;
pub use isopod_certificates as certificates;
pub use isopod_cluster::{membership, peers};
pub use isopod_controllers as controllers;
pub use isopod_dashboard as dashboard;
pub use isopod_encryption as encryption;
pub use isopod_ingress_controller as ingress;
pub use isopod_registry as registry;
pub use isopod_scheduler as scheduler;
pub use isopod_storage::{admission, objects};
