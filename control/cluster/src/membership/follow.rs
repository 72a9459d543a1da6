//! Runs on every member: keeps its own record current, and updates its peers' addresses from their records.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use isopod_raft_store::{Founding, MemberId, Snapshot, Store, Txn, WatchEnd};
use tokio_util::sync::CancellationToken;

use super::data_dir::DataDir;
use super::record::{MemberStore, Record};
use crate::peers::Peers;

/// Wait between tries to write its record while there is no leader.
const RETRY: Duration = Duration::from_millis(200);

/// Keeps one member known, and in knowledge of the others.
pub struct Follower {
    /// This member's ID.
    pub own: MemberId,
    /// Its data directory, which remembers where the others are.
    pub data_dir: PathBuf,
    /// What its record shall say; its standing is not its own business.
    pub wanted: Record,
    /// What the directory says; where the others are, for as long as this member's state knows of nobody.
    pub directory: DataDir,
    /// The replicated store.
    pub store: Store,
    /// The transport to the other members.
    pub peers: Peers,
}

/// What a member does about its own record.
#[derive(Debug, PartialEq, Eq)]
enum Announcement {
    /// It is true.
    Nothing,
    /// Its state does not say yet that it is a member.
    Wait,
    Write(Txn),
    /// It was a member, and is none any more.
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
    /// Works until `shutdown`; ends before when this member was removed. When the store is closed it only waits.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let member_store = MemberStore::of(&self.store);
        let mut members = self.store.members();
        loop {
            let state = self.store.snapshot();
            self.look_around(&member_store.all(&state));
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
                // The state moved on between the two.
                Err(_) => continue,
            };
            // Cancel-safe: everything is looked at anew.
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = changes.next() => {}
                _ = members.changed() => {}
            }
        }
    }

    async fn write(&self, txn: Txn, shutdown: &CancellationToken) {
        // Cancel-safe: what was proposed may still happen, and is looked at when it is started again.
        let written = tokio::select! {
            () = shutdown.cancelled() => return,
            written = self.store.propose(txn) => written,
        };
        if let Err(error) = written {
            tracing::debug!(%error, "failed to write this member's record; retrying");
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Tells the peers' side where the others are, and remembers it: a member that loses its store finds them again by
    /// that, and never founds a cluster of its own.
    fn look_around(&mut self, records: &BTreeMap<MemberId, Record>) {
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
