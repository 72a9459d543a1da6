//! A marker file for a WebAssembly container that must run at most once. The guest starts before its status is
//! written; if the node stops in between, only the marker shows that it ran.

use std::io;
use std::path::PathBuf;

use isopod_node_volumes::Volumes;

/// The path of one container's marker. It is removed with the pod's volumes.
pub(crate) struct RunMarker(PathBuf);

impl RunMarker {
    pub(crate) fn new(volumes: &Volumes, uid: &str, container: &str) -> Self {
        // No volume may have this name.
        Self(volumes.folder(uid).join(format!("..ran.{container}")))
    }

    /// Does blocking disk I/O.
    pub(crate) fn is_set(&self) -> bool {
        self.0.exists()
    }

    pub(crate) async fn set(&self) -> io::Result<()> {
        let path = self.0.clone();
        let set = move || {
            let directory = path.parent().expect("it is in the directory of its pod");
            isopod_fs::create_directory(directory, 0o777)?;
            std::fs::write(&path, "")?;
            isopod_fs::sync_directory(directory)
        };
        tokio::task::spawn_blocking(set).await.map_err(io::Error::other).flatten()
    }

    /// Removes the marker of a container that failed to start.
    pub(crate) async fn clear(self) {
        let cleared = tokio::task::spawn_blocking(move || std::fs::remove_file(self.0)).await;
        if let Err(error) = cleared.map_err(io::Error::other).flatten() {
            tracing::warn!(%error, "failed to remove the run marker of a container that did not start");
        }
    }
}
