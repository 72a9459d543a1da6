//! The node's copy on disk of its pods, of the objects they need, and of the routes. It is read only by a node that
//! starts while no member is reachable.
//!
//! Changes are coalesced by key and written in batches. Memory holds the current batch and an index, not the objects.

mod codec;
mod entries;
mod log;
mod pods;
mod reads;
#[cfg(test)]
mod tests;
mod watches;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::codec::CacheKeys;
use self::log::{Batch, Log};
pub use self::pods::is_exclusive;
use crate::ServerList;

/// A batch is written after this time, or when it reaches this size.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 1 << 20;
/// How often objects that no pod needs are removed, if pods have changed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// A cheap handle. The default stores nothing.
#[derive(Clone, Default)]
pub struct Cache(Option<Arc<Inner>>);

struct Inner {
    /// Locked on blocking threads only, and before `pending`.
    log: Mutex<Log>,
    pending: Mutex<Batch>,
    pending_bytes: AtomicUsize,
    batch_full: Notify,
    /// Lets concurrent flushes share one thread and one disk sync.
    flushing: tokio::sync::Mutex<()>,
    pods_changed: AtomicBool,
    servers: ServerList,
    /// Whether an earlier run left any state to start from.
    has_state: bool,
    /// Whether the agent's pods come from this cache and the API has not listed them yet.
    restored: AtomicBool,
}

impl Cache {
    /// Opens the cache in `directory`, discarding one that is damaged or has another `owner`. Blocks on the disk.
    pub fn open(directory: &Path, owner: &str, servers: ServerList) -> io::Result<Cache> {
        Cache::open_with(directory, owner, servers, &CacheKeys::default())
    }

    /// As [`Self::open`], encrypted with the first of `keys`. A cache that is plaintext, or encrypted with another of
    /// the keys, is rewritten.
    pub fn open_with(
        directory: &Path,
        owner: &str,
        servers: ServerList,
        keys: &CacheKeys,
    ) -> io::Result<Cache> {
        let log = Log::open(directory, owner, keys)?;
        let has_state = log.keys("").next().is_some();
        Ok(Cache(Some(Arc::new(Inner {
            log: Mutex::new(log),
            pending: Mutex::default(),
            pending_bytes: AtomicUsize::new(0),
            batch_full: Notify::new(),
            flushing: tokio::sync::Mutex::default(),
            pods_changed: AtomicBool::new(false),
            servers,
            has_state,
            restored: AtomicBool::new(false),
        }))))
    }

    /// Returns when the node should stop waiting for the API and start from the cache. Never returns if the cache is
    /// empty.
    pub async fn needed(&self) {
        match &self.0 {
            Some(inner) if inner.has_state => inner.servers.outage().await,
            _ => std::future::pending().await,
        }
    }

    /// Whether the agent's pods come from the cache and the API has not listed them yet.
    pub fn is_restored(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.restored.load(Relaxed))
    }

    /// Whether pod state currently cannot be reported to the API.
    pub fn is_offline(&self) -> bool {
        self.is_restored() || self.0.as_ref().is_some_and(|inner| inner.servers.all_failed())
    }

    /// Writes batches until `shutdown`, then writes a final one.
    pub async fn run(self, shutdown: CancellationToken) {
        let Some(inner) = self.0 else { return shutdown.cancelled().await };
        let mut swept_at = Instant::now();
        loop {
            let due = tokio::time::timeout(FLUSH_INTERVAL, inner.batch_full.notified());
            let is_last = shutdown.run_until_cancelled(due).await.is_none();
            inner.flush().await;
            if (is_last || swept_at.elapsed() >= SWEEP_INTERVAL) && inner.pods_changed.swap(false, Relaxed) {
                swept_at = Instant::now();
                if let Err(error) = inner.with_log(|_, log| pods::sweep(log)).await {
                    tracing::warn!(%error, "failed to remove unused objects from the node's cache");
                }
            }
            if is_last {
                return;
            }
        }
    }
}

impl Inner {
    /// Stores one line of JSON under `key`, or removes the key.
    fn set(&self, key: String, value: Option<String>) {
        let bytes = key.len() + value.as_ref().map_or(0, String::len);
        self.pods_changed.fetch_or(key.starts_with(pods::PODS), Relaxed);
        lock(&self.pending).insert(key, value);
        if self.pending_bytes.fetch_add(bytes, Relaxed) + bytes >= BATCH_BYTES {
            self.batch_full.notify_one();
        }
    }

    async fn get(self: &Arc<Self>, key: String) -> Option<String> {
        self.with_log(move |inner, log| {
            let pending = lock(&inner.pending).get(&key).cloned();
            pending.unwrap_or_else(|| {
                log.get(&key)
                    .inspect_err(|error| tracing::warn!(key, %error, "failed to read the node's cache"))
                    .ok()?
            })
        })
        .await
    }

    /// The keys with this prefix. May include some that were just removed.
    async fn keys(self: &Arc<Self>, prefix: String) -> BTreeSet<String> {
        self.with_log(move |inner, log| {
            let mut keys: BTreeSet<_> = log.keys(&prefix).map(str::to_owned).collect();
            keys.extend(lock(&inner.pending).keys().filter(|key| key.starts_with(&prefix)).cloned());
            keys
        })
        .await
    }

    /// Afterwards the disk has every earlier change, or no cache at all.
    async fn flush(self: &Arc<Self>) {
        let _turn = self.flushing.lock().await;
        if lock(&self.pending).is_empty() {
            return;
        }
        self.with_log(|inner, log| {
            inner.pending_bytes.store(0, Relaxed);
            let mut batch = std::mem::take(&mut *lock(&inner.pending));
            if log.write(&batch).is_err() {
                // The log has reported the error. Newer changes take precedence in the next attempt.
                let mut pending = lock(&inner.pending);
                batch.append(&mut pending);
                batch.retain(|key, value| value.is_some() || log.contains(key));
                *pending = batch;
            }
        })
        .await;
    }

    async fn with_log<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Inner, &mut Log) -> T + Send + 'static,
    ) -> T {
        let inner = Arc::clone(self);
        match tokio::task::spawn_blocking(move || work(&inner, &mut lock(&inner.log))).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
