//! Kinds of the apps group: one file each.

pub mod controller_revision;
pub mod daemon_set;
pub mod deployment;
pub mod replica_set;
pub mod scale_to_zero;
pub mod stateful_set;

pub use crate::core::scale;
