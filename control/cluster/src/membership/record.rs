//! Member records, stored as JSON at `/isopod/<cluster>/members/<ID>`, and the next free member ID.
//!
//! IDs are never reused: an ID below the next free one without a record belongs to a removed member. A restored or
//! recovered store is a new cluster and starts without records.

use std::collections::BTreeMap;

use bytes::Bytes;
use isopod_raft_store::{ClusterId, Compare, KeyRange, MemberId, Op, Revision, Snapshot, Store, Txn};
use serde::{Deserialize, Serialize};

/// Prefix of a cluster's keys; the cluster ID follows.
const CLUSTERS: &str = "/isopod/";
/// Key suffixes of the records and of the next free ID.
const MEMBERS: &str = "members/";
const NEXT: &str = "next-member";

/// A member's stored record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The member's name, unique in the cluster.
    pub name: String,
    /// `host:port` at which the other members reach it; empty for a member that has no peers.
    pub peer_address: String,
    /// `host:port` of its API.
    pub api_address: String,
    /// Whether it stays or is being removed.
    #[serde(default)]
    pub standing: DesiredState,
    /// Hash of the join token and key, until the member rewrites its record. A repeated request with both gets the same
    /// response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_by: Option<String>,
}

/// The desired membership state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DesiredState {
    /// The member stays in the cluster.
    #[default]
    Stays,
    /// The member is to be removed.
    Leaves,
}

/// The records of one cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberStore(ClusterId);

impl MemberStore {
    /// The records of the cluster that `store` belongs to.
    pub fn of(store: &Store) -> MemberStore {
        MemberStore(store.cluster())
    }

    /// The key range of all records, for watches.
    pub fn range(self) -> KeyRange {
        KeyRange::prefix(self.prefix())
    }

    /// All members that have a record. An unreadable record is logged and skipped.
    pub fn all(self, state: &Snapshot) -> BTreeMap<MemberId, Record> {
        let prefix = self.prefix();
        let records = state.range(&self.range()).filter_map(|(key, entry)| {
            let number = std::str::from_utf8(key.get(prefix.len()..)?).ok()?.parse().ok()?;
            match serde_json::from_slice(&entry.value) {
                Ok(record) => Some((MemberId(number), record)),
                Err(error) => {
                    tracing::error!(member = number, %error, "failed to decode a member record");
                    None
                }
            }
        });
        records.collect()
    }

    /// One record, and the revision of its last write.
    pub fn get(self, state: &Snapshot, member: MemberId) -> Option<(Record, Revision)> {
        let entry = state.get(&self.key(member))?;
        Some((serde_json::from_slice(&entry.value).ok()?, entry.modified))
    }

    /// Whether the member once belonged to the cluster and was removed.
    pub fn is_removed(self, state: &Snapshot, member: MemberId) -> bool {
        self.next(state).is_some_and(|(next, _)| member.0 < next) && state.get(&self.key(member)).is_none()
    }

    /// The transaction that writes the first member's record; it holds only while there are no records. It also deletes
    /// the records inherited from a previous cluster.
    pub(crate) fn found(self, state: &Snapshot, own: MemberId, record: &Record) -> Txn {
        let mut ops = vec![self.put_next(own.0 + 1), Op::Put(self.key(own), encode(record))];
        let others = state.range(&KeyRange::prefix(CLUSTERS)).map(|(key, _)| key);
        ops.extend(others.filter(|key| self.is_other_clusters_key(key)).map(|key| Op::Delete(key.clone())));
        Txn { compares: vec![Compare::Absent(self.next_key())], ops }
    }

    /// Whether this is the key of a record of another cluster.
    fn is_other_clusters_key(self, key: &[u8]) -> bool {
        let words = key.strip_prefix(CLUSTERS.as_bytes()).and_then(|rest| std::str::from_utf8(rest).ok());
        let Some((cluster, rest)) = words.and_then(|words| words.split_once('/')) else { return false };
        (rest == NEXT || rest.starts_with(MEMBERS)) && cluster != self.0.to_string()
    }

    /// Returns a new member's ID and the transaction that adds it. `None` until the first member has written its
    /// record.
    pub(crate) fn admit(self, state: &Snapshot, record: &Record) -> Option<(MemberId, Txn)> {
        let (number, modified) = self.next(state)?;
        let member = MemberId(number);
        let txn = Txn {
            compares: vec![Compare::Modified(self.next_key(), modified), Compare::Absent(self.key(member))],
            ops: vec![self.put_next(number + 1), Op::Put(self.key(member), encode(record))],
        };
        Some((member, txn))
    }

    /// Replaces a record that was last written at `at`.
    pub fn replace(self, member: MemberId, record: &Record, at: Revision) -> Txn {
        let key = self.key(member);
        Txn { compares: vec![Compare::Modified(key.clone(), at)], ops: vec![Op::Put(key, encode(record))] }
    }

    /// Removes a record that was last written at `at`.
    pub fn forget(self, member: MemberId, at: Revision) -> Txn {
        let key = self.key(member);
        Txn { compares: vec![Compare::Modified(key.clone(), at)], ops: vec![Op::Delete(key)] }
    }

    fn prefix(self) -> String {
        format!("{CLUSTERS}{}/{MEMBERS}", self.0)
    }

    fn key(self, member: MemberId) -> Bytes {
        format!("{}{member}", self.prefix()).into()
    }

    fn next_key(self) -> Bytes {
        format!("{CLUSTERS}{}/{NEXT}", self.0).into()
    }

    fn next(self, state: &Snapshot) -> Option<(u64, Revision)> {
        let entry = state.get(&self.next_key())?;
        Some((std::str::from_utf8(&entry.value).ok()?.parse().ok()?, entry.modified))
    }

    fn put_next(self, number: u64) -> Op {
        Op::Put(self.next_key(), number.to_string().into())
    }
}

/// Finds a member by name or ID.
pub(crate) fn find(records: &BTreeMap<MemberId, Record>, name_or_id: &str) -> Option<MemberId> {
    let by_name = records.iter().find(|(_, record)| record.name == name_or_id).map(|(member, _)| *member);
    by_name.or_else(|| name_or_id.parse().ok().map(MemberId).filter(|member| records.contains_key(member)))
}

/// The member whose record was created by a request with this token and key.
pub(crate) fn asked_by(records: &BTreeMap<MemberId, Record>, proof: &str) -> Option<MemberId> {
    let is_it =
        |record: &Record| record.asked_by.as_deref() == Some(proof) && record.standing == DesiredState::Stays;
    records.iter().find(|(_, record)| is_it(record)).map(|(member, _)| *member)
}

fn encode(record: &Record) -> Bytes {
    serde_json::to_vec(record).expect("a record has only strings").into()
}

// Former names.
#[doc(hidden)]
pub use self::DesiredState as Standing;

#[cfg(test)]
mod tests {
    use super::super::token;
    use super::*;

    #[test]
    fn records_of_another_cluster_are_recognized() {
        let member_store = MemberStore(ClusterId(0x0a));
        let other = MemberStore(ClusterId(0x0b));
        for key in [other.key(MemberId(3)), other.next_key()] {
            assert!(
                member_store.is_other_clusters_key(&key) && !other.is_other_clusters_key(&key),
                "{key:?}"
            );
        }
        for key in ["/isopod/nodes/members", "/isopod/nodes/n1", "/isopod/x", "/registry/members/1"] {
            assert!(!member_store.is_other_clusters_key(key.as_bytes()), "{key}");
        }
    }

    #[test]
    fn only_who_asked_for_a_record_is_known_again_and_only_while_it_stays() {
        let credential = token::Credential::draw();
        let proof = |key: &str| token::proof(&credential, key);
        let record = |standing| Record {
            name: "b".into(),
            peer_address: String::new(),
            api_address: String::new(),
            standing,
            asked_by: Some(proof("mine")),
        };
        let records = |standing| BTreeMap::from([(MemberId(2), record(standing))]);
        assert_eq!(asked_by(&records(DesiredState::Stays), &proof("mine")), Some(MemberId(2)));
        assert_eq!(asked_by(&records(DesiredState::Stays), &proof("another's")), None);
        assert_eq!(asked_by(&records(DesiredState::Leaves), &proof("mine")), None);
        let other = token::proof(&token::Credential::draw(), "mine");
        assert_eq!(asked_by(&records(DesiredState::Stays), &other), None);
    }
}
