//! The state that all containers of a runtime share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::runtime::Handle;

use crate::resources::descriptors::Descriptors;
use crate::resources::pool::ResourcePool;
use crate::scheduling::Scheduler;

/// The state shared by all guests of this process.
pub(crate) struct Host {
    pub(crate) scheduler: Arc<Scheduler>,
    /// The pool of live instances. An idle reused instance is dropped when its slot is needed.
    pub(crate) instances: Arc<ResourcePool>,
    pub(crate) descriptors: Descriptors,
    /// The numbers of requests that failed with a trap, and that ran out of memory.
    pub(crate) trapped: AtomicU64,
    pub(crate) out_of_memory: AtomicU64,

    /// The Tokio runtime for the containers' tasks.
    pub(crate) handle: Handle,
}
