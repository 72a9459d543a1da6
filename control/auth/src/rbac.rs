//! Role-based access control: what rules allow, which rules a caller has, and what nobody may hand on.
//!
//! All of it is pure. [`Policy`] is an index of the four kinds; [`super::access::Access`] keeps it up to date.

pub mod aggregation;
pub mod defaults;
pub mod escalation;
mod policy;
pub(crate) mod rules;

pub(crate) use policy::Policy;
