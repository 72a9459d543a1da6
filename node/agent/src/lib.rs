//! The node agent: runs the pods that are bound to a node, and reports their status and the node's.
//!
//! [`agent`] is the reconciliation loop, [`plan`] its decision, and [`start`] brings up containers. Once started, a
//! container of either runtime is driven through [`isopod_node_pod::runtime::StartedContainer`].
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests have their own clients and servers"))]

pub mod addresses;
pub mod agent;
pub mod handle;
pub mod health;
mod hooks;
pub mod metrics;
pub mod plan;
pub mod pressure;
pub mod probe;
pub mod registration;
mod run_marker;
pub mod sample;
pub mod services;
pub mod start;
pub mod status;
mod supervise;
mod termination_message;
pub mod usage;
pub mod workload;
