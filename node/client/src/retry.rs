//! Backoff for operations that are retried until the API is available again.

use std::time::Duration;

use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_millis(50);
/// Bounds how long the node takes to notice that the API has recovered.
const DELAY_MAX: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The state of one series of failures. Replace it with the default after a success.
#[derive(Default)]
pub struct Retry {
    failures: u32,
    logged_at: Option<Instant>,
}

impl Retry {
    /// Whether to log this failure: the first, then one per [`LOG_INTERVAL`].
    pub fn should_log(&mut self) -> bool {
        let due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if due {
            self.logged_at = Some(Instant::now());
        }
        due
    }

    /// Sleeps until the next attempt, with jitter so that nodes do not retry in lockstep.
    pub async fn wait(&mut self) {
        self.failures = self.failures.saturating_add(1);
        let delay = isopod_retry::exponential(DELAY_MIN, DELAY_MAX, self.failures);
        tokio::time::sleep(delay.mul_f64(rand::random_range(0.5..1.0))).await;
    }
}
