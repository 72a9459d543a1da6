//! Data loss on a member: a removed directory, or a flipped bit in a file or in memory. The member fetches the data
//! again from the others, and votes again once it is promoted. Only one member is affected at a time, so that the
//! others suffice.

use rand::RngExt;

use super::Micros;
use super::faults::Kind;
use super::oracle::Check;
use super::world::{Event, World};
use crate::membership::{Founding, MemberId};

/// Interval for checking on such members.
const TEND_EVERY: Micros = 100_000;

impl World {
    /// Whether this member may lose its data now.
    fn may_lose(&self, at: usize) -> bool {
        self.nodes.len() >= 3 && self.lost.is_none() && self.nodes[at].running.is_some()
    }

    /// Removes a member's directory.
    pub(super) fn wipe(&mut self, at: usize, down: Micros) {
        if self.may_lose(at) {
            self.crash(at, false, down);
            self.nodes[at].empty();
            self.statistics.wiped += 1;
            self.is_lost(at);
        }
    }

    /// Flips a bit in a file.
    pub(super) fn damage(&mut self, at: usize, down: Micros) {
        if !self.may_lose(at) {
            return;
        }
        self.crash(at, false, down);
        self.lost = Some(at);
        let names = self.nodes[at].disk.names();
        let name = &names[self.random.random_range(0..names.len())];
        let content = self.nodes[at].disk.content(name);
        let length = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if length > 0 {
            let (place, bit) = (self.random.random_range(0..length), self.random.random_range(0..8));
            self.trace
                .note(self.now, &[5, place as u64], || format!("bit {bit} of byte {place} of {name} rots"));
            self.nodes[at].disk.tamper(name, |content| content[place] ^= 1 << bit);
        }
    }

    /// Flips a bit in memory. Clients avoid the member until it detects that, since wrong reads are unavoidable before
    /// then.
    pub(super) fn flip(&mut self, at: usize) {
        if !self.may_lose(at) {
            return;
        }
        let key = self.keys[self.random.random_range(0..self.keys.len())].clone();
        let running = self.nodes[at].running.as_mut().expect("one that runs may lose something");
        if running.member.flip(&key) {
            self.trace
                .note(self.now, &[7, at as u64], || format!("a bit of {key:?} flips at member {}", at + 1));
            self.statistics.flipped += 1;
            self.nodes[at].flipped = true;
            self.lost = Some(at);
            self.disconnect(at);
        }
    }

    /// Restarts a member so that it fetches all data again.
    pub(super) fn reseed(&mut self, at: usize) {
        self.trace.note(self.now, &[8, at as u64], || format!("member {} is to be re-seeded", at + 1));
        self.statistics.reseeded += 1;
        self.nodes[at].config.founding = Founding::Reseed;
        self.is_lost(at);
        let pause = self.random.random_range(1_000..300_000);
        self.at(self.now + pause, Event::Start { at });
    }

    fn is_lost(&mut self, at: usize) {
        self.lost = Some(at);
        self.nodes[at].returning = true;
        self.oracle.forget(self.nodes[at].id);
    }

    /// Called after a directory was opened successfully.
    pub(super) fn opened(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.returning {
            // From now on the marker file in its directory records the pending admission.
            node.config.founding = Founding::Join;
        } else if self.lost == Some(at) {
            // The corrupt bytes were not in use.
            self.lost = None;
        }
    }

    /// Promotes learners that have caught up, and checks whether the affected member has recovered.
    pub(super) fn tend(&mut self) -> Check {
        self.at(self.now + TEND_EVERY, Event::Tend);
        if let Some(at) = self.lost {
            self.check_recovered(at);
        }
        let learner = self.members().learners.first().copied();
        let serving: Vec<usize> = (0..self.nodes.len())
            .filter(|at| self.nodes[*at].is_serving() && !self.nodes[*at].flipped)
            .collect();
        // While faults are active, the simulated operator promotes the members that it added.
        let due = !self.faults_active || !self.profile.faults.contains(&Kind::Operator);
        if let Some(learner) = learner.filter(|_| due && !serving.is_empty()) {
            let at = serving[self.random.random_range(0..serving.len())];
            self.promote(at, learner);
        }
        Ok(())
    }

    fn check_recovered(&mut self, at: usize) {
        let node = &self.nodes[at];
        let Some(running) = &node.running else { return };
        let member = MemberId(node.id);
        let votes = running.shared.members.borrow().voters.contains(&member);
        let knows_all = running.member.view().applied.index >= self.oracle.last_committed();
        if node.flipped && running.member.is_sound() {
            // A snapshot from another member has replaced its state.
            let id = node.id;
            self.nodes[at].flipped = false;
            self.lost = None;
            self.oracle.forget(id);
        } else if node.returning && votes && knows_all && self.members().voters.contains(&member) {
            self.nodes[at].returning = false;
            self.lost = None;
        }
    }

    /// Whether no member has lost data and there are no learners.
    pub(super) fn is_whole(&self) -> bool {
        self.lost.is_none() && self.members().learners.is_empty()
    }
}
