//! Accounts for and limits what guests use apart from CPU time: memory, instances and file descriptors.

pub(crate) mod descriptors;
pub(crate) mod host_memory;
pub(crate) mod memory;
pub(crate) mod meter;
pub(crate) mod pool;
pub(crate) mod system;
