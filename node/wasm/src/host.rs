//! What all guests share of this process.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::runtime::Handle;

use super::background::Background;
use super::commons::Commons;
use super::contention::Contention;
use super::descriptors::Descriptors;
use super::ticker::Ticker;

/// What the guests of this process share.
pub(super) struct Host {
    pub(super) ticker: Ticker,
    /// The instances that may live. One that is kept without a request goes when it is wanted.
    pub(super) instances: Arc<Commons>,
    pub(super) descriptors: Descriptors,
    /// Requests that failed by a trap, and those that failed for want of memory.
    pub(super) trapped: AtomicU64,
    pub(super) out_of_memory: AtomicU64,
    /// Where guests go that compute for long.
    pub(super) background: Arc<Background>,
    pub(super) contention: Contention,
    /// Where tasks of containers run.
    pub(super) handle: Handle,
}
