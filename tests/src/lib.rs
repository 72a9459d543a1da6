//! The harness of the end-to-end tests: clusters of real processes ([`Cluster`]) and real clients.
//!
//! Every cluster has its own directory, free ports and its own ranges of loopback addresses, so tests run concurrently.
//! Processes are killed by ID when a [`Cluster`] is dropped, even if its test fails. The directory of a failed test is
//! kept, and its path is printed. Tests that only need a namespace use one cluster together ([`Cluster::shared`]).

pub mod ask;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod command;
pub mod control_plane;
pub mod disk;
pub mod dockerd;
pub mod door;
pub mod hosts;
pub mod image_registry;
pub mod lan;
pub mod load;
pub mod memory;
mod namespace;
pub mod node;
pub mod observer;
pub mod wait;

pub use cluster::{Cluster, Options, Ranges};
pub use command::{Outcome, run, run_interactive};
pub use wait::eventually;
