//! Raft's heartbeat interval and election timeout.
//!
//! Members may differ in both without harm to consistency: the read lease is derived from the shortest election timeout
//! that any member can have, which is the default.

use std::ops::Range;
use std::time::Duration;

/// Raft's clock period. By default a heartbeat is sent every two ticks, and for ten ticks after one, no member votes
/// for another leader.
pub(crate) const TICK: Duration = Duration::from_millis(20);
pub(crate) const ELECTION_TICKS: usize = 10;
pub(crate) const HEARTBEAT_TICKS: usize = 2;

/// A validated heartbeat interval and election timeout; 40 ms and 200 ms by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    pub(crate) heartbeat_ticks: usize,
    pub(crate) election_ticks: usize,
}

/// Why a [`Timing`] is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimingError {
    /// The heartbeat interval is out of range.
    #[error("the heartbeat interval must be from 20ms to 1s")]
    Heartbeat,
    /// The election timeout is out of range.
    #[error("the election timeout must be from 200ms to 10s")]
    Election,
    /// A few late heartbeats would start an election.
    #[error("the election timeout must be at least five times the heartbeat interval")]
    Ratio,
}

impl Default for Timing {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Timing {
    pub(crate) const DEFAULT: Self =
        Self { heartbeat_ticks: HEARTBEAT_TICKS, election_ticks: ELECTION_TICKS };

    /// Both are rounded down to a multiple of 20 ms.
    pub fn new(heartbeat: Duration, election: Duration) -> Result<Self, TimingError> {
        if !(TICK..=Duration::from_secs(1)).contains(&heartbeat) {
            return Err(TimingError::Heartbeat);
        }
        if !(Self::DEFAULT.election_timeout()..=Duration::from_secs(10)).contains(&election) {
            return Err(TimingError::Election);
        }
        if election < 5 * heartbeat {
            return Err(TimingError::Ratio);
        }
        let ticks = |time: Duration| (time.as_millis() / TICK.as_millis()) as usize;
        Ok(Self { heartbeat_ticks: ticks(heartbeat), election_ticks: ticks(election) })
    }

    pub(crate) fn election_timeout(self) -> Duration {
        TICK * self.election_ticks as u32
    }

    /// The range of ticks without a leader after which an election starts. It begins after all other members may vote,
    /// even those whose timer started between two ticks, because a refused vote costs another timeout. The range is
    /// just wide enough to avoid simultaneous candidates: on average, half of it is added to the writers' wait.
    pub(crate) const fn campaign_ticks(self) -> Range<usize> {
        self.election_ticks + 2..self.election_ticks * 3 / 2 + 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timing_is_validated() {
        for (heartbeat, election, expected) in [
            (40, 200, Ok(Timing::DEFAULT)),
            (50, 250, Ok(Timing { heartbeat_ticks: 2, election_ticks: 12 })),
            (19, 200, Err(TimingError::Heartbeat)),
            (20, 199, Err(TimingError::Election)),
            (20, 10_001, Err(TimingError::Election)),
            (100, 499, Err(TimingError::Ratio)),
        ] {
            assert_eq!(
                Timing::new(Duration::from_millis(heartbeat), Duration::from_millis(election)),
                expected
            );
        }
    }
}
