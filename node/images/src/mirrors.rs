//! Tries a registry's mirrors in order, and then the registry itself.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use isopod_retry::chain;

use crate::Images;
use crate::credentials::{Credentials, Login};
use crate::distribution::RegistryError;
use crate::reference::Reference;
use crate::remote::{RemoteRegistry, Source};

/// The sources of one image, for one pull.
pub(crate) struct Mirrored {
    /// The registry itself is the last.
    sources: Vec<RemoteRegistry>,
    /// The first that has not failed.
    current: AtomicUsize,
}

/// The registry is unavailable, and so were its mirrors.
#[derive(Debug, thiserror::Error)]
#[error("{mirrors}the registry itself")]
struct AllFailed {
    mirrors: String,
    source: Box<dyn std::error::Error + Send + Sync>,
}

impl Images {
    /// The pod's logins for an image, then the node's.
    pub(crate) async fn logins_for(&self, image: &Reference, credentials: &Credentials) -> Vec<Login> {
        let own = self.inner.registries.of(&image.registry).login(&image.registry).await;
        credentials.matching(image).into_iter().chain(own).collect()
    }
}

impl Mirrored {
    /// Pods' logins go only to the registry itself.
    pub(crate) async fn new(
        images: &Images,
        image: &Reference,
        credentials: &Credentials,
    ) -> Result<Self, RegistryError> {
        let (inner, mut sources) = (&images.inner, Vec::new());
        let open = |source: Source<'_>| {
            RemoteRegistry::new(source, &inner.registries, inner.rate_limits.clone(), inner.timeouts)
        };
        for mirror in inner.registries.of(&image.registry).mirrors {
            let (host, repository) = match mirror.split_once('/') {
                Some((host, prefix)) => (host, format!("{prefix}/{}", image.repository)),
                None => (mirror.as_str(), image.repository.clone()),
            };
            let logins = Vec::from_iter(inner.registries.of(host).login(host).await);
            sources.push(open(Source { host, repository, logins, mirror_of: Some(&image.registry) })?);
        }
        let (repository, logins) = (image.repository.clone(), images.logins_for(image, credentials).await);
        sources.push(open(Source { host: image.api_host(), repository, logins, mirror_of: None })?);
        Ok(Self { sources, current: AtomicUsize::new(0) })
    }

    pub(crate) async fn manifest(&self, image: &Reference) -> Result<Bytes, RegistryError> {
        let name = image.manifest_name();
        self.first(|source| Box::pin(source.manifest(name))).await
    }

    pub(crate) async fn blob(
        &self,
        digest: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, RegistryError> {
        self.first(|source| Box::pin(source.blob(digest))).await
    }

    /// The login used for the current source.
    pub(crate) fn login(&self) -> Option<&Login> {
        self.sources[self.current.load(Ordering::Relaxed)].login()
    }

    async fn first<'a, T>(
        &'a self,
        operation: impl Fn(&'a RemoteRegistry) -> BoxFuture<'a, Result<T, RegistryError>>,
    ) -> Result<T, RegistryError> {
        let mut mirrors = String::new();
        loop {
            let index = self.current.load(Ordering::Relaxed);
            let is_last = index + 1 == self.sources.len();
            let reason = match operation(&self.sources[index]).await {
                Ok(found) => return Ok(found),
                Err(RegistryError::Unavailable(source)) if is_last && !mirrors.is_empty() => {
                    return Err(RegistryError::Unavailable(Box::new(AllFailed { mirrors, source })));
                }
                Err(error) if is_last => return Err(error),
                Err(RegistryError::NotFound) => "not found".to_owned(),
                Err(RegistryError::Denied) => "access denied".to_owned(),
                Err(RegistryError::Unavailable(source) | RegistryError::Other(source)) => {
                    chain(source.as_ref())
                }
            };
            let mirror = self.sources[index].host();
            tracing::warn!(mirror, reason, "failed to pull from a mirror; trying the next source");
            mirrors.push_str(&format!("mirror {mirror}: {reason}; "));
            self.current.fetch_max(index + 1, Ordering::Relaxed);
        }
    }
}
