//! A position in the Raft log, shared by the log, snapshots and peer messages.

/// Where an entry is in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Position {
    pub(crate) index: u64,
    pub(crate) term: u64,
}
