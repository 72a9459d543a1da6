//! The state that all containers of a runtime share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::runtime::Handle;

use crate::resources::descriptors::Descriptors;
use crate::resources::pool::ResourcePool;
use crate::scheduling::Scheduler;

/// What the guests of this process share.
pub(crate) struct Host {
    pub(crate) scheduler: Arc<Scheduler>,
    /// The instances that may live. One that is kept without a request goes when it is wanted.
    pub(crate) instances: Arc<ResourcePool>,
    pub(crate) descriptors: Descriptors,
    /// Requests that failed by a trap, and those that failed for want of memory.
    pub(crate) trapped: AtomicU64,
    pub(crate) out_of_memory: AtomicU64,

    /// Where tasks of containers run.
    pub(crate) handle: Handle,
}
