//! A bounded pool of connections. Each component has its own, so no session passes from one pod to another.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::context::clean_up;

/// How long a caller waits for a connection while all are in use.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Pool<T> {
    idle: Arc<Mutex<Idle<T>>>,
    permits: Arc<Semaphore>,
}

struct Idle<T> {
    /// Key, connection and expiry, oldest first.
    entries: Vec<(String, T, Instant)>,
    capacity: usize,
    has_sweeper: bool,
}

/// A permit to use one connection.
pub(crate) struct Slot<T> {
    key: String,
    idle: Weak<Mutex<Idle<T>>>,
    _permit: OwnedSemaphorePermit,
}

/// No connection became free before the timeout.
#[derive(Debug, thiserror::Error)]
#[error("all {0} connections of this component are in use; close connections sooner, or add replicas")]
pub(crate) struct Exhausted(usize);

impl<T: Send + 'static> Pool<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        let idle = Idle { entries: Vec::new(), capacity, has_sweeper: false };
        Self { idle: Arc::new(Mutex::new(idle)), permits: Arc::new(Semaphore::new(capacity)) }
    }

    /// Waits for a slot, and returns it with the most recently used idle connection of `key`, if there is one.
    pub(crate) async fn acquire(&self, key: &str) -> Result<(Slot<T>, Option<T>), Exhausted> {
        let permit = tokio::time::timeout(WAIT_TIMEOUT, self.permits.clone().acquire_owned()).await;
        let mut idle = lock(&self.idle);
        let Ok(Ok(permit)) = permit else { return Err(Exhausted(idle.capacity)) };
        let found = idle.entries.iter().rposition(|(other, ..)| other == key);
        let slot = Slot { key: key.to_owned(), idle: Arc::downgrade(&self.idle), _permit: permit };
        Ok((slot, found.map(|index| idle.entries.remove(index).1)))
    }
}

impl<T: Send + 'static> Slot<T> {
    /// Returns a connection without session state to the pool.
    pub(crate) fn release(self, connection: T) {
        let Some(shared) = self.idle.upgrade() else { return };
        let mut idle = lock(&shared);
        if idle.entries.len() >= idle.capacity {
            idle.entries.remove(0);
        }
        idle.entries.push((self.key, connection, Instant::now() + IDLE_TIMEOUT));
        if !std::mem::replace(&mut idle.has_sweeper, true) {
            clean_up(sweep(self.idle));
        }
    }
}

/// Closes expired connections until none is idle.
async fn sweep<T>(shared: Weak<Mutex<Idle<T>>>) {
    let next_expiry = move || {
        let shared = shared.upgrade()?;
        let (mut idle, now) = (lock(&shared), Instant::now());
        idle.entries.retain(|(.., expiry)| *expiry > now);
        idle.has_sweeper = !idle.entries.is_empty();
        idle.entries.first().map(|(.., expiry)| *expiry)
    };
    while let Some(expiry) = next_expiry() {
        tokio::time::sleep_until(expiry).await;
    }
}

fn lock<T>(idle: &Mutex<T>) -> MutexGuard<'_, T> {
    idle.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_are_bounded_reused_by_key_and_closed_when_idle() {
        let pool = Pool::new(1);
        let (slot, _) = pool.acquire("a").await.unwrap();
        assert!(pool.acquire("a").await.is_err());
        slot.release(7);
        assert_eq!(pool.acquire("b").await.unwrap().1, None);
        let (slot, found) = pool.acquire("a").await.unwrap();
        assert_eq!(found, Some(7));
        slot.release(7);
        tokio::time::sleep(2 * IDLE_TIMEOUT).await;
        assert_eq!(pool.acquire("a").await.unwrap().1, None);
    }
}
