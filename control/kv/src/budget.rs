//! Bounds the requests in progress on one member, weighted by their size, in total and for each namespace.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use isopod_spec::status::Status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const TOTAL_BYTES: usize = 64 << 20;
const NAMESPACE_BYTES: usize = 16 << 20;
/// Minimum weight of a request: at most 256 are in progress, and 64 per namespace.
const MIN_BYTES: usize = 256 << 10;
const MAX_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct Budget {
    total: Arc<Semaphore>,
    /// Namespaces with requests in progress or waiting.
    namespaces: Mutex<HashMap<String, Weak<Semaphore>>>,
}

impl Budget {
    pub(crate) fn new() -> Budget {
        Budget { total: Arc::new(Semaphore::new(TOTAL_BYTES)), namespaces: Mutex::default() }
    }

    /// Waits for capacity, or fails with 429.
    pub(crate) async fn acquire(
        &self,
        namespace: &str,
        bytes: usize,
    ) -> Result<[OwnedSemaphorePermit; 2], Status> {
        let weight =
            u32::try_from(bytes.clamp(MIN_BYTES, NAMESPACE_BYTES)).expect("the limit is below 4 GiB");
        let both = async {
            let own = self.of(namespace).acquire_many_owned(weight).await.ok()?;
            Some([own, Arc::clone(&self.total).acquire_many_owned(weight).await.ok()?])
        };
        let permits = tokio::time::timeout(MAX_WAIT, both).await.ok().flatten();
        permits.ok_or_else(|| Status::too_many_requests("too many key-value requests are in progress", 1))
    }

    fn of(&self, namespace: &str) -> Arc<Semaphore> {
        let mut namespaces = self.namespaces.lock().unwrap_or_else(PoisonError::into_inner);
        namespaces.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let semaphore = Arc::new(Semaphore::new(NAMESPACE_BYTES));
            namespaces.retain(|_, semaphore| semaphore.strong_count() > 0);
            namespaces.insert(namespace.to_owned(), Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_namespace_leaves_room_for_others() {
        let budget = Budget::new();
        let mut held = Vec::new();
        for _ in 0..NAMESPACE_BYTES / MIN_BYTES {
            held.push(budget.acquire("busy", 1).await.unwrap());
        }
        assert_eq!(budget.acquire("busy", 1).await.unwrap_err().code, 429);
        for namespace in ["a", "b", "c"] {
            held.push(budget.acquire(namespace, NAMESPACE_BYTES).await.unwrap());
        }
        assert_eq!(budget.acquire("d", 1).await.unwrap_err().code, 429);
        held.clear();
        assert!(budget.acquire("busy", 1).await.is_ok());
    }
}
