//! Persists what a node needs to reconnect after a restart: the members' addresses and its own certificates.

use std::io;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::Identity;

/// The state that survives a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PersistedState {
    /// The members' API URLs, as last reported by the cluster. The configured URLs are tried after these.
    pub servers: Vec<String>,
    /// The client certificate for the API.
    pub client: Identity,
    /// The certificate of the node's server.
    pub server: Identity,
}

/// Writes the state to disk. Blocks.
pub type PersistFn = Arc<dyn Fn(&PersistedState) -> io::Result<()> + Send + Sync>;

/// Persists the state whenever it changes.
pub struct Persister {
    /// The current state.
    pub known: watch::Receiver<PersistedState>,
    /// Writes it. `None`: nothing is persisted.
    pub keep: Option<PersistFn>,
}

impl Persister {
    /// Runs until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let Some(keep) = self.keep else { return shutdown.cancelled().await };
        loop {
            // Cancel-safe: a value that has not been seen still counts as changed.
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = self.known.changed() => match changed {
                    Ok(()) => {}
                    // All senders are gone.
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
