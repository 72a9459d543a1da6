//! Tracks `sessionAffinity: ClientIP` sessions: a client keeps its endpoint until it has been idle for the timeout.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use moka::Expiry;
use moka::sync::Cache;

use crate::facts::ServiceName;

/// Maximum sessions per node. Beyond that, long-idle clients may get another endpoint.
const SESSIONS: u64 = 65_536;

type Key = (Arc<ServiceName>, IpAddr);

#[derive(Clone, Copy)]
struct Session {
    /// Distinguishes it from the client's earlier sessions.
    number: u64,
    idle: Duration,
}

/// The sessions of all clients.
pub(crate) struct Sessions(Cache<Key, Session>);

impl Sessions {
    pub(crate) fn new() -> Sessions {
        Sessions(Cache::builder().max_capacity(SESSIONS).expire_after(WhenIdle).build())
    }

    /// The number of the client's session with this Service, which ends when the client has been idle for `idle`. It is
    /// derived from the session's start time, so nodes mostly agree on it.
    pub(crate) fn number(&self, service: &Arc<ServiceName>, client: IpAddr, idle: Duration) -> u64 {
        let begin = || {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Session { number: now.as_secs() / idle.as_secs().max(1), idle }
        };
        self.0.get_with((Arc::clone(service), client), begin).number
    }
}

struct WhenIdle;

impl Expiry<Key, Session> for WhenIdle {
    fn expire_after_create(&self, _: &Key, session: &Session, _: Instant) -> Option<Duration> {
        Some(session.idle)
    }

    fn expire_after_read(
        &self,
        _: &Key,
        session: &Session,
        _: Instant,
        _: Option<Duration>,
        _: Instant,
    ) -> Option<Duration> {
        Some(session.idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_session_lasts_for_as_long_as_its_client_comes_back_in_time() {
        let (sessions, service) = (Sessions::new(), Arc::new(ServiceName::new("shop", "web")));
        let number = || sessions.number(&service, [127, 0, 0, 1].into(), Duration::from_secs(1));
        let first = number();
        for _ in 0..4 {
            tokio::time::sleep(Duration::from_millis(400)).await;
            assert_eq!(number(), first);
        }
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert_ne!(number(), first);
    }
}
