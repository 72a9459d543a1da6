//! Persists what a node needs to reconnect after a restart: the members' addresses and its own certificates.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::Identity;

/// What is kept over a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistedState {
    /// URLs of the members' APIs, as the cluster last said; those that the node was told of come after them.
    pub servers: Vec<String>,
    /// What the node shows to the API.
    pub client: Identity,
    /// What its own server shows.
    pub server: Identity,
}

/// Keeps it; blocks.
pub type PersistFn = Arc<dyn Fn(&PersistedState) -> io::Result<()> + Send + Sync>;

/// Has everything kept that changes.
pub struct Persister {
    /// The current state.
    pub known: watch::Receiver<PersistedState>,
    /// Writes it. `None`: nothing is persisted.
    pub keep: Option<PersistFn>,
}

impl Persister {
    /// Works until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let Some(keep) = self.keep else { return shutdown.cancelled().await };
        loop {
            // Cancel-safe: what was not seen counts as changed.
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = self.known.changed() => match changed {
                    Ok(()) => {}
                    // Nobody learns anything any more.
                    Err(_) => return shutdown.cancelled().await,
                },
            }
            let (keep, known) = (keep.clone(), self.known.borrow_and_update().clone());
            let kept = tokio::task::spawn_blocking(move || keep(&known)).await;
            if let Err(error) = kept.map_err(io::Error::other).flatten() {
                tracing::warn!(%error, "failed to persist node state");
            }
        }
    }
}
