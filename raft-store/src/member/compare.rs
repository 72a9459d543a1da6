//! State hash comparison. The leader sends an index and its hash at that index, and each member replies with its own. A
//! member that differs from the majority of voters stops, so that it serves no wrong data and can fetch the state
//! again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft::StateRole;

use super::Member;
use crate::error::DriverError;
use crate::membership::MemberId;
use crate::transport::message::ControlMessage;
use crate::worker::Job;

const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Interval for recomputing the hash of the in-memory state.
const VERIFY_EVERY: Duration = Duration::from_secs(60);

/// Number of recent hashes retained: far more than a member can lag without needing a snapshot.
const HASHES_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct StateHashes {
    /// The hashes after the most recent entries, by index.
    known: VecDeque<(u64, u64)>,
    /// The leader's request for an index that this member has not applied yet.
    awaited: Option<(MemberId, u64)>,
    /// On the leader: the index of the last request, and the responses.
    asked: Option<(u64, BTreeMap<MemberId, u64>)>,
    compare_at: Duration,
    count_at: Duration,
}

impl StateHashes {
    fn at(&self, index: u64) -> Option<u64> {
        let first = self.known.front()?.0;
        let place = usize::try_from(index.checked_sub(first)?).ok()?;
        self.known.get(place).map(|(_, sum)| *sum)
    }

    /// Records the hash of the state after `index`.
    pub(super) fn note(&mut self, index: u64, sum: u64) {
        if self.known.back().is_some_and(|(last, _)| last + 1 != index) {
            self.known.clear();
        }
        if self.known.len() == HASHES_MAX {
            self.known.pop_front();
        }
        self.known.push_back((index, sum));
    }
}

/// The hash that a majority of the voters has reported, if any.
fn majority(hashes: &BTreeMap<MemberId, u64>, voters: &[u64]) -> Option<u64> {
    let of_voters = || hashes.iter().filter(|(member, _)| voters.contains(&member.0)).map(|(_, sum)| *sum);
    of_voters().find(|sum| of_voters().filter(|other| other == sum).count() > voters.len() / 2)
}

impl Member {
    /// Periodically requests the other members' hashes, and schedules the check of the in-memory state.
    pub(super) fn compare_hashes(&mut self) {
        if self.now >= self.hashes.count_at + VERIFY_EVERY {
            self.hashes.count_at = self.now;
            self.compaction.add(Job::Count { machine: Box::new(self.machine.clone()) });
        }
        let due = self.now >= self.hashes.compare_at + COMPARE_EVERY && self.needs_ticks();
        if !due || self.node.raft.state != StateRole::Leader {
            return;
        }
        self.hashes.compare_at = self.now;
        let (index, sum, me) = (self.applied.index, self.machine.state_hash(), self.id());
        self.hashes.asked = Some((index, BTreeMap::from([(me, sum)])));
        let others = self.conf_state.voters.iter().chain(&self.conf_state.learners);
        let others: Vec<MemberId> = others.map(|id| MemberId(*id)).filter(|id| *id != me).collect();
        others.into_iter().for_each(|to| self.post(to, ControlMessage::Compare { index, sum }));
    }

    /// Handles the leader's request for this member's hash.
    pub(super) fn hash_requested(&mut self, leader: MemberId, index: u64) {
        if index > self.applied.index {
            self.hashes.awaited = Some((leader, index));
        } else if let Some(sum) = self.hashes.at(index) {
            self.post(leader, ControlMessage::Compared { index, sum });
        }
    }

    /// Records the hash after an entry was applied.
    pub(super) fn record_state_hash(&mut self) {
        let index = self.applied.index;
        self.hashes.note(index, self.machine.state_hash());
        if let Some((leader, _)) = self.hashes.awaited.take_if(|(_, awaited)| *awaited <= index) {
            self.hash_requested(leader, index);
        }
    }

    /// Handles a member's hash response.
    pub(super) fn compared(&mut self, from: MemberId, index: u64, sum: u64) -> Result<(), DriverError> {
        let me = self.id();
        let Some((asked, hashes)) = self.hashes.asked.as_mut().filter(|(asked, _)| *asked == index) else {
            return Ok(());
        };
        let asked = *asked;
        hashes.insert(from, sum);
        let hashes = hashes.clone();
        if hashes.values().all(|other| *other == sum) {
            return Ok(());
        }
        tracing::error!(index = asked, ?hashes, "state hashes differ between members");
        let Some(right) = majority(&hashes, &self.conf_state.voters) else { return Ok(()) };
        for (member, _) in hashes.iter().filter(|(member, sum)| **sum != right && **member != me) {
            self.post(*member, ControlMessage::Differs { index });
        }
        if hashes.get(&me) == Some(&right) { Ok(()) } else { Err(self.diverged(index)) }
    }

    /// Handles the leader's report that this member differs from the majority.
    pub(super) fn differs(&self, from: MemberId, index: u64) -> Result<(), DriverError> {
        if from.0 == self.node.raft.leader_id { Err(self.diverged(index)) } else { Ok(()) }
    }

    fn diverged(&self, index: u64) -> DriverError {
        DriverError::Diverged { dir: self.shared.dir.clone(), index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_found_by_index_and_forgotten_in_order() {
        let mut hashes = StateHashes::default();
        (5..5_000).for_each(|index| hashes.note(index, index * 10));
        assert_eq!(hashes.at(4_999), Some(49_990));
        assert_eq!(hashes.at(5_000 - HASHES_MAX as u64), Some((5_000 - HASHES_MAX as u64) * 10));
        assert_eq!((hashes.at(5), hashes.at(5_000)), (None, None));
        hashes.note(9_000, 1);
        assert_eq!((hashes.at(9_000), hashes.at(4_999)), (Some(1), None), "a jump begins anew");
    }

    #[test]
    fn only_more_than_half_of_all_voters_are_right() {
        let case = |hashes: &[(u64, u64)], voters: &[u64]| {
            let hashes = hashes.iter().map(|(member, sum)| (MemberId(*member), *sum)).collect();
            majority(&hashes, voters)
        };
        assert_eq!(case(&[(1, 7), (2, 7), (3, 8)], &[1, 2, 3]), Some(7));
        assert_eq!(case(&[(1, 8), (2, 7), (3, 7)], &[1, 2, 3]), Some(7));
        assert_eq!(case(&[(1, 7), (3, 8)], &[1, 2, 3]), None, "the third decides");
        assert_eq!(case(&[(1, 7), (2, 8)], &[1, 2]), None);
        assert_eq!(case(&[(1, 7), (4, 8), (5, 8)], &[1]), Some(7), "learners have no voice");
    }
}
