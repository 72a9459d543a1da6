//! An application that scales to zero before each fault and is woken during it.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;

use super::application::Application;
use super::{POLL_INTERVAL, RECOVERY_TIMEOUT, load};

/// The time from the start of a fault to the request, so that the fault has taken effect.
const DELAY: Duration = Duration::from_millis(500);

pub(super) struct Sleeper {
    pub(super) application: Application,
    /// The cluster IP, or one node port for each node.
    pub(super) addresses: Vec<SocketAddr>,
}

impl Sleeper {
    /// Returns how long the application takes to respond during a fault that lasts at most `outage`. With node ports,
    /// the node at index `faulty` is avoided.
    pub(super) async fn wake(&self, faulty: usize, outage: Duration) -> anyhow::Result<Duration> {
        tokio::time::sleep(DELAY).await;
        let address = self.addresses[(faulty + 1) % self.addresses.len()];
        let (sent, limit) = (Instant::now(), outage.saturating_add(RECOVERY_TIMEOUT));
        while let Err(cause) = load::probe(address, &self.application.target).await {
            ensure!(
                sent.elapsed() < limit,
                "the sleeping application did not wake within {} s: {cause}",
                limit.as_secs()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(sent.elapsed())
    }
}
