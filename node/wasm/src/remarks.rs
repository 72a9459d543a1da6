//! What the runtime itself says in a container's log, where developers look first.
//!
//! However much there is to say, it says a few things at once and then one now and then, so that the log keeps what the
//! program says.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use isopod_node_pod::logs::{LogSink, Stream};

/// Remarks in a row.
const BURST: u32 = 5;
/// After these, one more each time this has passed.
const PACE: Duration = Duration::from_secs(10);

/// Writes remarks.
pub(super) struct Remarks {
    logs: LogSink,
    allowance: Mutex<Allowance>,
}

/// What may still be said.
struct Allowance {
    left: u32,
    since: Instant,
    unsaid: u64,
}

impl Remarks {
    pub(super) fn new(logs: LogSink) -> Self {
        Self { logs, allowance: Mutex::new(Allowance { left: BURST, since: Instant::now(), unsaid: 0 }) }
    }

    /// Says something, if it is not too much.
    pub(super) fn say(&self, what: &dyn Display) {
        let mut allowance = self.allowance.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(unsaid) = allowance.take(Instant::now()) else { return };
        drop(allowance);
        let mut text = format!("isopod: {what}\n");
        if unsaid > 0 {
            text += &format!("isopod: {unsaid} remarks before this one were left out\n");
        }
        // As much of it as there is room for: who floods the log is told less.
        self.logs.writer(Stream::Stderr).write(text.as_bytes());
    }
}

impl Allowance {
    /// Whether one more may be said, and if so, how many were left out since the last.
    fn take(&mut self, now: Instant) -> Option<u64> {
        let earned = now.duration_since(self.since).as_secs() / PACE.as_secs();
        if earned > 0 {
            self.left = BURST.min(self.left.saturating_add(u32::try_from(earned).unwrap_or(BURST)));
            self.since = now;
        }
        let Some(left) = self.left.checked_sub(1) else {
            self.unsaid += 1;
            return None;
        };
        self.left = left;
        Some(std::mem::take(&mut self.unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_remarks_are_made_at_once_and_then_one_now_and_then() {
        let begin = Instant::now();
        let mut allowance = Allowance { left: BURST, since: begin, unsaid: 0 };
        let mut take = |seconds| allowance.take(begin + Duration::from_secs(seconds));
        for _ in 0..BURST {
            assert_eq!(take(1), Some(0));
        }
        assert_eq!((take(2), take(9)), (None, None));
        assert_eq!((take(10), take(11)), (Some(2), None));
        // Quiet for long, it says as much again as in the beginning.
        assert_eq!(take(10_000), Some(1));
        assert_eq!((1..=BURST).filter(|_| take(10_001).is_some()).count(), BURST as usize - 1);
    }
}
