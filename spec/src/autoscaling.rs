//! Kinds of the autoscaling group: one file each, the older version as another form of the newer.

mod behavior;
pub mod horizontal_pod_autoscaler;
mod metric;
pub(crate) mod v1;
