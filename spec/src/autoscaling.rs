//! Kinds of the autoscaling group: one file each. The older version is converted from the newer one.

mod behavior;
pub mod horizontal_pod_autoscaler;
mod metric;
pub(crate) mod v1;
