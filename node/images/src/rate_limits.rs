//! State shared across pulls to stay within registries' rate limits: cached manifests, and `Retry-After` deadlines.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::Instant;

use crate::lock;

/// Capacity of each table. A full table evicts an arbitrary entry.
const ENTRIES_MAX: usize = 512;
/// Larger manifests are not cached.
const MANIFEST_BYTES_MAX: usize = 32 << 10;
/// The longest `Retry-After` that is honoured.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(crate) struct RateLimits {
    /// By URL. One is used only after the registry has confirmed its digest to the same login.
    manifests: Mutex<HashMap<String, Bytes>>,
    /// The earliest time for the next request, by repository and pull secret.
    pauses: Mutex<HashMap<String, Instant>>,
}

impl RateLimits {
    pub(crate) fn manifest(&self, url: &str) -> Option<Bytes> {
        lock(&self.manifests).get(url).cloned()
    }

    pub(crate) fn remember(&self, url: &str, manifest: &Bytes) {
        if manifest.len() <= MANIFEST_BYTES_MAX {
            insert(&self.manifests, url, manifest.clone());
        }
    }

    /// The remaining duration of a pause.
    pub(crate) fn pause_of(&self, key: &str) -> Option<Duration> {
        lock(&self.pauses).get(key)?.checked_duration_since(Instant::now())
    }

    pub(crate) fn pause(&self, key: &str, length: Duration) {
        insert(&self.pauses, key, Instant::now() + length);
    }
}

fn insert<T>(table: &Mutex<HashMap<String, T>>, key: &str, value: T) {
    let mut table = lock(table);
    if table.len() >= ENTRIES_MAX
        && let Some(other) = table.keys().next().cloned()
    {
        table.remove(&other);
    }
    table.insert(key.to_owned(), value);
}

/// A `Retry-After` header, which is a number of seconds or a date.
pub(crate) fn retry_after(header: &str, now: SystemTime) -> Option<Duration> {
    let pause = match header.trim().parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(header).ok()?.duration_since(now).unwrap_or_default(),
    };
    Some(pause.min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (header, seconds) in [
            ("7", Some(7)),
            ("99999999999", Some(3600)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            ("soon", None),
        ] {
            assert_eq!(
                retry_after(header, SystemTime::UNIX_EPOCH),
                seconds.map(Duration::from_secs),
                "{header}"
            );
        }
    }
}
