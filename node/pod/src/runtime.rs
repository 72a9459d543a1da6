//! The interface through which the agent drives a started container, whichever runtime runs it.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use tokio::sync::watch;

use crate::console::Attach;
use crate::exec::Exec;
use crate::stats::{StatsSource, Traps};

/// A container that a runtime has started.
pub trait StartedContainer: Debug + Send + Sync {
    /// The `containerID` for the pod's status: `<runtime>://<id>`.
    fn id(&self) -> &str;

    /// Its current state and every later one.
    fn state(&self) -> watch::Receiver<State>;

    /// Stops it, by force after `grace`, and returns once it has exited.
    ///
    /// The future may be dropped, and the call repeated with a shorter grace period.
    fn stop(&self, grace: Duration) -> BoxFuture<'_, ()>;

    /// The source of its resource statistics.
    fn stats(&self) -> Arc<dyn StatsSource>;

    /// Changes its CPU and memory while it runs.
    fn resizer(&self) -> Arc<dyn Resizer>;

    /// Connects clients to the standard streams of its main program.
    fn attach(&self) -> Arc<dyn Attach>;

    /// Runs other programs in it. `None` if the runtime cannot.
    fn exec(&self) -> Option<Exec>;

    /// Failures of its guests. `None` if the runtime does not see them.
    fn traps(&self) -> Option<watch::Receiver<Traps>>;

    /// Whether the runtime calls it for each HTTP request, instead of running a main program.
    fn is_http_handler(&self) -> bool;

    /// Whether it listens on a socket in the node's own network namespace.
    fn listens(&self) -> bool;

    /// Whether it may accept requests between the call of [`Self::stop`] and its exit.
    fn serves_while_stopping(&self) -> bool;

    /// Whether the message of [`State::Exited`] already holds the termination message that the container wrote.
    fn reads_termination_message(&self) -> bool;
}

/// The CPU and memory of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allocation {
    /// `None` is no limit.
    pub memory_limit_bytes: Option<u64>,
    /// `None` is no limit.
    pub cpu_limit_millis: Option<u32>,
    /// Its share under contention.
    pub cpu_request_millis: Option<u32>,
}

/// Changes the resources of a running container.
pub trait Resizer: Send + Sync {
    /// Applies `allocation`. A limit can be added or changed, but not removed.
    fn resize(&self, allocation: Allocation) -> BoxFuture<'_, Result<(), String>>;
}

/// The lifecycle state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Serving, or executing.
    Running {
        /// When it started.
        started_at: Timestamp,
    },
    /// Terminated.
    Exited {
        /// The exit code, as for a process: 128 and above for a signal.
        code: i32,
        /// The reason, as Kubernetes reports it.
        reason: Reason,
        /// Human-readable details; may be empty.
        message: String,
        /// When it started.
        started_at: Timestamp,
        /// When it ended.
        finished_at: Timestamp,
    },
}

/// Why a container ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// By itself, with exit code 0; or an HTTP container that was stopped.
    Completed,
    /// It exited with code 0, or is an HTTP container that was stopped.
    Error,
    /// It failed after it was refused memory beyond its limit.
    OomKilled,
}

impl Reason {
    /// As written in a container's status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "Completed",
            Self::Error => "Error",
            Self::OomKilled => "OOMKilled",
        }
    }
}
