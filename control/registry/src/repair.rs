//! Repairs blob replication: each member fetches missing blobs, and a member is removed only after the others have its
//! blobs.

use std::time::Duration;

use futures::future::join_all;
use isopod_raft_store::Members;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::reference::{Digest, RepositoryName};
use crate::{Registry, catalog, replication};

/// From one look for blobs that are missing to the next, unless the members change.
const PERIOD: Duration = Duration::from_secs(600);
/// How often blobs are given anew because one was damaged; a disk may damage each that it is given.
const ROUNDS_MAX: usize = 16;

impl Registry {
    /// Fetches what manifests name and this member lacks: now, whenever the members change, and from time to time; until
    /// `shutdown`.
    pub async fn keep_complete(self, mut members: watch::Receiver<Members>, shutdown: CancellationToken) {
        let rounds = async {
            loop {
                if let Err(error) = self.gather(None).await {
                    tracing::debug!(error, "registry: failed to fetch missing blobs; retrying later");
                }
                if let Ok(Err(_)) = tokio::time::timeout(PERIOD, members.changed()).await {
                    // The store is closed.
                    return std::future::pending::<()>().await;
                }
            }
        };
        shutdown.run_until_cancelled(rounds).await;
    }

    /// Returns when a majority of those who stay has all blobs that any member could give. `leaving` is the address of the
    /// member that is to go; `None` when that is this one. One that `answers` must give what only it has. The error is a sentence
    /// for the person who removes it.
    pub async fn do_without(&self, leaving: Option<&str>, answers: bool) -> Result<(), String> {
        let mut staying = self.others.addresses();
        if leaving.is_some_and(|leaving| !staying.iter().any(|address| address == leaving)) {
            // It has no vote, and no push has counted on it.
            return Ok(());
        }
        staying.retain(|address| Some(address.as_str()) != leaving);
        let name = RepositoryName::of_members();
        if leaving.is_some() && answers {
            self.remove_damaged().await?;
        }
        let mut rounds = 1..ROUNDS_MAX;
        let given = loop {
            let here = self.gather(leaving.filter(|_| answers)).await?;
            let give = |address| replication::give(&self.others, address, &self.blobs, &name, &here);
            let given = join_all(staying.iter().map(String::as_str).map(give)).await;
            // One that was found damaged is gone now, and another member may have a sound copy.
            if here.iter().all(|digest| self.blobs.path(digest).exists()) || rounds.next().is_none() {
                break given;
            }
        };
        let own = usize::from(leaving.is_some());
        let holding = own + given.iter().filter(|given| given.is_ok()).count();
        match staying.iter().zip(&given).find_map(|(address, given)| Some((address, given.as_ref().err()?))) {
            Some((address, error)) if holding * 2 <= own + staying.len() => Err(format!(
                "too few remaining members have the registry's content, and copying it to {address} failed ({error}): try again when that member is reachable"
            )),
            _ => Ok(()),
        }
    }

    async fn named_blobs(&self) -> Result<Vec<Digest>, String> {
        let snapshot = self.catalog.store.linearizable().await.map_err(|error| error.to_string())?;
        Ok(catalog::blobs_in(&snapshot))
    }

    /// The only sound copy of a blob may be on the member that leaves.
    async fn remove_damaged(&self) -> Result<(), String> {
        for digest in self.named_blobs().await? {
            if let Err(error) = self.blobs.remove_if_damaged(&digest).await {
                tracing::error!(%digest, %error, "registry: failed to read a blob");
            }
        }
        Ok(())
    }

    /// Fetches what is missing, and returns all that manifests name and that is here then. It is an error if the member at `needed`
    /// fails to give something.
    async fn gather(&self, needed: Option<&str>) -> Result<Vec<Digest>, String> {
        let named = self.named_blobs().await?;
        let (mut here, name) = (Vec::with_capacity(named.len()), RepositoryName::of_members());
        let mut givers = self.others.addresses();
        for digest in named {
            if replication::ensure_from(&self.others, &mut givers, &self.blobs, &name, &digest).await {
                here.push(digest);
            } else if let Some(needed) = needed.filter(|needed| !givers.iter().any(|giver| giver == needed)) {
                return Err(format!(
                    "cannot fetch registry blob {digest} from {needed}, which may have the only copy: try again"
                ));
            } else {
                tracing::warn!(%digest, "registry: no reachable member has this blob");
            }
        }
        Ok(here)
    }
}
