//! Limits concurrent pulls, per registry and in total, so that pulls cannot fill the disk and slow registries do not
//! block others.
//!
//! Each registry has one primary permit and several extra ones, counted against separate totals. However many pulls
//! wait for a registry, it holds only one primary permit. The cluster's registry has limits of its own.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::{CLUSTER_REGISTRY, lock};

/// Maximum concurrent pulls from one registry; more would only share the same link.
const PULLS: usize = 4;
/// Number of external registries that are guaranteed one concurrent pull each; more than a cluster commonly uses.
const REGISTRIES: usize = 16;
/// Total number of extra permits: enough for two registries to use all of theirs.
const EXTRA: usize = 2 * (PULLS - 1);

/// The pull permits of all registries.
pub(crate) struct PullLimiter {
    first: PermitPool,
    extra: PermitPool,
    cluster: PermitPool,
}

/// Permits one pull until it is dropped.
pub(crate) struct PullPermit<'a> {
    _of_registry: OwnedSemaphorePermit,
    _of_node: SemaphorePermit<'a>,
}

/// One class of permits, with a limit per registry and a total limit.
struct PermitPool {
    each: usize,
    registries: Mutex<HashMap<String, Arc<Semaphore>>>,
    all: Semaphore,
}

impl Default for PullLimiter {
    fn default() -> Self {
        Self {
            first: PermitPool::new(1, REGISTRIES),
            extra: PermitPool::new(PULLS - 1, EXTRA),
            cluster: PermitPool::new(PULLS, PULLS),
        }
    }
}

impl PullLimiter {
    /// Waits for a permit to pull from a registry.
    pub(crate) async fn acquire(&self, registry: &str) -> PullPermit<'_> {
        if registry == CLUSTER_REGISTRY {
            return self.cluster.acquire(registry).await;
        }
        // Both are cancel-safe: the losing branch releases what it has acquired.
        tokio::select! {
            biased;
            permit = self.first.acquire(registry) => permit,
            permit = self.extra.acquire(registry) => permit,
        }
    }
}

impl PermitPool {
    fn new(each: usize, all: usize) -> Self {
        Self { each, registries: Mutex::default(), all: Semaphore::new(all) }
    }

    async fn acquire(&self, registry: &str) -> PullPermit<'_> {
        let own = self.of(registry).acquire_owned().await.expect("the semaphore is never closed");
        let shared = self.all.acquire().await.expect("the semaphore is never closed");
        PullPermit { _of_registry: own, _of_node: shared }
    }

    /// The semaphore of one registry. Entries are retained only while in use.
    fn of(&self, registry: &str) -> Arc<Semaphore> {
        let mut all = lock(&self.registries);
        all.retain(|_, slots| Arc::strong_count(slots) > 1);
        all.entry(registry.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(self.each))).clone()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Takes all permits that a registry can get without waiting.
    fn take<'a>(slots: &'a PullLimiter, registry: &str) -> Vec<PullPermit<'a>> {
        std::iter::from_fn(|| slots.acquire(registry).now_or_never()).collect()
    }

    #[test]
    fn a_few_slow_registries_hold_up_no_other() {
        let slots = PullLimiter::default();
        let slow: Vec<_> = (1..REGISTRIES).map(|n| take(&slots, &format!("slow{n}"))).collect();
        assert_eq!(slow[0].len(), PULLS);
        assert_eq!(take(&slots, "other").len(), 1);
        drop(slow);
        assert_eq!(take(&slots, "other").len(), PULLS);
        assert_eq!(lock(&slots.first.registries).len(), 1, "what nobody uses is forgotten");
    }

    #[test]
    fn external_registries_share_a_limit_that_excludes_the_clusters_permits() {
        let slots = PullLimiter::default();
        let mut taken: Vec<_> = (0..50).flat_map(|n| take(&slots, &format!("slow{n}"))).collect();
        assert_eq!(taken.len(), REGISTRIES + EXTRA);
        assert_eq!(take(&slots, CLUSTER_REGISTRY).len(), PULLS);
        let mut waiting = Box::pin(slots.acquire("other"));
        assert!(waiting.as_mut().now_or_never().is_none());
        taken.pop();
        assert!(waiting.now_or_never().is_some());
    }
}
