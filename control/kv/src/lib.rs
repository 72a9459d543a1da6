//! The built-in key-value store: application data that the members replicate in a Raft group of its own.
//!
//! | module | purpose |
//! |---|---|
//! | `routes`, `budget`, `service` | request handling: permissions, concurrency limits, reads and writes |
//! | `command`, `data` | the stored formats, and how writes are applied |
//! | `descriptor`, `supervisor` | which group exists, and running it on this member |
//! | `space` | the disk space that is reserved for the API |
//! | `members`, `sweeper` | the leader's tasks: following the control plane's members and namespaces |
//!
//! The wire types are in [`isopod_spec::key_value`].

mod budget;
mod changes;
mod command;
mod data;
mod descriptor;
mod members;
mod metrics;
mod namespace;
mod routes;
mod service;
mod space;
mod supervisor;
mod sweeper;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use isopod_cluster::peers::Peers;
use isopod_raft_store::{Store, Timing};
use prometheus_client::registry::Registry;
use tokio::sync::{Notify, mpsc, watch};

pub use self::routes::{Route, error_response};
pub use self::supervisor::Supervisor;
use self::supervisor::{Group, State};

/// The subdirectory of a member's data directory that holds the key-value data.
pub const DIRECTORY: &str = "kv";

/// Configuration of the key-value store on one member.
pub struct Config {
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// The control plane's store.
    pub control: Store,
    /// The group's own transport: see [`Peers::for_key_value`].
    pub peers: Peers,
    /// Raft's heartbeat interval and election timeout.
    pub timing: Timing,
    /// Set the local data aside and fetch it from the other members.
    pub reseed: bool,
}

/// The key-value API of one member. Cloning is cheap.
#[derive(Clone)]
pub struct KeyValue(Arc<routes::Handler>);

/// Returns the API, and the supervisor that must run for it to work. Touches no file.
pub fn new(config: Config, registry: &mut Registry) -> (KeyValue, Supervisor) {
    let Config { data_dir, control, peers, timing, reseed } = config;
    let (state, observed) = watch::channel(State::Stopped("the key-value group is starting".into()));
    let (founding_requested, (orders, recoveries)) = (Arc::new(Notify::new()), mpsc::channel(1));
    registry.register_collector(Box::new(metrics::GroupMetrics(observed.clone())));
    let space = Arc::new(space::Space::default());
    let service = service::Service {
        space: Arc::clone(&space),
        control: control.clone(),
        state: observed,
        founding_requested: Arc::clone(&founding_requested),
        recoveries: orders,
    };
    let handler = routes::Handler {
        service,
        budget: budget::Budget::new(),
        requests: metrics::Requests::register(registry),
    };
    let group = Group {
        control,
        peers,
        directory: data_dir.join(DIRECTORY),
        timing,
        reseed,
        state,
        founding_requested,
        space,
    };
    (KeyValue(Arc::new(handler)), Supervisor { group, recoveries, members: None })
}

impl KeyValue {
    /// The group's store, for a backup. `None` if key-value has never been used; an error while it has no quorum.
    pub async fn group(&self) -> Result<Option<Store>, isopod_spec::status::Status> {
        self.0.service.current_group().await
    }

    /// Handles a request whose caller is authorized for `route`.
    pub async fn handle<B>(&self, route: &Route, request: Request<B>) -> Response<Bytes>
    where
        B: http_body::Body<Data = Bytes> + Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.0.handle(route, request).await
    }
}
