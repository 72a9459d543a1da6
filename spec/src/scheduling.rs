//! Kinds of the scheduling.k8s.io group, one file each, and the rules by which the scheduler and the node decide
//! whether a pod fits.

pub mod affinity;
pub mod priority_class;
pub mod resources;
pub mod taints;
