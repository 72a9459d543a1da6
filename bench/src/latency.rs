//! Percentiles of measured durations.

use std::time::Duration;

/// Sorted durations.
pub(crate) struct Latencies(Vec<Duration>);

impl Latencies {
    pub(crate) fn new(mut durations: Vec<Duration>) -> Latencies {
        durations.sort_unstable();
        Latencies(durations)
    }

    /// The maximum, in milliseconds.
    pub(crate) fn max_ms(&self) -> f64 {
        self.percentile_ms(100)
    }

    /// The median, in milliseconds.
    pub(crate) fn p50_ms(&self) -> f64 {
        self.percentile_ms(50)
    }

    /// The 99th percentile, in milliseconds.
    pub(crate) fn p99_ms(&self) -> f64 {
        self.percentile_ms(99)
    }

    fn percentile_ms(&self, percent: usize) -> f64 {
        self.percentile(percent).map_or(f64::NAN, |duration| duration.as_secs_f64() * 1000.0)
    }

    fn percentile(&self, percent: usize) -> Option<Duration> {
        self.0.get(self.0.len().saturating_sub(1) * percent / 100).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_values_that_were_measured() {
        let latencies = Latencies::new((1..=101).rev().map(Duration::from_millis).collect());
        assert_eq!((latencies.max_ms(), latencies.p50_ms(), latencies.p99_ms()), (101.0, 51.0, 100.0));
        assert_eq!(Latencies::new(vec![Duration::from_millis(7)]).p99_ms(), 7.0);
        assert!(Latencies::new(vec![]).p50_ms().is_nan());
    }
}
