//! Holds: keys that delay the removal of a member while the key-value group still counts on its vote.
//!
//! The key-value group writes them. A member that does not respond is removed regardless, so a failure of that group
//! cannot block a removal: stopping the member lets it proceed.

use std::collections::BTreeSet;

use bytes::Bytes;
use isopod_raft_store::{Contact, KeyRange, MemberId, Op, Progress, Snapshot};

const PREFIX: &str = "/isopod/member-holds/";

/// The members that have a hold.
pub fn all(state: &Snapshot) -> BTreeSet<MemberId> {
    let member = |key: &Bytes| std::str::from_utf8(&key[PREFIX.len()..]).ok()?.parse().ok().map(MemberId);
    state.range(&KeyRange::prefix(PREFIX)).filter_map(|(key, _)| member(key)).collect()
}

/// Gives the member a hold.
pub fn put(member: MemberId) -> Op {
    Op::Put(key(member), Bytes::new())
}

/// Releases the member's hold.
pub fn delete(member: MemberId) -> Op {
    Op::Delete(key(member))
}

/// Whether the member's removal has to wait.
pub(crate) fn delays_removal(state: &Snapshot, progress: &[Progress], member: MemberId) -> bool {
    let is_silent = progress.iter().any(|known| known.member == member && known.contact == Contact::Silent);
    !is_silent && state.get(&key(member)).is_some()
}

fn key(member: MemberId) -> Bytes {
    format!("{PREFIX}{member}").into()
}
