//! State shared by all backends of one component: the pod's network and log, and a budget for memory held by handles.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The largest result of one call: the rows of a query, a reply of Redis, all keys of a store, a blob read at once.
pub const MAX_RESULT_BYTES: usize = 32 << 20;

/// The host memory that the handles of all instances of a component may hold.
const BUDGET_BYTES: usize = 256 << 20;

/// The pod that a component runs in. The runtime implements it.
#[async_trait]
pub trait Pod: Send + Sync {
    /// Opens a TCP connection as the pod: `host` may name a Service, and egress rules apply.
    async fn connect(&self, host: &str, port: u16) -> io::Result<Box<dyn Io>>;

    /// Writes a line to the container's log, subject to a rate limit.
    fn report(&self, message: &dyn Display);
}

/// A byte stream in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Decides by URL scheme (`postgres`, `redis`, `rediss`), host and port whether a component may connect. The error
/// explains how to allow it.
pub type HostFilter = Arc<dyn Fn(&str, &str, u16) -> Result<(), String> + Send + Sync>;

/// A part of the component's memory budget, returned when dropped.
#[derive(Debug)]
pub struct Reservation(OwnedSemaphorePermit);

impl Reservation {
    pub(crate) fn merge(&mut self, other: Self) {
        self.0.merge(other.0);
    }
}

/// The component's memory budget is used up.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("open results and transfers hold more than {} MiB; finish or drop some first", BUDGET_BYTES >> 20)]
pub struct OverBudget;

pub(crate) struct Context {
    pub(crate) pod: Arc<dyn Pod>,
    allowed_hosts: Option<HostFilter>,
    budget: Arc<Semaphore>,
}

impl Context {
    pub(crate) fn new(pod: Arc<dyn Pod>, allowed_hosts: Option<HostFilter>) -> Self {
        Self { pod, allowed_hosts, budget: Arc::new(Semaphore::new(BUDGET_BYTES)) }
    }

    /// Logs a failure on one line of bounded length: guests and servers choose parts of the text.
    pub(crate) fn report(&self, subject: impl Display, error: &dyn Display) {
        let line: String = format!("{subject}: {error}").chars().take(1000).collect();
        self.pod.report(&line.replace(char::is_control, " "));
    }

    pub(crate) fn check_host(&self, scheme: &str, host: &str, port: u16) -> Result<(), String> {
        self.allowed_hosts.as_ref().map_or(Ok(()), |allows| allows(scheme, host, port))
    }

    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation, OverBudget> {
        let bytes = u32::try_from(bytes).map_err(|_| OverBudget)?;
        self.budget.clone().try_acquire_many_owned(bytes).map(Reservation).map_err(|_| OverBudget)
    }
}

/// Spawns clean-up that a destructor cannot await. It must terminate by itself, and is skipped if there is no runtime.
pub(crate) fn clean_up(work: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(work);
    }
}

/// The advice for a result beyond [`MAX_RESULT_BYTES`].
pub(crate) fn result_too_large() -> String {
    format!("result is larger than {} MiB; read it in parts", MAX_RESULT_BYTES >> 20)
}
