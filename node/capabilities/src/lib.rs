//! Host capabilities beyond WASI: key-value stores, configuration, SQLite, PostgreSQL, Redis and blob stores.
//!
//! [`Bindings`] lists what one component may access, and [`Capabilities`] holds its connections. Nothing is opened
//! before its first use. Every error is returned to the guest and, unless it is an application error (a failed SQL
//! statement), written to the pod's log. The runtime adapts these types to the packages and versions that guests
//! import.

pub mod blobs;
pub mod config;
mod context;
pub mod key_value;
mod network;
mod pool;
pub mod postgres;
pub mod redis;
mod settings;
pub mod sqlite;
#[cfg(test)]
mod testing;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::context::Context;
pub use self::context::{HostFilter, Io, MAX_RESULT_BYTES, OverBudget, Pod, Reservation};
pub use self::settings::SecretData;
pub use self::volume::VolumePath;

/// The resources that one component may access, by the names it uses. A Spin application derives one for each
/// component.
#[derive(Clone, Default)]
pub struct Bindings {
    /// The values of `wasi:config` and of Spin's variables.
    pub config: BTreeMap<String, String>,
    /// The pod's namespace, which holds its built-in stores.
    pub namespace: String,
    /// Opens built-in stores. Without it they are unavailable.
    pub built_in_stores: Option<Arc<dyn key_value::BuiltInStores>>,
    /// Key-value stores.
    pub key_value: BTreeMap<String, key_value::Binding>,
    /// SQLite databases: each file, or the reason why this container cannot use it.
    pub sqlite: BTreeMap<String, Result<VolumePath, String>>,
    /// Blob stores.
    pub blobs: BTreeMap<String, blobs::Binding>,
    /// Limits the PostgreSQL and Redis servers that the component names itself, in addition to the pod's egress rules.
    pub allowed_hosts: Option<HostFilter>,
}

/// Omits the values, which include credentials.
impl std::fmt::Debug for Bindings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bindings").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

/// The backends of one component, shared by all its instances. Dropping it closes its idle connections.
pub struct Capabilities {
    /// Configuration and variables.
    pub config: config::Config,
    /// Key-value stores.
    pub key_value: key_value::Stores,
    /// SQLite databases.
    pub sqlite: sqlite::Databases,
    /// PostgreSQL servers.
    pub postgres: postgres::Servers,
    /// Redis servers that the component names itself.
    pub redis: redis::Servers,
    /// Blob stores.
    pub blobs: blobs::Stores,
    context: Arc<Context>,
}

impl Capabilities {
    /// Creates the backends, without I/O.
    pub fn new(bindings: Bindings, pod: Arc<dyn Pod>) -> Self {
        let Bindings { config, namespace, built_in_stores, key_value, sqlite, blobs, allowed_hosts } =
            bindings;
        let context = Arc::new(Context::new(pod, allowed_hosts));
        Self {
            config: config::Config::new(config, context.clone()),
            key_value: key_value::Stores::new(key_value, namespace, built_in_stores, context.clone()),
            sqlite: sqlite::Databases::new(sqlite, context.clone()),
            postgres: postgres::Servers::new(context.clone()),
            redis: redis::Servers::new(context.clone()),
            blobs: blobs::Stores::new(blobs, context.clone()),
            context,
        }
    }

    /// Accounts for memory that a handle of the guest keeps alive, such as a result that it has not read yet.
    pub fn reserve(&self, bytes: usize) -> Result<Reservation, OverBudget> {
        self.context.reserve(bytes).inspect_err(|error| self.context.report("host memory", error))
    }
}
