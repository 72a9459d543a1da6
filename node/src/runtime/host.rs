//! What all guests share of this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};

use super::background::Background;
use super::ticker::Ticker;

/// What the guests of this process share.
pub(super) struct Host {
    pub(super) ticker: Ticker,
    /// One permit for each instance that may live.
    pub(super) instances: Arc<Semaphore>,
    /// Requests that wait for one.
    pub(super) waiting: AtomicUsize,
    /// Told when one is wanted and none is free: an instance that is kept without a request then goes.
    pub(super) wanted: Notify,
    /// Requests that failed by a trap, and those that failed for want of memory.
    pub(super) trapped: AtomicU64,
    pub(super) out_of_memory: AtomicU64,
    /// Where guests go that compute for long.
    pub(super) background: Arc<Background>,
    /// Where tasks of containers run.
    pub(super) handle: Handle,
}
