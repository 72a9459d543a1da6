//! The contents of log entries: transactions, and their responses.

pub(crate) mod codec;

use bytes::Bytes;

use crate::state::{KeyRange, Revision, Snapshot};

/// Computes the changes of a transaction when it is applied, from the current state and the ops that were proposed.
///
/// With a procedure, the proposed ops are commands in the caller's own encoding, so a read-modify-write needs no
/// compare and never conflicts. It runs on every member and again on replay: it must be deterministic, must not panic,
/// and must treat a logged command alike in every release. Such a store keeps no record of deletions, so
/// [`Compare::RangeUnchanged`] holds only if nothing at all has changed.
pub type Procedure = fn(&Snapshot, Vec<Op>) -> Vec<Op>;

/// An atomic transaction. If all compares hold when it is applied, all ops take effect at one revision; otherwise none
/// does.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    /// Conditions, checked in order against the state before the transaction.
    pub compares: Vec<Compare>,
    /// Changes, each to a different key.
    pub ops: Vec<Op>,
}

impl Txn {
    /// A transaction without conditions.
    pub fn of(ops: Vec<Op>) -> Self {
        Self { compares: Vec::new(), ops }
    }

    /// Its size in the log: keys, values, and a few bytes of overhead for each.
    pub fn size_bytes(&self) -> usize {
        codec::encoded_len(self)
    }
}

/// One condition of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Compare {
    /// The key does not exist.
    Absent(Bytes),
    /// The key exists (whatever its revision).
    Present(Bytes),
    /// The key exists and was last modified at this revision.
    Modified(Bytes, Revision),
    /// No key in the range was written or deleted after this revision (guards decisions based on a list). Scans the
    /// range. Fails for a revision more than 16,384 revisions old, unless nothing at all has changed since: deletions
    /// are not tracked for longer.
    RangeUnchanged(KeyRange, Revision),
    /// The transaction was proposed in this Raft term, so a deposed leader's late write is not applied.
    Term(u64),
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Creates the key or replaces its value.
    Put(Bytes, Bytes),
    /// Removes the key; a no-op if it does not exist.
    Delete(Bytes),
}

impl Op {
    /// The key it changes.
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }
}

/// The outcome of one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnResponse {
    /// Revision of the state after this transaction (its own revision when it held and changed something).
    pub revision: Revision,
    /// `None` if it held, else the index in `compares` of the first failed compare.
    pub failed: Option<usize>,
}

impl TxnResponse {
    /// Whether all compares held, so that the ops were applied.
    pub fn held(&self) -> bool {
        self.failed.is_none()
    }
}
