//! Deletes unused manifests: at once in a prune, and on the leader after the retention time.
//!
//! Each transaction deletes whole manifests on condition that their repository has not changed, and blobs go only after
//! that. An interrupted run therefore leaves every remaining image complete, and the next run continues it.

use std::collections::HashSet;
use std::time::Duration;

use isopod_raft_store::{Compare, Entry, KeyRange, Op, Snapshot, Txn};
use serde_json::{Value, json};

use crate::Registry;
use crate::catalog::{self, Manifest};
use crate::error::Error;
use crate::keys::{self, OWNERS, PUSHES, Push, RELEASED, UPLOADS};
use crate::reference::RepositoryName;
use crate::rights::{self, Caller, DELETE};
use crate::unused::{self, Mode};
use crate::usage::Usage;

/// Maximum number of manifests deleted in one transaction.
const BATCH: usize = 32;
/// Seconds for which a prune keeps what was pushed by digest.
const RECENT: i64 = 600;
/// Seconds after which the record of an upload or a release is removed.
const RECORD_LIFE: i64 = 3600;
/// Bounds of the time between two collections, which is a quarter of the retention time.
const PERIOD: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));

/// The options of a prune.
pub(crate) struct Prune {
    /// Only this repository.
    pub(crate) repository: Option<RepositoryName>,
    pub(crate) dry_run: bool,
    pub(crate) include_recent: bool,
}

impl Registry {
    pub(crate) async fn collect_periodically(&self) {
        loop {
            tokio::time::sleep((self.retention / 4).clamp(PERIOD.0, PERIOD.1)).await;
            let is_leader = self.catalog.store.status().leadership.is_leader;
            if is_leader && let Err(error) = self.collect(keys::now()).await {
                tracing::warn!(error = error.message, "registry: failed to collect unused images");
            }
        }
    }

    /// Records when each manifest became unused, and deletes those that have been unused for the retention time.
    pub(crate) async fn collect(&self, now: i64) -> Result<(), Error> {
        let mut snapshot = self.catalog.newest().await?;
        for txn in stale_records(&snapshot, now) {
            self.catalog.commit(txn).await?;
        }
        let (mut usage, names) = (Usage::default(), catalog::repositories(&snapshot));
        if names.iter().any(|name| !unused::find(&snapshot, &usage, name, Mode::Collect).is_empty()) {
            (snapshot, usage) = self.usage().await?;
        }
        let retention = i64::try_from(self.retention.as_secs()).unwrap_or(i64::MAX);
        for name in &names {
            let unused = unused::find(&snapshot, &usage, name, Mode::Collect);
            for txn in marks(&snapshot, name, &unused, now) {
                self.catalog.commit(txn).await?;
            }
            let is_due = |manifest: &&Manifest| {
                let since = catalog::last_push(&snapshot, name, manifest).and_then(|push| push.unused_since);
                since.is_some_and(|since| now.saturating_sub(since) > retention)
            };
            // An index that is not due yet keeps its entries.
            let waiting = unused.iter().filter(|manifest| !is_due(manifest));
            let listed: HashSet<_> =
                waiting.flat_map(|index| index.parts().children).map(|child| child.digest).collect();
            let due: Vec<_> =
                unused.iter().filter(is_due).filter(|due| !listed.contains(&due.digest)).collect();
            let deleted = self.delete_all(&snapshot, name, &due, false).await?;
            for manifest in &due[..deleted] {
                tracing::info!(repository = name.as_str(), digest = %manifest.digest, "registry: deleted an unused image");
            }
        }
        Ok(())
    }

    /// Deletes the unused manifests of the repositories in which the caller may delete, and reports them.
    pub(crate) async fn prune(&self, caller: &dyn Caller, prune: &Prune) -> Result<Value, Error> {
        let snapshot = self.catalog.newest().await?;
        let may_delete = |name: &RepositoryName| rights::allows(caller, &snapshot, DELETE, name);
        let names = match &prune.repository {
            Some(name) if !may_delete(name) => return Err(rights::refusal(caller, DELETE, name)),
            Some(name) if !catalog::exists(&snapshot, name) => {
                return Err(Error::name_unknown(name.as_str()));
            }
            Some(name) => vec![name.clone()],
            None => catalog::repositories(&snapshot).into_iter().filter(may_delete).collect(),
        };
        let (snapshot, usage) =
            if names.is_empty() { (snapshot, Usage::default()) } else { self.usage().await? };
        let mode =
            Mode::Prune { recent_after: if prune.include_recent { i64::MAX } else { keys::now() - RECENT } };
        let (mut images, mut changed) = (Vec::new(), Vec::new());
        for name in &names {
            let unused = unused::find(&snapshot, &usage, name, mode);
            let unused: Vec<_> = unused.iter().collect();
            let deleted = match prune.dry_run {
                true => unused.len(),
                false => self.delete_all(&snapshot, name, &unused, true).await?,
            };
            changed.extend((deleted < unused.len()).then(|| name.as_str()));
            let entry = |manifest: &&Manifest| json!({ "repository": name.as_str(), "digest": manifest.digest.as_str() });
            images.extend(unused[..deleted].iter().map(entry));
        }
        let freed = match prune.dry_run || images.is_empty() {
            true => 0,
            false => {
                self.sweep_released().await.map_err(|e| Error::internal("remove the pruned blobs", &e))?
            }
        };
        Ok(json!({ "images": images, "freedBytes": freed, "changedRepositories": changed }))
    }

    /// Empties a repository whose namespace was deleted, so that its name can be used again.
    pub(crate) async fn purge(&self, snapshot: &Snapshot, name: &RepositoryName) -> Result<(), Error> {
        let manifests = catalog::manifests(snapshot, name);
        let manifests: Vec<_> = manifests.iter().collect();
        self.delete_all(snapshot, name, &manifests, false).await.map(drop)
    }

    /// Deletes manifests in order, stopping if the repository changes concurrently. Returns the number deleted.
    async fn delete_all(
        &self,
        snapshot: &Snapshot,
        name: &RepositoryName,
        manifests: &[&Manifest],
        release: bool,
    ) -> Result<usize, Error> {
        let (mut deleted, mut revision) = (0, snapshot.revision());
        for batch in manifests.chunks(BATCH) {
            let mut txn = catalog::deletion(snapshot, name, batch);
            for compare in &mut txn.compares {
                if let Compare::RangeUnchanged(_, since) = compare {
                    *since = revision;
                }
            }
            if release {
                txn.ops.extend(catalog::releases(batch));
            }
            let outcome = self.catalog.store.propose(txn).await;
            let outcome = outcome.map_err(|e| Error::internal("write the registry's catalog", &e))?;
            if !outcome.held() {
                break;
            }
            (deleted, revision) = (deleted + batch.len(), outcome.revision);
        }
        Ok(deleted)
    }
}

/// Starts the retention time of the manifests that became unused, and ends it for those that are used again.
fn marks(snapshot: &Snapshot, name: &RepositoryName, unused: &[Manifest], now: i64) -> Vec<Txn> {
    let unused: HashSet<_> = unused.iter().map(|manifest| &manifest.digest).collect();
    let marks = catalog::manifests(snapshot, name).into_iter().filter_map(|manifest| {
        let (push, is_unused) =
            (catalog::last_push(snapshot, name, &manifest)?, unused.contains(&manifest.digest));
        if push.unused_since.is_some() == is_unused {
            return None;
        }
        let key = keys::of(PUSHES, name, &manifest.digest);
        let compares = vec![Compare::Modified(key.clone(), snapshot.get(&key)?.modified)];
        Some(Txn {
            compares,
            ops: vec![keys::put(key, &Push { unused_since: is_unused.then_some(now), ..push })],
        })
    });
    marks.collect()
}

/// Removes expired uploads and releases, and the records of manifests and repositories that no longer exist.
fn stale_records(snapshot: &Snapshot, now: i64) -> Vec<Txn> {
    let is_stale = |table: &str, key: &[u8], entry: &Entry| match table {
        PUSHES => keys::parse(PUSHES, key)
            .is_some_and(|(name, digest)| catalog::stored(snapshot, &name, &digest).is_none()),
        OWNERS => RepositoryName::parse(&String::from_utf8_lossy(&key[OWNERS.len()..]))
            .is_ok_and(|name| !catalog::exists(snapshot, &name)),
        _ => keys::decode::<Value>(entry)
            .and_then(|record| record["at"].as_i64())
            .is_some_and(|at| now - at > RECORD_LIFE),
    };
    let mut stale = Vec::new();
    for table in [UPLOADS, RELEASED, PUSHES, OWNERS] {
        let range = KeyRange::prefix(table);
        let found = snapshot.range(&range).filter(|(key, entry)| is_stale(table, key, entry));
        stale.extend(
            found.map(|(key, entry)| {
                (Compare::Modified(key.clone(), entry.modified), Op::Delete(key.clone()))
            }),
        );
    }
    let txns = stale.chunks(256).map(|batch| {
        let (compares, ops) = batch.iter().cloned().unzip();
        Txn { compares, ops }
    });
    txns.collect()
}
