//! Kinds of the storage.k8s.io group: one file each.

pub mod csi_driver;
pub mod csi_node;
pub mod csi_storage_capacity;
pub mod storage_class;
pub mod volume_attachment;
pub mod volume_attributes_class;

/// The warning for clients that write objects which only a CSI driver would read.
const INERT: &str = "CSI drivers have no effect yet: this is stored only";
