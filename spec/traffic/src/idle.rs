//! The messages with which the leader learns that a Service is in demand or idle.
//!
//! The leader polls and nodes respond with their current state, so a new leader needs nothing from the old one.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// `GET` returns a [`Demand`]. With `?after=VERSION` it waits for a change, at most [`DEMAND_WAIT`].
pub const DEMAND_PATH: &str = "/traffic/demand";

/// How long a request for [`DEMAND_PATH`] stays open without a change.
pub const DEMAND_WAIT: Duration = Duration::from_secs(20);

/// `POST` takes a list of [`IdleCheck`] and returns, for each, the milliseconds since its last traffic.
pub const IDLE_PATH: &str = "/traffic/idle";

/// A Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRef {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// The Services for which a node holds requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Demand {
    /// To be sent as `after` with the next request.
    pub version: u64,
    /// Services with requests that are waiting for a pod.
    pub waiting: Vec<ServiceRef>,
    /// Services whose requests have timed out since the last response.
    pub timed_out: Vec<ServiceRef>,
}

/// An idle check for the Services of one Deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IdleCheck {
    /// The Deployment's namespace.
    pub namespace: String,
    /// The Services that select its pods.
    pub services: Vec<String>,
    /// The addresses of its pods.
    pub pods: Vec<IpAddr>,
    /// How long it must have had no traffic.
    pub idle_millis: u64,
    /// What to do with the pods.
    pub action: Action,
}

/// What a node does with the pods of an [`IdleCheck`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Nothing.
    Query,
    /// If the Services are idle, sends the pods no traffic for some seconds: they are about to be deleted.
    Retire,
    /// Undoes [`Action::Retire`].
    Release,
}
