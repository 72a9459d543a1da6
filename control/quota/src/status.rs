//! The controller that keeps `status.hard` and `status.used` of quotas current, and removes unused fences.
//!
//! While the cluster has no quota, it watches nothing but the quotas' keys.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use isopod_raft_store::{Compare, KeyRange, Op, Snapshot, Txn, Watch, WatchEnd};
use isopod_spec::status::Status;
use isopod_storage::objects::{Objects, propose_failed};
use isopod_storage::outcome;
use k8s_openapi::api::core::v1::ResourceQuotaStatus;
use k8s_openapi::jiff::Timestamp;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::count::{Counter, quota_range, quotas};
use crate::gate::{FENCES, fence};
use crate::limit::Limit;

/// Changes are collected for at least this long between counts, and for this multiple of the last count's duration.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_FACTOR: u32 = 20;
/// Every namespace is counted this often: terminating pods expire without a write, and a status update may have failed.
const RESYNC: Duration = Duration::from_secs(30);

/// Runs on the leader until `shutdown`, or until the store is closed.
pub async fn run(objects: Objects, shutdown: CancellationToken) {
    let mut controller = Controller { objects, counters: HashMap::new() };
    let work = async { while controller.round().await != Err(WatchEnd::Closed) {} };
    shutdown.run_until_cancelled(Box::pin(work)).await;
}

struct Controller {
    objects: Objects,
    /// By namespace, for those with a quota.
    counters: HashMap<String, Counter>,
}

impl Controller {
    /// Counts every namespace, then those that change, until the next resync.
    async fn round(&mut self) -> Result<(), WatchEnd> {
        let store = self.objects.store().clone();
        let snapshot = store.snapshot();
        let (revision, mut dirty) = (snapshot.revision(), namespaces(&snapshot));
        drop(snapshot);
        dirty.extend(self.counters.keys().cloned());
        if dirty.is_empty() {
            return store.watch(quota_range(None), revision)?.next().await.map(drop);
        }
        let (mut changes, resync) =
            (store.watch(KeyRange::prefix("/registry/"), revision)?, Instant::now() + RESYNC);
        while Instant::now() < resync {
            let began = Instant::now();
            for namespace in std::mem::take(&mut dirty) {
                if let Err(error) = self.sync(&namespace).await {
                    tracing::warn!(namespace, %error, "failed to update the status of a resource quota");
                }
            }
            let earliest = Instant::now() + (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE, PAUSE * 20);
            let mut deadline = resync;
            while Instant::now() < deadline && self.collect(&mut changes, &mut dirty, deadline).await? {
                if !dirty.is_empty() {
                    deadline = earliest;
                }
            }
        }
        Ok(())
    }

    /// Marks the namespaces of the next changes. Returns false at the deadline.
    async fn collect(
        &self,
        changes: &mut Watch,
        dirty: &mut BTreeSet<String>,
        deadline: Instant,
    ) -> Result<bool, WatchEnd> {
        let Ok(events) = timeout_at(deadline, changes.next()).await else { return Ok(false) };
        let quotas = quota_range(None);
        for event in events? {
            let namespace = namespace_of(&event.key);
            if (self.counters.contains_key(namespace) || quotas.contains(&event.key))
                && !dirty.contains(namespace)
            {
                dirty.insert(namespace.to_owned());
            }
        }
        Ok(true)
    }

    async fn sync(&mut self, namespace: &str) -> Result<(), Status> {
        let snapshot = self.objects.store().snapshot();
        let quotas = quotas(&snapshot, namespace);
        if quotas.is_empty() {
            self.counters.remove(namespace);
            let key = fence(namespace);
            let Some(entry) = snapshot.get(&key) else { return Ok(()) };
            let txn = Txn {
                compares: vec![Compare::Modified(key.clone(), entry.modified)],
                ops: vec![Op::Delete(key)],
            };
            return self.objects.store().propose(txn).await.map(drop).map_err(|error| propose_failed(&error));
        }
        let limits: Vec<Limit> = quotas.iter().map(Limit::of).collect();
        let counter = self.counters.entry(namespace.to_owned()).or_default();
        let used = counter.count(&snapshot, namespace, &limits, Timestamp::now());
        for (mut quota, used) in quotas.into_iter().zip(used) {
            let hard = quota.spec.as_ref().and_then(|spec| spec.hard.clone());
            let used =
                hard.as_ref().map(|_| used.into_iter().map(|(name, amount)| (name, amount.into())).collect());
            let status = Some(ResourceQuotaStatus { hard, used });
            if quota.status != status {
                quota.status = status;
                // A conflict is a change, which marks the namespace again.
                outcome::settled(self.objects.update_status(&quota).await.map(drop))?;
            }
        }
        Ok(())
    }
}

/// The namespaces that have a quota or a fence.
fn namespaces(snapshot: &Snapshot) -> BTreeSet<String> {
    let keys = snapshot.range(&quota_range(None)).chain(snapshot.range(&KeyRange::prefix(FENCES)));
    keys.map(|(key, _)| namespace_of(key).to_owned()).collect()
}

/// The fourth segment, in `/registry/GROUP/PLURAL/NAMESPACE/NAME` and in a fence's key.
fn namespace_of(key: &[u8]) -> &str {
    let segment = key.split(|byte| *byte == b'/').nth(4);
    segment.and_then(|segment| std::str::from_utf8(segment).ok()).unwrap_or_default()
}
