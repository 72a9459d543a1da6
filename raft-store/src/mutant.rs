//! Deliberate bugs, enabled one at a time to check that the simulation finds them. Outside of tests, each hook is a
//! constant `false`.

/// A deliberate bug, each modelled on one that a real store had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A write counts as durable before it is synced.
    AckBeforeSync,
    /// Term and vote are persisted only with the next entry.
    VoteNotPersisted,
    /// A segment's name may be lost by a crash.
    FolderNotSynced,
    /// A snapshot may be incomplete after a crash, and the log before it is gone.
    SnapshotNotSynced,
    /// A failed sync is treated as successful.
    SyncErrorIgnored,
    /// A torn write stays after the end of the log.
    TornTailKept,
    /// A commit index reaches the disk before its entries.
    CommitBeforeEntries,
    /// A leader commits entries of earlier terms as soon as most members have them.
    EarlierTermCommitted,
    /// After a restart the last entry counts as applied, but its data is missing.
    AppliedWithoutData,
    /// After a restart the last applied entry is applied again.
    AppliedTwice,
    /// A restart forgets that a member was promoted.
    PromotionForgotten,
    /// After a restart the revision is the highest among the entries, so revisions of deletions are reused.
    RevisionReused,
    /// The log continues from old entries after a snapshot was installed.
    SnapshotWithoutLogCut,
    /// The result of applying an entry depends on the member.
    ApplyByMember,
    /// A leader reads from its own state long after its lease.
    LeaseTooLong,
    /// A leader reads from its own state during a leadership transfer.
    LeaseInTransfer,
    /// A restarted voter votes immediately, ignoring any lease that it granted.
    LeaseForgotten,
    /// A follower serves linearizable reads locally.
    ReadAnywhere,
    /// A forwarded write that arrives twice is applied twice.
    ForwardedTwice,
    /// A deposed leader rejects a write that may be in its log.
    DeposedLeaderDenies,
    /// A write counts as replaced while its own leader still leads.
    SupersededTooEarly,
    /// A watch continues past evicted history.
    WatchGap,
    /// A watch starts with an event that was already seen.
    WatchRepeats,
    /// A watch from a future revision delivers earlier events.
    WatchFromPast,
    /// A watch reports progress beyond the events that it has delivered.
    WatchProgressAhead,
    /// An empty member votes and acknowledges before it is admitted.
    EmptyMemberSpeaks,
    /// The in-memory state is never checked against its hash.
    MemoryNotCounted,
    /// A stopping leader does not transfer leadership.
    NoHandOver,
    /// A recovered or restored store continues at the revisions of the old one.
    RevisionsGoOn,
}

#[cfg(not(test))]
pub(crate) const fn planted(_: Mutant) -> bool {
    false
}

#[cfg(test)]
pub(crate) use planting::{plant, planted};

#[cfg(test)]
mod planting {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Whether this fault is planted in this thread.
    pub(crate) fn planted(mutant: Mutant) -> bool {
        PLANTED.get() == Some(mutant)
    }

    /// Plants a fault in this thread while the guard lives.
    pub(crate) fn plant(mutant: Mutant) -> Planted {
        PLANTED.set(Some(mutant));
        Planted
    }

    #[must_use]
    pub(crate) struct Planted;

    impl Drop for Planted {
        fn drop(&mut self) {
            PLANTED.set(None);
        }
    }
}
