//! Garbage collection of blobs that no manifest references.
//!
//! Clients push or check blobs before they push the manifest, so blobs written or requested in the last hour are kept.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use tokio_util::sync::CancellationToken;

use crate::Registry;

/// From one sweep to the next.
const PERIOD: Duration = Duration::from_secs(3600);
/// What was touched since is left alone.
const YOUNG: Duration = Duration::from_secs(3600);

impl Registry {
    /// Sweeps from time to time, until `shutdown`.
    pub async fn keep_clean(self, shutdown: CancellationToken) {
        let sweeps = async {
            loop {
                tokio::time::sleep(PERIOD).await;
                match self.sweep(YOUNG).await {
                    Ok(0) => {}
                    Ok(bytes) => tracing::info!(bytes, "registry: removed unreferenced blobs"),
                    Err(error) => tracing::warn!(%error, "registry: failed to remove unreferenced blobs"),
                }
            }
        };
        shutdown.run_until_cancelled(sweeps).await;
    }

    /// Removes what no manifest names and nobody touched for so long. Returns how many bytes that gave.
    pub(super) async fn sweep(&self, young: Duration) -> io::Result<u64> {
        let directory = self.blobs.directory();
        // The state after the sweep began: a manifest that came before is in it.
        let named = self.catalog.named_digests().await.map_err(io::Error::other)?;
        tokio::task::spawn_blocking(move || remove_unnamed(&directory, &named, young)).await?
    }
}

fn remove_unnamed(directory: &Path, named: &HashSet<String>, young: Duration) -> io::Result<u64> {
    let mut freed = 0;
    for shelf in fs::read_dir(directory)? {
        for blob in fs::read_dir(shelf?.path())? {
            let blob = blob?;
            let meta = blob.metadata()?;
            let is_young = meta.modified()?.elapsed().map_or(true, |age| age < young);
            let is_named = blob.file_name().to_str().is_none_or(|hex| named.contains(hex));
            if !is_young && !is_named {
                fs::remove_file(blob.path())?;
                freed += meta.len();
            }
        }
    }
    Ok(freed)
}
