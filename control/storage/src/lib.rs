//! Typed access to Kubernetes objects in the replicated store, with admission.

pub mod admission;
pub mod custom;
pub mod objects;
pub mod outcome;
pub mod stored;
pub mod time_zones;
