//! Writes the runtime's own messages to a container's log, rate-limited so that they cannot crowd out the program's output.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use isopod_node_pod::logs::{LogSink, Stream};
use isopod_retry::TokenBucket;

/// Messages that may be written at once.
const BURST: u32 = 5;
/// After a burst, one more message is allowed per interval.
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct RuntimeLog {
    logs: LogSink,
    created: Instant,
    limit: RateLimit,
}

struct RateLimit {
    bucket: TokenBucket,
    suppressed: AtomicU64,
}

impl RuntimeLog {
    pub(crate) fn new(logs: LogSink) -> Self {
        Self { logs, created: Instant::now(), limit: RateLimit::new() }
    }

    /// Writes `isopod: <message>` to standard error, unless the rate limit is exceeded.
    pub(crate) fn write(&self, message: &dyn Display) {
        let Some(suppressed) = self.limit.take(self.created.elapsed()) else { return };
        let mut text = format!("isopod: {message}\n");
        if suppressed > 0 {
            text += &format!("isopod: {suppressed} earlier messages were suppressed\n");
        }
        // Truncated if the log's buffer is full.
        self.logs.writer(Stream::Stderr).write(text.as_bytes());
    }
}

impl RateLimit {
    fn new() -> Self {
        Self { bucket: TokenBucket::new(BURST * INTERVAL), suppressed: AtomicU64::new(0) }
    }

    /// Returns `None` if the rate is exceeded, or else the number of messages suppressed since the last.
    fn take(&self, now: Duration) -> Option<u64> {
        if self.bucket.try_charge(now, INTERVAL) {
            return Some(self.suppressed.swap(0, Relaxed));
        }
        self.suppressed.fetch_add(1, Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_burst_and_then_one_message_per_interval() {
        let limit = RateLimit::new();
        let take = |seconds| limit.take(Duration::from_secs(seconds));
        for _ in 0..BURST {
            assert_eq!(take(0), Some(0));
        }
        assert_eq!((take(2), take(9)), (None, None));
        assert_eq!((take(10), take(11)), (Some(2), None));
        // After a long pause, a full burst is allowed again.
        assert_eq!(take(10_000), Some(1));
        assert_eq!((1..=BURST).filter(|_| take(10_001).is_some()).count(), BURST as usize - 1);
    }
}
