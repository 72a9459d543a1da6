//! Tracks how much of a container's log was copied, so that reading resumes without lost or duplicate lines.

use std::cmp::Ordering;

use jiff::Timestamp;

/// A position in the daemon's log. A timestamp alone is ambiguous, since all parts of a long line share one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogCursor {
    /// The latest timestamp that was copied.
    pub(crate) time: Option<Timestamp>,
    /// The number of copied records with that timestamp.
    records: usize,
}

impl LogCursor {
    /// The position after all records up to `time`, or the start of the log.
    pub(crate) fn up_to(time: Option<Timestamp>) -> Self {
        Self { time, records: usize::MAX }
    }

    /// Notes that a record was copied.
    pub(crate) fn add(&mut self, timestamp: Timestamp) {
        match Some(timestamp).cmp(&self.time) {
            Ordering::Greater => *self = Self { time: Some(timestamp), records: 1 },
            Ordering::Equal => self.records = self.records.saturating_add(1),
            Ordering::Less => {}
        }
    }

    /// Whether the next record of a re-read log precedes this position. This counts the records down, so call it on a
    /// copy.
    pub(crate) fn skips(&mut self, timestamp: Timestamp) -> bool {
        if Some(timestamp) == self.time && self.records > 0 {
            self.records -= 1;
            return true;
        }
        Some(timestamp) < self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_is_read_again_goes_on_inside_a_long_line() {
        let log = [1, 2, 2, 2, 3].map(|second| Timestamp::from_second(second).unwrap());
        for cut in 0..=log.len() {
            let mut logged = LogCursor::up_to(None);
            log[..cut].iter().for_each(|timestamp| logged.add(*timestamp));
            let rest: Vec<_> = log.into_iter().filter(|timestamp| !logged.skips(*timestamp)).collect();
            assert_eq!(rest, &log[cut..]);
        }
        let mut found = LogCursor::up_to(Some(log[1]));
        assert_eq!(log.map(|timestamp| found.skips(timestamp)), [true, true, true, true, false]);
    }
}
