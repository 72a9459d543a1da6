//! Writes the runtime's own messages to a container's log, rate-limited so that they cannot crowd out the program's output.

use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use isopod_node_pod::logs::{LogSink, Stream};

/// Messages that may be written at once.
const BURST: u32 = 5;
/// After a burst, one more message is allowed per interval.
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct RuntimeLog {
    logs: LogSink,
    limit: Mutex<RateLimit>,
}

struct RateLimit {
    left: u32,
    since: Instant,
    suppressed: u64,
}

impl RuntimeLog {
    pub(crate) fn new(logs: LogSink) -> Self {
        Self { logs, limit: Mutex::new(RateLimit { left: BURST, since: Instant::now(), suppressed: 0 }) }
    }

    /// Writes `isopod: <message>` to standard error, unless the rate limit is exceeded.
    pub(crate) fn write(&self, message: &dyn Display) {
        let mut limit = self.limit.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(suppressed) = limit.take(Instant::now()) else { return };
        drop(limit);
        let mut text = format!("isopod: {message}\n");
        if suppressed > 0 {
            text += &format!("isopod: {suppressed} earlier messages were suppressed\n");
        }
        // Truncated if the log's buffer is full.
        self.logs.writer(Stream::Stderr).write(text.as_bytes());
    }
}

impl RateLimit {
    /// Returns `None` if the rate is exceeded, or else the number of messages suppressed since the last.
    fn take(&mut self, now: Instant) -> Option<u64> {
        let earned = now.duration_since(self.since).as_secs() / INTERVAL.as_secs();
        if earned > 0 {
            self.left = BURST.min(self.left.saturating_add(u32::try_from(earned).unwrap_or(BURST)));
            self.since = now;
        }
        let Some(left) = self.left.checked_sub(1) else {
            self.suppressed += 1;
            return None;
        };
        self.left = left;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_and_then_one_message_per_interval() {
        let begin = Instant::now();
        let mut limit = RateLimit { left: BURST, since: begin, suppressed: 0 };
        let mut take = |seconds| limit.take(begin + Duration::from_secs(seconds));
        for _ in 0..BURST {
            assert_eq!(take(1), Some(0));
        }
        assert_eq!((take(2), take(9)), (None, None));
        assert_eq!((take(10), take(11)), (Some(2), None));
        // After a long pause, a full burst is allowed again.
        assert_eq!(take(10_000), Some(1));
        assert_eq!((1..=BURST).filter(|_| take(10_001).is_some()).count(), BURST as usize - 1);
    }
}
