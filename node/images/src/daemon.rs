//! Loads images into the Docker daemon from registries that it cannot reach itself: the cluster's, and those for which the
//! node has mirrors, a CA or plain HTTP.

use std::fs::File;
use std::io::{self, Seek};
use std::sync::Arc;

use thiserror::Error;

use crate::manifest::{OciImageManifest, OciManifest};
use crate::pull::Pull;
use crate::{CLUSTER_REGISTRY, Credentials, ImageError, Images, Login, archive, lock, reference};

/// Maximum image size, as a multiple of the layer limit: 4 GiB by default, as for an image volume.
const FULL_LAYERS: u64 = 16;
/// Capacity of the cache of loaded image IDs, which is cleared when it overflows.
const IDS_MAX: usize = 4096;

/// An image that is in the daemon.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Image {
    /// Its ID. Containers are created from the ID, since a tag may move in the meantime.
    pub id: String,
    /// The value for `imageID`.
    pub shown: String,
    /// Its size in bytes.
    pub size: u64,
    /// Its `Entrypoint`.
    pub entrypoint: Vec<String>,
    /// Its `Cmd`.
    pub cmd: Vec<String>,
    /// Its environment.
    pub env: Vec<(String, String)>,
    /// The user it runs as; empty is root.
    pub user: String,
    /// Its platform, such as `linux/amd64`.
    pub platform: String,
}

/// Why an image could not be pulled.
#[derive(Clone, Debug, Error)]
pub enum PullError {
    /// The image does not exist, or not for this architecture.
    #[error("{0}")]
    Refused(String),
    /// The registry is temporarily unavailable.
    #[error("{0}")]
    Unavailable(String),
}

/// The daemon's result of loading an image, or the error that prevented fetching it.
pub type Loaded = Result<Result<Image, PullError>, Arc<ImageError>>;

/// A daemon that images can be loaded into.
pub trait Daemon: Send + Sync + 'static {
    /// The machine's architecture, as a `GOARCH` value.
    fn runs_on(&self) -> &str;
    /// Returns the image with this name, if the daemon is known to have it.
    fn has(&self, name: &str) -> impl Future<Output = Option<Image>> + Send;
    /// Loads an image in `docker save` format.
    fn take(&self, name: &str, tar: File) -> impl Future<Output = Result<Image, PullError>> + Send;
}

impl Images {
    /// Whether the node fetches this image for the daemon.
    pub fn loads(&self, name: &str) -> bool {
        reference::parse(name).is_ok_and(|image| {
            image.registry == CLUSTER_REGISTRY || self.inner.registries.of(&image.registry).changes_route()
        })
    }

    /// The logins with which the daemon pulls an image: the pod's, then the node's.
    pub async fn logins(&self, name: &str, credentials: &Credentials) -> Vec<Login> {
        let Ok(image) = reference::parse(name) else { return Vec::new() };
        Box::pin(self.logins_for(&image, credentials)).await
    }

    /// Loads an image into the daemon, unless it already has that exact image. Concurrent calls are coalesced.
    pub async fn load(&self, name: &str, daemon: impl Daemon) -> Loaded {
        self.load_with(name, Credentials::default(), daemon).await
    }

    /// As [`Images::load`], with a pod's pull secrets.
    pub async fn load_with(&self, name: &str, credentials: Credentials, daemon: impl Daemon) -> Loaded {
        let (images, own, key) = (self.clone(), name.to_owned(), (name.to_owned(), credentials.clone()));
        let load = async move {
            images
                .with_timeout(&own, Box::pin(images.load_into(&own, &credentials, &daemon)))
                .await
                .map_err(Arc::new)
        };
        self.inner.loads.get(key, load).await
    }

    async fn load_into(
        &self,
        name: &str,
        credentials: &Credentials,
        daemon: &impl Daemon,
    ) -> Result<Result<Image, PullError>, ImageError> {
        let (parsed, loaded) = (reference::parse(name)?, loaded_name(name));
        let pull = self.begin(name, &parsed, credentials).await?;
        let (manifest, _) = pull.manifest_for(daemon.runs_on()).await?;
        // An image's ID is the digest of its config, which covers the content of all layers. The containerd store
        // derives a different ID, which is known only after a load.
        let config = &manifest.config.digest;
        let derived = lock(&self.inner.loaded_ids).get(config).cloned();
        let known = daemon.has(&loaded).await;
        if let Some(known) = known.filter(|known| known.id == *config || Some(&known.id) == derived.as_ref())
        {
            return Ok(Ok(known));
        }
        // A slow external registry must not hold up the cluster's own images.
        let permits = &self.inner.archives[usize::from(parsed.registry != CLUSTER_REGISTRY)];
        let _permit = permits.acquire().await.expect("the semaphore is never closed");
        let tar = pull.archive(&manifest, &loaded).await?;
        let taken = daemon.take(&loaded, tar).await;
        if let Ok(image) = &taken {
            let mut ids = lock(&self.inner.loaded_ids);
            if ids.len() >= IDS_MAX {
                ids.clear();
            }
            ids.insert(config.clone(), image.id.clone());
        }
        Ok(taken)
    }
}

impl Pull<'_> {
    /// Writes the image in `docker save` format to an anonymous temporary file.
    async fn archive(&self, manifest: &OciImageManifest, loaded: &str) -> Result<File, ImageError> {
        let sizes = manifest.layers.iter().map(|layer| self.size_of(layer)).collect::<Result<Vec<_>, _>>()?;
        self.check_layers(&sizes, self.images.inner.max_bytes.saturating_mul(FULL_LAYERS))?;
        let disk = |source| ImageError::Disk { image: self.name.to_owned(), source };
        let config = self.config_bytes(&manifest.config.digest).await?;
        let names: Vec<String> = (0..manifest.layers.len()).map(|index| format!("{index}.tar")).collect();
        let mut tar = tar::Builder::new(self.images.inner.blobs.anonymous_file().map_err(disk)?);
        archive::write_head(&mut tar, loaded, &config, &names).map_err(disk)?;
        for (layer, name) in manifest.layers.iter().zip(names) {
            let file = self.file_of(layer).await?;
            let added = tokio::task::spawn_blocking(move || add_layer(tar, &name, file)).await;
            tar = added.map_err(io::Error::other).flatten().map_err(disk)?;
        }
        let mut file = tar.into_inner().map_err(disk)?;
        file.rewind().map_err(disk)?;
        Ok(file)
    }

    /// The manifest of the image for Linux on this architecture, and its digest.
    pub(crate) async fn manifest_for(
        &self,
        architecture: &str,
    ) -> Result<(OciImageManifest, String), ImageError> {
        let (manifest, digest) = self.named_manifest(self.parsed).await?;
        let index = match manifest {
            OciManifest::Image(manifest) => return Ok((manifest, digest)),
            OciManifest::ImageIndex(index) => index,
        };
        let fits = index.manifests.iter().find(|entry| {
            let platform = entry.platform.as_ref();
            platform.is_some_and(|platform| platform.os == "linux" && platform.architecture == architecture)
        });
        let none = || ImageError::Registry {
            image: self.name.to_owned(),
            source: format!("no matching manifest for linux/{architecture} in the manifest list entries")
                .into(),
        };
        let digest = fits.ok_or_else(none)?.digest.clone();
        match self.named_manifest(&self.parsed.with_digest(digest)).await? {
            (OciManifest::Image(manifest), digest) => Ok((manifest, digest)),
            (OciManifest::ImageIndex(_), _) => Err(none()),
        }
    }
}

fn add_layer(mut tar: tar::Builder<File>, name: &str, mut layer: File) -> io::Result<tar::Builder<File>> {
    layer.rewind()?;
    archive::add(&mut tar, name, 0o644, layer.metadata()?.len(), layer)?;
    Ok(tar)
}

/// The name of an image that [`Images::load`] has loaded into the daemon, which identifies such images only by tag.
pub fn loaded_name(name: &str) -> String {
    match name.split_once('@') {
        Some((tagged, digest)) => format!("{}:{}", split(tagged).0, digest.replace(':', "-")),
        None => {
            let (repository, tag) = split(name);
            // Escape tags that look like a converted digest, or they could replace an image that pods pin by digest.
            let escape = if tag.starts_with("sha256-") || tag.starts_with('_') { "_" } else { "" };
            format!("{repository}:{escape}{tag}")
        }
    }
}

/// Splits a name into the repository and the tag or digest.
pub fn split(name: &str) -> (&str, &str) {
    if let Some((repository, digest)) = name.split_once('@') {
        return (repository, digest);
    }
    match name.rsplit_once(':') {
        // The last colon may belong to a port rather than a tag.
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (name, "latest"),
    }
}
