//! Applies a probe's success and failure thresholds to consecutive results.

/// One result, or the verdict of several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Good,
    Bad,
}

/// The current run of identical results.
#[derive(Debug)]
pub(super) struct Streak {
    success_threshold: u32,
    failure_threshold: u32,
    last: Option<Verdict>,
    length: u32,
}

impl Streak {
    pub(super) fn new(success_threshold: u32, failure_threshold: u32) -> Self {
        Self { success_threshold, failure_threshold, last: None, length: 0 }
    }

    /// Records a result. Returns `Some` only when the run's length equals the threshold.
    pub(super) fn record(&mut self, result: Verdict) -> Option<Verdict> {
        if self.last == Some(result) {
            self.length = self.length.saturating_add(1);
        } else {
            (self.last, self.length) = (Some(result), 1);
        }
        let threshold = match result {
            Verdict::Good => self.success_threshold,
            Verdict::Bad => self.failure_threshold,
        };
        (self.length == threshold).then_some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_needs_enough_results_in_a_row() {
        let mut streak = Streak::new(2, 3);
        let verdicts: String = "gbggbbgbbbbg"
            .chars()
            .map(|c| match streak.record(if c == 'g' { Verdict::Good } else { Verdict::Bad }) {
                Some(Verdict::Good) => 'G',
                Some(Verdict::Bad) => 'B',
                None => '.',
            })
            .collect();
        assert_eq!(verdicts, "...G.....B..");
    }
}
