//! Owns a started container of either runtime, and exposes it as a [`StartedContainer`].

use std::ops::Deref;

use isopod_node_pod::runtime::{StartedContainer, State};
use tokio::sync::watch;

/// A started container.
#[derive(Debug)]
pub enum Workload {
    /// WebAssembly, in this process.
    Wasm(isopod_wasm::Container),
    /// In the Docker daemon.
    Docker(isopod_docker::Container),
}

impl Workload {
    /// See [`StartedContainer::id`].
    pub fn id(&self) -> &str {
        (**self).id()
    }

    /// See [`StartedContainer::state`].
    pub fn state(&self) -> watch::Receiver<State> {
        (**self).state()
    }
}

impl Deref for Workload {
    type Target = dyn StartedContainer;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Wasm(container) => container,
            Self::Docker(container) => container,
        }
    }
}
