//! Queues the addresses whose registration has changed, for the proxy that manages their listeners.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, oneshot};

/// Dropping a sender wakes its waiter.
type Waiters = Vec<oneshot::Sender<()>>;

#[derive(Default)]
pub(super) struct Changes {
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    has_follower: bool,
    pending: HashSet<SocketAddr>,
    pending_waiters: Waiters,
    /// Set while the follower handles the addresses that it took last.
    taken_waiters: Option<Waiters>,
}

impl Changes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn mark(&self, addr: SocketAddr) {
        self.lock().pending.insert(addr);
        self.wake.notify_one();
    }

    /// Waits for addresses and takes them. Those of the previous call count as handled.
    pub(super) async fn take(&self) -> HashSet<SocketAddr> {
        loop {
            let woken = self.wake.notified();
            {
                let mut state = self.lock();
                (state.has_follower, state.taken_waiters) = (true, None);
                if !state.pending.is_empty() {
                    state.taken_waiters = Some(std::mem::take(&mut state.pending_waiters));
                    return std::mem::take(&mut state.pending);
                }
            }
            woken.await;
        }
    }

    /// Returns when every address marked so far is handled, and at once if there is no follower.
    pub(super) async fn handled(&self) {
        let (sender, receiver) = oneshot::channel();
        match &mut *self.lock() {
            State { has_follower: true, pending, pending_waiters, .. } if !pending.is_empty() => {
                pending_waiters.push(sender);
            }
            State { taken_waiters: Some(waiters), .. } => waiters.push(sender),
            _ => return,
        }
        let _ = receiver.await;
    }
}
