//! Entries that the caller adds and removes by key, for data that is neither watched nor needed by a pod.

use std::collections::BTreeSet;

use super::Cache;

impl Cache {
    /// Stores one line of JSON under `key`, or removes the key. The key's first segment must be the caller's own.
    pub fn set_entry(&self, key: String, json: Option<String>) {
        if let Some(inner) = &self.0 {
            inner.set(key, json);
        }
    }

    /// The value stored under `key`.
    pub async fn entry(&self, key: String) -> Option<String> {
        self.0.as_ref()?.get(key).await
    }

    /// The keys with this prefix. May include some that were just removed.
    pub async fn entry_keys(&self, prefix: String) -> BTreeSet<String> {
        match &self.0 {
            Some(inner) => inner.keys(prefix).await,
            None => BTreeSet::new(),
        }
    }
}
