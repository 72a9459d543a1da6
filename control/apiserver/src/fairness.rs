//! API priority and fairness: concurrency limits and fair queuing.
//!
//! Each caller belongs to a priority level with its own seats for reads and for writes. Without a free seat, a request
//! waits in its caller's queue, and queues are served round-robin. Requests that overflow the queues or wait too long
//! get 429. Long-running requests (watches, followed logs) hold a seat only while they start. They count against
//! per-caller and total quotas, as do buffered request and response bytes.
//!
//! A request that finds a seat costs two short locks and one hash, and allocates nothing.

mod metrics;
mod pool;
mod quota;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use isopod_auth::Identity;
use isopod_auth::identity::{ANONYMOUS, MASTERS, MEMBERS, NODES, SERVICE_ACCOUNTS};
use isopod_spec::status::Status;

pub(crate) use self::metrics::FlowControl;
use self::pool::{Pool, Rejected, Seat};
use self::quota::{Bounds, Quotas};
pub(crate) use self::quota::{LongRunning, Quota, Reservation};

/// How long a request waits in the queue before it is rejected.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before rejecting a request because the queues are full. Without it, a client that ignores `Retry-After` would
/// retry in a tight loop and take CPU from accepted requests.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);
/// Queue capacity per seat.
const WAITING_PER_SEAT: usize = 4;
/// The `Retry-After` value for rejected requests, as upstream.
const RETRY_AFTER_SECONDS: u32 = 1;

/// Limits on concurrent requests, across all priority levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum concurrent read requests.
    pub reads: usize,
    /// Maximum concurrent write requests.
    pub writes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { reads: 1024, writes: 1024 }
    }
}

/// Selects the pool of seats that a request uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestClass {
    Read,
    Write,
}

/// A priority level: a category of callers with seats that no other level can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Level {
    /// Cluster components: nodes, members, and the service accounts of `kube-system`.
    System,
    /// People and programs in `system:masters`.
    Administrators,
    /// All other service accounts.
    Workloads,
    /// All other authenticated users.
    Users,
    /// Anonymous callers.
    CatchAll,
}

impl Level {
    const ALL: [Level; 5] =
        [Level::System, Level::Administrators, Level::Workloads, Level::Users, Level::CatchAll];

    /// The level of a caller.
    pub(crate) fn of(caller: &Identity) -> Level {
        match caller.as_service_account() {
            _ if caller.user == ANONYMOUS => Level::CatchAll,
            Some(("kube-system", _)) if caller.is_in(SERVICE_ACCOUNTS) => Level::System,
            _ if caller.is_in(NODES) || caller.is_in(MEMBERS) => Level::System,
            _ if caller.is_in(MASTERS) => Level::Administrators,
            Some(_) if caller.is_in(SERVICE_ACCOUNTS) => Level::Workloads,
            _ => Level::Users,
        }
    }

    /// Its name in metrics.
    fn name(self) -> &'static str {
        match self {
            Level::System => "system",
            Level::Administrators => "administrators",
            Level::Workloads => "workloads",
            Level::Users => "users",
            Level::CatchAll => "catch-all",
        }
    }

    /// The level's percentage of all seats.
    fn percent(self) -> usize {
        match self {
            Level::System => 30,
            Level::Administrators | Level::Workloads => 25,
            Level::Users => 15,
            Level::CatchAll => 5,
        }
    }

    /// Whether the level may use the reserve for cluster administrators and components.
    fn has_reserve(self) -> bool {
        matches!(self, Level::System | Level::Administrators)
    }
}

/// The seat pools and quotas of one member.
pub(crate) struct Fairness {
    /// Indexed by level, then reads and writes.
    pools: [[Arc<Pool>; 2]; Level::ALL.len()],
    quotas: Quotas,
    queue_timeout: Duration,
}

impl Fairness {
    pub(crate) fn new(limits: Limits) -> Fairness {
        let pool = |level: Level, seats: usize| {
            let seats = (seats * level.percent() / 100).max(1);
            Arc::new(Pool::new(seats, seats * WAITING_PER_SEAT))
        };
        Fairness {
            pools: Level::ALL.map(|level| [pool(level, limits.reads), pool(level, limits.writes)]),
            quotas: Quotas::new(Bounds::default()),
            queue_timeout: QUEUE_TIMEOUT,
        }
    }

    /// The caller's quota.
    pub(crate) fn quota(&self, caller: &Identity) -> Arc<Quota> {
        self.quotas.of(&caller.user, Level::of(caller))
    }

    /// Runs `work` once the caller has a seat, subject to the request's timeout.
    pub(crate) async fn run<T>(
        &self,
        quota: &Quota,
        share: RequestClass,
        allowed: Duration,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let _seat = self.seat(quota, share).await?;
        match tokio::time::timeout(allowed, work).await {
            Ok(outcome) => outcome,
            Err(_) => {
                // A write may still be applied, so it must not be retried blindly.
                let retry_after = u32::from(share != RequestClass::Write);
                Err(Status::timeout("request did not complete within the allotted timeout", retry_after))
            }
        }
    }

    /// Waits for a seat, or returns the rejection.
    async fn seat(&self, quota: &Quota, share: RequestClass) -> Result<Seat, Status> {
        let pool = self.pool(quota.level(), share);
        if !quota.has_room() {
            pool.reject(Rejected::Memory);
            return Err(too_many_requests("responses to your earlier requests are still unread"));
        }
        let seat = pool.seat(quota.key(), self.queue_timeout).await;
        if matches!(seat, Err(Rejected::Full)) {
            tokio::time::sleep(REFUSAL_DELAY).await;
        }
        seat.map_err(|why| too_many_requests(why.words()))
    }

    fn pool(&self, level: Level, share: RequestClass) -> &Arc<Pool> {
        let of_level = &self.pools[level as usize];
        match share {
            RequestClass::Read => &of_level[0],
            RequestClass::Write => &of_level[1],
        }
    }
}

/// The 429 response for a request that cannot be served now.
pub(crate) fn too_many_requests(why: &str) -> Status {
    let message = format!("too many requests, please try again later: {why}");
    Status::too_many_requests(message, RETRY_AFTER_SECONDS)
}
