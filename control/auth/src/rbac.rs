//! Role-based access control.
//!
//! `Policy` indexes the four RBAC kinds, and [`crate::Access`] keeps it up to date.

pub mod aggregation;
pub mod defaults;
pub mod escalation;
mod policy;
pub(crate) mod rules;

pub(crate) use policy::Policy;
