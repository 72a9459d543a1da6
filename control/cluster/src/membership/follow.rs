//! Runs on every member: keeps its own record current, and updates its peers' addresses from their records.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use isopod_raft_store::{Founding, MemberId, Snapshot, Store, Txn, WatchEnd};
use tokio_util::sync::CancellationToken;

use super::data_dir::DataDir;
use super::record::{MemberStore, Record};
use crate::peers::Peers;

/// Delay between attempts to write the record while there is no leader.
const RETRY: Duration = Duration::from_millis(200);

/// Keeps a member's own record and its peer addresses up to date.
pub struct Follower {
    /// This member's ID.
    pub own: MemberId,
    /// The data directory, in which the peer addresses are persisted.
    pub data_dir: PathBuf,
    /// The desired content of this member's record. `standing` is ignored: the stored value is preserved.
    pub wanted: Record,
    /// The member file. Its peer addresses are used while the store has no member records.
    pub directory: DataDir,
    /// The replicated store.
    pub store: Store,
    /// The transport to the other members.
    pub peers: Peers,
}

/// The action that a member takes on its own record.
#[derive(Debug, PartialEq, Eq)]
enum Announcement {
    /// The record is up to date.
    Nothing,
    /// The local state does not have this member's record yet.
    Wait,
    Write(Txn),
    /// This member was removed.
    Removed,
}

fn announcement(
    member_store: MemberStore,
    state: &Snapshot,
    own: MemberId,
    wanted: &Record,
    is_alone: bool,
) -> Announcement {
    match member_store.get(state, own) {
        Some((now, at)) => {
            let wanted = Record { standing: now.standing, ..wanted.clone() };
            if now == wanted {
                Announcement::Nothing
            } else {
                Announcement::Write(member_store.replace(own, &wanted, at))
            }
        }
        None if member_store.is_removed(state, own) => Announcement::Removed,
        None if is_alone => Announcement::Write(member_store.found(state, own, wanted)),
        None => Announcement::Wait,
    }
}

impl Follower {
    /// Runs until `shutdown`, or until this member is removed. If the store closes, waits for `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let member_store = MemberStore::of(&self.store);
        let mut members = self.store.members();
        loop {
            let state = self.store.snapshot();
            self.update_peer_addresses(&member_store.all(&state));
            let is_alone = members.borrow_and_update().voters == [self.own];
            match announcement(member_store, &state, self.own, &self.wanted, is_alone) {
                Announcement::Nothing | Announcement::Wait => {}
                Announcement::Removed => return,
                Announcement::Write(txn) => {
                    self.write(txn, &shutdown).await;
                    if shutdown.is_cancelled() {
                        return;
                    }
                    continue;
                }
            }
            let mut changes = match self.store.watch(member_store.range(), state.revision()) {
                Ok(changes) => changes,
                Err(WatchEnd::Closed) => return shutdown.cancelled().await,
                // The state changed between the snapshot and the watch.
                Err(_) => continue,
            };
            // Cancel-safe: the next iteration reads everything again.
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = changes.next() => {}
                _ = members.changed() => {}
            }
        }
    }

    async fn write(&self, txn: Txn, shutdown: &CancellationToken) {
        // Cancel-safe: the proposal may still commit, and the record is checked again at the next start.
        let written = tokio::select! {
            () = shutdown.cancelled() => return,
            written = self.store.propose(txn) => written,
        };
        if let Err(error) = written {
            tracing::debug!(%error, "failed to write this member's record; retrying");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Passes the peer addresses to the transport and persists them, so that a member that loses its store rejoins its
    /// peers instead of founding a new cluster.
    fn update_peer_addresses(&mut self, records: &BTreeMap<MemberId, Record>) {
        if records.is_empty() {
            return self.peers.set_addresses(&self.directory.introduced);
        }
        let reachable = records.iter().filter(|(_, record)| !record.peer_address.is_empty());
        let mut addresses: BTreeMap<MemberId, String> =
            reachable.map(|(member, record)| (*member, record.peer_address.clone())).collect();
        self.peers.set_addresses(&addresses);
        addresses.remove(&self.own);
        if self.directory.introduced == addresses {
            return;
        }
        self.directory.founding = if addresses.is_empty() { Founding::Alone } else { Founding::Join };
        self.directory.introduced = addresses;
        if let Err(error) = self.directory.write(&self.data_dir) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "failed to save the peer addresses in the data directory");
        }
    }
}
