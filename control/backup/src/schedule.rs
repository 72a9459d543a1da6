//! Takes backups periodically and deletes the oldest.
//!
//! The destination is the only state: a backup is due when the newest one there is an interval old. So restarts lose nothing,
//! and members that share a destination do not each write one. Only the files of this cluster count, so a cluster that was
//! created by mistake never displaces the backups of its predecessor.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;

use crate::destination::Destination;
use crate::envelope::Passphrase;
use crate::error::Error;
use crate::save::Source;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const RETRY: Duration = Duration::from_secs(60);
/// Maximum time that a follower waits for the leader to write a backup that is due.
const FOLLOWER_DELAY: Duration = Duration::from_secs(300);

/// Destination, interval and retention of scheduled backups.
#[derive(Clone)]
pub struct Schedule {
    /// The backup destination.
    pub destination: Destination,
    /// The time between backups.
    pub interval: Duration,
    /// Number of backups to retain; at least 1.
    pub keep: usize,
    /// Encrypts the backups, if set.
    pub passphrase: Option<Passphrase>,
}

impl Schedule {
    /// Runs until it is dropped. Failures are logged, counted and retried.
    pub fn run(&self, source: Source) -> BoxFuture<'_, Infallible> {
        Box::pin(async move {
            loop {
                let wait = self.step(&source).await.unwrap_or_else(|error| {
                    source.failures.inc();
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "scheduled backup failed; retrying"
                    );
                    RETRY.min(self.interval)
                });
                tokio::time::sleep(wait).await;
            }
        })
    }

    /// Takes a backup if one is due. Returns the time until the next step.
    async fn step(&self, source: &Source) -> Result<Duration, Error> {
        let prefix = format!("isopod-{}-", source.store.cluster());
        let (mut existing, mut wait) = self.scan_destination(source, &prefix).await?;
        let is_leader = source.store.leadership().borrow().is_leader;
        if wait.is_zero() && !is_leader {
            tokio::time::sleep(FOLLOWER_DELAY.min(self.interval / 4)).await;
            (existing, wait) = self.scan_destination(source, &prefix).await?;
        }
        if !wait.is_zero() {
            return Ok(wait);
        }
        let now = Timestamp::now();
        let name = format!("{prefix}{}.backup", now.strftime(TIME_FORMAT));
        let draft = format!(".{prefix}{}.partial", source.store.id());
        let backup =
            source.begin(self.passphrase.clone()).await.map_err(|status| Error::Invalid(status.message))?;
        let summary = self.destination.put(&name, &draft, backup).await?;
        source.last_success.set(now.as_second());
        tracing::info!(name, revision = summary.revision, "wrote a scheduled backup");
        // An incomplete backup must not displace the last one that has those blobs.
        if summary.missing_blobs > 0 {
            source.failures.inc();
            tracing::error!(
                name,
                missing = summary.missing_blobs,
                "the backup lacks blobs; keeping all earlier backups"
            );
            existing.clear();
        }
        existing.retain(|(_, old)| *old != name);
        for (_, old) in &existing[..(existing.len() + 1).saturating_sub(self.keep.max(1))] {
            self.destination.delete(old).await?;
        }
        Ok(until_due(&[(now, name)], self.interval, Timestamp::now()))
    }

    async fn scan_destination(
        &self,
        source: &Source,
        prefix: &str,
    ) -> Result<(Vec<(Timestamp, String)>, Duration), Error> {
        let existing = backups(self.destination.list().await?, prefix);
        if let Some((newest, _)) = existing.last() {
            source.last_success.set(newest.as_second());
        }
        let wait = until_due(&existing, self.interval, Timestamp::now());
        Ok((existing, wait))
    }
}

/// The backups among `names`, oldest first.
fn backups(names: Vec<String>, prefix: &str) -> Vec<(Timestamp, String)> {
    let time = |name: &str| {
        let time = name.strip_prefix(prefix)?.strip_suffix(".backup")?;
        jiff::tz::Offset::UTC.to_timestamp(jiff::civil::DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
    };
    let mut backups: Vec<_> = names.into_iter().filter_map(|name| Some((time(&name)?, name))).collect();
    backups.sort();
    backups
}

/// A backup from more than an interval in the future was named by a wrong clock, and does not count.
fn until_due(existing: &[(Timestamp, String)], interval: Duration, now: Timestamp) -> Duration {
    let left = existing.iter().map(|(time, _)| {
        let distance = now.duration_since(*time).unsigned_abs();
        interval.saturating_sub(distance)
    });
    left.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_clusters_backups_count_and_the_newest_sets_the_next() {
        let now: Timestamp = "2026-03-01T12:00:00Z".parse().unwrap();
        for (names, count, minutes) in [
            ("", 0, 0),
            ("isopod-a-20260301T114500Z.backup isopod-a-20260301T100000Z.backup", 2, 45),
            ("isopod-a-20260301T110000Z.backup", 1, 0),
            ("isopod-a-20270301T110000Z.backup", 1, 0),
            ("isopod-b-20260301T114500Z.backup .isopod-a-1.partial isopod-a-mine.backup", 0, 0),
        ] {
            let found = backups(names.split(' ').map(str::to_owned).collect(), "isopod-a-");
            assert!(found.is_sorted());
            let wait = until_due(&found, Duration::from_secs(3600), now);
            assert_eq!((found.len(), wait.as_secs() / 60), (count, minutes), "{names}");
        }
    }
}
