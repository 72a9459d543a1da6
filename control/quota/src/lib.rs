//! ResourceQuota: the admission step that enforces it, and the controller that reports usage in its status.
//!
//! Usage is always counted from the objects in the store. The status is a report, and admission never reads it.
//! Resource names, scopes and messages follow Kubernetes' `pkg/quota/v1`.

mod count;
mod gate;
mod limit;
pub mod status;
#[cfg(test)]
mod tests;
mod usage;

pub use self::gate::Gate;
