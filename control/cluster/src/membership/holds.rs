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
    is_active(progress, member) && state.get(&key(member)).is_some()
}

/// Whether the member may still vote. `progress` is empty until the leader has reported any.
fn is_active(progress: &[Progress], member: MemberId) -> bool {
    progress.is_empty() || progress.iter().any(|it| it.member == member && it.contact != Contact::Silent)
}

fn key(member: MemberId) -> Bytes {
    format!("{PREFIX}{member}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_does_not_keep_a_silent_member_or_one_that_raft_has_removed() {
        let progress = [(1, Contact::Active), (2, Contact::Silent)].map(|(id, contact)| Progress {
            member: MemberId(id),
            is_voter: true,
            matched: 0,
            behind: 0,
            contact,
            is_receiving_snapshot: false,
        });
        assert_eq!([1, 2, 3].map(|id| is_active(&progress, MemberId(id))), [true, false, false]);
        assert!(is_active(&[], MemberId(3)));
    }
}
