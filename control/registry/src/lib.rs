//! The artifact registry: the OCI distribution API (v1.1) under `/v2/`.
//!
//! Blobs are stored on disk by digest and replicated between members. Manifests and tags are keys in the replicated
//! store, so a tag changes in one committed write. Image references with the host `registry.local` refer to this
//! registry.

mod blobs;
mod catalog;
mod error;
mod reference;
mod repair;
mod replication;
mod route;
mod runtimes;
mod serve;
mod sweep;

use std::path::Path;
use std::sync::Arc;

pub use blobs::OpenError;
use bytes::Bytes;
use http::Response;
use http_body_util::combinators::UnsyncBoxBody;
use isopod_raft_store::Store;
pub use reference::{Digest, RepositoryName};
pub use replication::{NoPeers, PeerRegistries, PeerResponse, TlsPeers};
pub use runtimes::Runtimes;
pub use runtimes::imports;
pub use runtimes::is_component;
pub use runtimes::unmet_imports;

/// Answers of the registry: small JSON, or a blob streamed from disk.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Any error of a body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Largest manifest, in bytes (the distribution specification asks for at least 4 MiB).
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;

/// Bounds of a registry.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Largest blob, in bytes.
    pub blob_bytes_max: u64,
    /// Uploads that may be open at once.
    pub uploads_max: usize,
}

impl Default for Limits {
    /// 1 GiB a blob; 64 uploads at once.
    fn default() -> Limits {
        Limits { blob_bytes_max: 1 << 30, uploads_max: 64 }
    }
}

/// The registry of this member. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    blobs: Arc<blobs::Blobs>,
    catalog: catalog::Catalog,
    others: Arc<dyn PeerRegistries>,
}

impl Registry {
    /// Opens the registry whose blobs lie below `<data>/registry`.
    ///
    /// Uploads that were open when the process ended are removed: their clients must start again anyway.
    pub fn open(
        data_dir: &Path,
        store: Store,
        others: Arc<dyn PeerRegistries>,
        limits: Limits,
    ) -> Result<Registry, OpenError> {
        let blobs = Arc::new(blobs::Blobs::open(&data_dir.join("registry"), limits)?);
        Ok(Registry { blobs, catalog: catalog::Catalog::new(store), others })
    }

    /// Answers one request below `/v2`. The caller has been authorized for its method and path.
    pub async fn handle<B>(&self, request: http::Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Unpin,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        serve::answer(self, request).await
    }
}

/// The answer to a caller who may not do what they asked.
pub fn denied(reason: &str) -> Response<Body> {
    error::Error::denied(reason).into_response()
}

// Former names.
#[doc(hidden)]
pub use self::{NoPeers as Nobody, PeerRegistries as Others, PeerResponse as Asked, TlsPeers as OverTls};

#[cfg(test)]
mod tests;
