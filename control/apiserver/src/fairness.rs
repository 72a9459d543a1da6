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

/// How long a request waits for its turn before it is turned away.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request that found the queues full waits for its refusal. A client that ignores `Retry-After` would else ask
/// as fast as it is refused, and refusing it would take the processor from the work that is accepted.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);
/// Requests that wait, for each seat there is.
const WAITING_PER_SEAT: usize = 4;
/// After so many seconds a client that was turned away should come again: upstream's.
const RETRY_AFTER_SECONDS: u32 = 1;

/// How many requests are worked on at once, over all levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Requests that read.
    pub reads: usize,
    /// Requests that write.
    pub writes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { reads: 1024, writes: 1024 }
    }
}

/// What a request does to the load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// It reads.
    Read,
    /// It writes.
    Write,
}

/// Callers of one kind, who share seats that no other kind can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Level {
    /// What the cluster lives by: nodes, members, and the service accounts of `kube-system`.
    System,
    /// People and programs in `system:masters`.
    Administrators,
    /// All other service accounts.
    Workloads,
    /// All others who are known.
    Users,
    /// Whoever showed no identity.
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

    /// Hundredths of all seats.
    fn percent(self) -> usize {
        match self {
            Level::System => 30,
            Level::Administrators | Level::Workloads => 25,
            Level::Users => 15,
            Level::CatchAll => 5,
        }
    }

    /// Whether it may use what is kept back for those who run the cluster.
    fn has_reserve(self) -> bool {
        matches!(self, Level::System | Level::Administrators)
    }
}

/// Room for requests.
pub(crate) struct Fairness {
    /// By level; reads, then writes.
    pools: [[Arc<Pool>; 2]; Level::ALL.len()],
    quotas: Quotas,
    queue_timeout: Duration,
}

impl Fairness {
    /// Room for so many requests.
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

    /// What is held for a caller.
    pub(crate) fn quota(&self, caller: &Identity) -> Arc<Quota> {
        self.quotas.of(&caller.user, Level::of(caller))
    }

    /// Runs `work` when the caller's turn comes, for as long as it may take.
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
                // A write may land all the same, and must not be repeated blindly.
                let retry_after = u32::from(share != RequestClass::Write);
                Err(Status::timeout("request did not complete within the allotted timeout", retry_after))
            }
        }
    }

    /// The caller's turn, or its refusal.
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

/// The answer to a request that nobody can work on now.
pub(crate) fn too_many_requests(why: &str) -> Status {
    let message = format!("too many requests, please try again later: {why}");
    Status::too_many_requests(message, RETRY_AFTER_SECONDS)
}
