//! Scripted fault sequences that random selection would hardly ever produce. Two invalidate a lease: a leadership
//! transfer whose result the leader never receives, and a vote request to a member that has just restarted and
//! forgotten its lease. The third is figure 8 of the Raft paper: a majority has an entry that is not committed.

use rand::RngExt;

use super::Micros;
use super::faults::{Follow, Relief};
use super::oracle::Check;
use super::world::{Event, World};

/// Clients only read for this long before the leader is cut off from one member. That member then has the whole log, so
/// the others would elect it.
const LULL: Micros = 60_000;

/// Maximum duration of the figure 8 scenario; an isolated leader steps down within two election timeouts.
const FIGURE: Micros = 2_000_000;

/// Progress of the figure 8 scenario (Raft §5.4.2). The first leader is cut off with entries that no other member has,
/// and the second as soon as it is elected. The first leads again and sends its old entries, but is muted before it can
/// send one of its new term. Then the second, whose last entry is newer than those, leads again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trap {
    first: usize,
    second: Option<usize>,
    /// The last term that had a leader.
    term: u64,
}

impl World {
    pub(super) fn ambush(&mut self) {
        let Some(leader) = self.leader().filter(|at| self.nodes[*at].is_serving()) else { return };
        let count = self.nodes.len();
        if count < 3 || self.trap.is_some() {
            return;
        }
        let other = (leader + self.random.random_range(1..count)) % count;
        match self.random.random_range(0..8) {
            0..2 => {
                let links = (0..count).map(|at| (at, leader)).collect();
                self.cut_for(links, 300_000);
                self.transfer_to(leader, other);
            }
            // The most frequent choice, because its steps rarely line up.
            2..6 => {
                self.lull = true;
                self.at(self.now + LULL, Event::Follow(Follow::Part { leader, other }));
            }
            _ => self.isolate(leader, None),
        }
    }

    /// Cuts off the first leader of figure 8, or the second if `first` is set, until another member leads.
    fn isolate(&mut self, leader: usize, first: Option<usize>) {
        let Some(running) = &self.nodes[leader].running else { return };
        let term = running.member.view().term;
        self.cut_for(self.links_of(leader), FIGURE);
        let second = first.map(|_| leader);
        self.trap = Some(Trap { first: first.unwrap_or(leader), second, term });
    }

    /// Advances the figure 8 scenario after a member has stepped, before its messages are sent.
    pub(super) fn spring(&mut self, at: usize) {
        let Some(Trap { first, second, term }) = self.trap else { return };
        let view = self.nodes[at].running.as_ref().map(|running| running.member.view());
        if !view.is_some_and(|view| view.leads && view.term > term) {
            return;
        }
        match second {
            None if at != first => self.isolate(at, Some(first)),
            Some(_) if at == first => {
                // No term exceeds this, so the scenario ends when the links are healed.
                self.trap = Some(Trap { first, second, term: u64::MAX });
                // About when the other member has received the first of the old entries.
                let then = self.now + self.random.random_range(400..1_600);
                self.at(then, Event::Follow(Follow::Mute { at }));
            }
            _ => self.trap = None,
        }
    }

    fn links_of(&self, one: usize) -> Vec<(usize, usize)> {
        (0..self.nodes.len()).flat_map(|at| [(one, at), (at, one)]).collect()
    }

    pub(super) fn follow(&mut self, follow: Follow) -> Check {
        if !self.faults_active {
            return Ok(());
        }
        self.trace.note(self.now, &[6], || format!("then: {follow:?}"));
        match follow {
            Follow::Kill { at } => self.crash_inside(at),
            Follow::Part { leader, other } => {
                self.cut_for(vec![(leader, other), (other, leader)], 2_000_000);
                // Shortly before `other` starts an election.
                let then = self.now + self.random.random_range(150_000..330_000);
                self.at(then, Event::Follow(Follow::Forget { leader, other }));
            }
            Follow::Forget { leader, other } => {
                self.cut_for(self.links_of(leader), 300_000);
                for at in (0..self.nodes.len()).filter(|at| *at != leader && *at != other) {
                    let down = self.random.random_range(500..3_000);
                    self.crash(at, false, down);
                }
                self.lull = false;
            }
            Follow::Mute { at } => {
                let links = (0..self.nodes.len()).map(|other| (at, other)).collect();
                self.cut_for(links, 1_000_000);
            }
        }
        Ok(())
    }

    /// Cuts exactly these links, given as member indexes.
    fn cut_for(&mut self, links: Vec<(usize, usize)>, long: Micros) {
        self.statistics.partitions += 1;
        self.cuts += 1;
        self.trace.note(self.now, &[3, links.len() as u64], || format!("links cut, by place: {links:?}"));
        self.network.cut(links.into_iter().map(|(from, to)| (from as u64 + 1, to as u64 + 1)));
        self.at(self.now + long, Event::Relief(Relief::Heal { cut: self.cuts }));
    }
}
