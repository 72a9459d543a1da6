//! Pulls one image: fetches the manifest and the WebAssembly, and records what the reference resolved to.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use oci_client::Reference;
use oci_client::manifest::{OciDescriptor, OciImageManifest, OciManifest};
use tokio::sync::OwnedSemaphorePermit;

use crate::blobs::{WriteError, digest_of};
use crate::cluster::ClusterRegistry;
use crate::distribution::{MANIFEST_BYTES, RegistryError};
use crate::layer::{LAYERS_MAX, each_entry};
use crate::layout::{self, Compression, Content, ImageConfig, LayoutError, Tar};
use crate::permits::PullPermit;
use crate::remote::RemoteRegistry;
use crate::{CLUSTER_REGISTRY, Credentials, Image, ImageError, Images, lock};

pub(crate) enum Registry<'a> {
    Cluster(&'a ClusterRegistry),
    Remote(Box<RemoteRegistry>),
}

impl Registry<'_> {
    async fn manifest(&self, image: &Reference) -> Result<Bytes, RegistryError> {
        match self {
            Self::Cluster(registry) => registry.manifest(image).await,
            Self::Remote(registry) => registry.manifest(image).await,
        }
    }

    async fn blob(
        &self,
        image: &Reference,
        digest: &str,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, RegistryError> {
        match self {
            Self::Cluster(registry) => registry.blob(image, digest).await,
            Self::Remote(registry) => registry.blob(image, digest).await,
        }
    }
}

/// One pull and its errors' subject.
pub(crate) struct Pull<'a> {
    pub images: &'a Images,
    pub name: &'a str,
    pub parsed: &'a Reference,
    pub registry: Registry<'a>,
}

impl Images {
    pub(crate) async fn pull(
        &self,
        name: &str,
        parsed: &Reference,
        credentials: &Credentials,
    ) -> Result<Arc<Image>, ImageError> {
        let _turn = self.turn(parsed).await;
        let pull = self.begin(name, parsed, credentials)?;
        self.in_time(name, self.pull_from(&pull)).await
    }

    /// Waits for a turn at the registry.
    pub(crate) async fn turn(&self, parsed: &Reference) -> PullPermit<'_> {
        self.inner.slots.turn(parsed.registry()).await
    }

    /// Waits for room to hold a module in memory. Who has it must not wait for a registry.
    async fn room(&self) -> OwnedSemaphorePermit {
        self.inner.in_memory.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    pub(crate) fn begin<'a>(
        &'a self,
        name: &'a str,
        parsed: &'a Reference,
        credentials: &Credentials,
    ) -> Result<Pull<'a>, ImageError> {
        let registry = if parsed.registry() == CLUSTER_REGISTRY {
            Registry::Cluster(&self.inner.cluster)
        } else {
            let registry = RemoteRegistry::new(parsed, credentials, self.inner.patience);
            Registry::Remote(Box::new(registry.map_err(|error| refused(name, error))?))
        };
        Ok(Pull { images: self, name, parsed, registry })
    }

    /// What comes of a pull, unless it takes too long.
    pub(crate) async fn in_time<T>(
        &self,
        name: &str,
        pulled: impl Future<Output = Result<T, ImageError>>,
    ) -> Result<T, ImageError> {
        let patience = self.inner.patience.all;
        tokio::time::timeout(patience, pulled).await.unwrap_or_else(|_| {
            let what = format!("the pull did not finish within {} seconds", patience.as_secs());
            Err(refused(name, RegistryError::Other(what.into())))
        })
    }

    async fn pull_from(&self, pull: &Pull<'_>) -> Result<Arc<Image>, ImageError> {
        let name = pull.name;
        let (manifest, digest) = pull.manifest().await?;
        let id = pull.id_of(&digest);
        let image = match self.present(name).filter(|known| known.id == id) {
            Some(known) if known.is_for(pull.secret().as_slice()) => return Ok(known),
            Some(known) => known.also_for(pull.secret()),
            None => pull.content(&manifest, id).await?,
        };
        // A pull with another secret may have ended meanwhile.
        let _alone = self.inner.remembering.lock().await;
        let image = match self.present(name).filter(|known| known.id == image.id) {
            Some(known) if known.is_for(pull.secret().as_slice()) => return Ok(known),
            Some(known) => known.also_for(pull.secret()),
            None => image,
        };
        let disk = |source| ImageError::Disk { image: name.to_owned(), source };
        self.inner.blobs.remember(&image).await.map_err(disk)?;
        let image = Arc::new(image);
        lock(&self.inner.known).insert(name.to_owned(), image.clone());
        Ok(image)
    }
}

impl Pull<'_> {
    /// A digest together with the repository.
    pub(crate) fn id_of(&self, digest: &str) -> String {
        format!("{}/{}@{digest}", self.parsed.registry(), self.parsed.repository())
    }

    /// The pull secret with which the registry was last asked.
    pub(crate) fn secret(&self) -> Option<String> {
        match &self.registry {
            Registry::Cluster(_) => None,
            Registry::Remote(registry) => registry.login().map(|login| login.secret.clone()),
        }
    }

    /// The manifest of the image for WebAssembly, and the digest of what the reference names.
    async fn manifest(&self) -> Result<(OciImageManifest, String), ImageError> {
        let (manifest, digest) = self.named_manifest(self.parsed).await?;
        let index = match manifest {
            OciManifest::Image(manifest) => return Ok((manifest, digest)),
            OciManifest::ImageIndex(index) => index,
        };
        let chosen = layout::choose(&index).map_err(|problem| self.problem(problem))?;
        match self.named_manifest(&self.parsed.clone_with_digest(chosen)).await? {
            (OciManifest::Image(manifest), _) => Ok((manifest, digest)),
            (OciManifest::ImageIndex(_), _) => {
                Err(self.problem(LayoutError::Unclear("its index points to another index".to_owned())))
            }
        }
    }

    pub(crate) async fn named_manifest(
        &self,
        reference: &Reference,
    ) -> Result<(OciManifest, String), ImageError> {
        let bytes = self.registry.manifest(reference).await.map_err(|error| self.refused(error))?;
        let digest = digest_of(&bytes);
        if let Some(expected) = reference.digest().filter(|expected| *expected != digest) {
            return Err(
                self.untrue(format!("digest mismatch for manifest: expected {expected}, got {digest}"))
            );
        }
        let manifest = serde_json::from_slice(&bytes)
            .map_err(|error| self.untrue(format!("its manifest is malformed: {error}")))?;
        Ok((manifest, digest))
    }

    async fn content(&self, manifest: &OciImageManifest, id: String) -> Result<Image, ImageError> {
        let by_type = layout::wasm_layer(manifest).map_err(|problem| self.problem(problem))?;
        let content = match by_type {
            Some(content) => content,
            None => {
                let config = self.config(&manifest.config.digest).await?;
                layout::image_content(manifest, config).map_err(|problem| self.problem(problem))?
            }
        };
        let (reference, secrets) = (self.name.to_owned(), Vec::from_iter(self.secret()));
        match content {
            Content::Layer { digest } => {
                let size = self.keep_blob(manifest, &digest).await?;
                let (entrypoint, cmd, env) = (vec![], vec![], vec![]);
                Ok(Image { reference, id, digest, size, entrypoint, cmd, env, secrets })
            }
            Content::File { layers, entrypoint, cmd, env } => {
                let (bytes, _room) = self.file(layers, entrypoint.clone(), cmd.clone()).await?;
                let (digest, size) = (digest_of(&bytes), bytes.len() as u64);
                self.keep(&digest, stream::iter([Ok(bytes)]), size).await?;
                Ok(Image { reference, id, digest, size, entrypoint, cmd, env, secrets })
            }
        }
    }

    /// A config in memory, checked.
    pub(crate) async fn config_bytes(&self, digest: &str) -> Result<Vec<u8>, ImageError> {
        let stream = self.registry.blob(self.parsed, digest).await.map_err(|error| self.refused(error))?;
        self.collect(stream, digest, MANIFEST_BYTES as u64).await
    }

    async fn config(&self, digest: &str) -> Result<ImageConfig, ImageError> {
        let bytes = self.config_bytes(digest).await?;
        // Anything may serve as a config; one that is not JSON of an image simply says nothing.
        Ok(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    /// Makes sure that a blob is kept, and returns its size.
    async fn keep_blob(&self, manifest: &OciImageManifest, digest: &str) -> Result<u64, ImageError> {
        let layer = manifest.layers.iter().find(|layer| layer.digest == digest);
        let size = layer.map_or(Ok(0), |layer| self.size_of(layer))?;
        if let Some(size) = self.kept_size(digest).await {
            return Ok(size);
        }
        let stream = self.registry.blob(self.parsed, digest).await.map_err(|error| self.refused(error))?;
        self.keep(digest, stream, size).await.map_err(|error| self.too_long(error, digest, size))
    }

    /// The size of a blob that came from this repository, and is still whole.
    async fn kept_size(&self, digest: &str) -> Option<u64> {
        let blobs = &self.images.inner.blobs;
        // Any registry can name a digest: what came from another repository has to be shown again.
        let repository = self.id_of("");
        let is_own = |image: &Arc<Image>| image.digest == digest && image.id.starts_with(&repository);
        if !self.images.all().iter().any(is_own) {
            return None;
        }
        let _room = self.images.room().await;
        blobs.read(digest).await.ok().flatten().map(|bytes| bytes.len() as u64)
    }

    /// What the manifest says of it, if this node takes as much.
    pub(crate) fn size_of(&self, layer: &OciDescriptor) -> Result<u64, ImageError> {
        let (size, limit) = (u64::try_from(layer.size).unwrap_or(0), self.images.inner.max_bytes);
        if size <= limit {
            return Ok(size);
        }
        Err(ImageError::TooLarge { image: self.name.to_owned(), what: layer.digest.clone(), limit })
    }

    fn too_long(&self, error: ImageError, digest: &str, size: u64) -> ImageError {
        match error {
            ImageError::TooLarge { .. } => {
                self.untrue(format!("{digest} is longer than the {size} bytes that the manifest declares"))
            }
            other => other,
        }
    }

    /// A layer in a file that is gone with its last handle.
    pub(crate) async fn file_of(&self, layer: &OciDescriptor) -> Result<File, ImageError> {
        self.fetch(&layer.digest, self.size_of(layer)?).await
    }

    async fn fetch(&self, digest: &str, size: u64) -> Result<File, ImageError> {
        let stream = self.registry.blob(self.parsed, digest).await.map_err(|error| self.refused(error))?;
        let fetched = self.images.inner.blobs.fetch(digest, stream, size).await;
        fetched.map_err(|error| self.too_long(self.not_kept(error, digest), digest, size))
    }

    async fn keep<S>(&self, digest: &str, stream: S, limit: u64) -> Result<u64, ImageError>
    where
        S: futures::Stream<Item = io::Result<Bytes>> + Unpin,
    {
        let written = self.images.inner.blobs.write(digest, stream, limit).await;
        written.map_err(|error| self.not_kept(error, digest))
    }

    fn not_kept(&self, error: WriteError, digest: &str) -> ImageError {
        let image = self.name.to_owned();
        match error {
            WriteError::TooLarge(limit) => ImageError::TooLarge { image, what: digest.to_owned(), limit },
            WriteError::Digest { .. } | WriteError::Unknown(_) => self.untrue(error.to_string()),
            WriteError::Transfer(source) => self.refused(source.into()),
            WriteError::Disk(source) => ImageError::Disk { image, source },
        }
    }

    /// Collects a blob in memory and checks it.
    async fn collect(
        &self,
        mut stream: BoxStream<'static, io::Result<Bytes>>,
        digest: &str,
        limit: u64,
    ) -> Result<Vec<u8>, ImageError> {
        let mut bytes = Vec::new();
        while let Some(piece) = stream.next().await {
            bytes.extend_from_slice(&piece.map_err(|error| self.refused(error.into()))?);
            if bytes.len() as u64 > limit {
                return Err(ImageError::TooLarge {
                    image: self.name.to_owned(),
                    what: digest.to_owned(),
                    limit,
                });
            }
        }
        let found = digest_of(&bytes);
        if found != digest {
            return Err(self.untrue(format!("digest mismatch for blob: expected {digest}, got {found}")));
        }
        Ok(bytes)
    }

    /// Refuses an image whose layers, of these sizes, are too many or have more than `limit` bytes together.
    pub(crate) fn check_layers(&self, sizes: &[u64], limit: u64) -> Result<(), ImageError> {
        if sizes.len() > LAYERS_MAX {
            return Err(self.problem(LayoutError::Unclear(format!("it has more than {LAYERS_MAX} layers"))));
        }
        if sizes.iter().copied().fold(0, u64::saturating_add) > limit {
            let what = "the total size of its layers".to_owned();
            return Err(ImageError::TooLarge { image: self.name.to_owned(), what, limit });
        }
        Ok(())
    }

    /// The module out of an image's file system, and the room that it takes.
    async fn file(
        &self,
        layers: Vec<Tar>,
        entrypoint: Vec<String>,
        cmd: Vec<String>,
    ) -> Result<(Bytes, OwnedSemaphorePermit), ImageError> {
        let limit = self.images.inner.max_bytes;
        let sizes: Vec<u64> = layers.iter().map(|layer| layer.size).collect();
        self.check_layers(&sizes, limit)?;
        let mut archives = Vec::new();
        for layer in layers {
            archives.push((self.fetch(&layer.digest, layer.size).await?, layer.compression));
        }
        let room = self.images.room().await;
        // The room goes with the work, which does not end when the pull is given up.
        let find = move || unpack(&archives, &entrypoint, &cmd, limit).map(|found| (found.into(), room));
        let found = tokio::task::spawn_blocking(find).await;
        let found = found
            .unwrap_or_else(|error| Err(LayoutError::Unclear(format!("failed to read its layers: {error}"))));
        found.map_err(|problem| self.problem(problem))
    }

    fn refused(&self, error: RegistryError) -> ImageError {
        refused(self.name, error)
    }

    fn untrue(&self, what: String) -> ImageError {
        ImageError::Untrue { image: self.name.to_owned(), what }
    }

    fn problem(&self, problem: LayoutError) -> ImageError {
        let image = self.name.to_owned();
        match problem {
            LayoutError::NotWasm(found) => ImageError::NotWasm { image, found },
            LayoutError::Unclear(reason) => ImageError::Layout { image, reason },
        }
    }
}

fn refused(name: &str, error: RegistryError) -> ImageError {
    let image = name.to_owned();
    match error {
        RegistryError::NotFound => ImageError::NotFound { image },
        RegistryError::Denied => ImageError::Denied { image },
        RegistryError::Unavailable(source) => ImageError::Unavailable { image, source },
        RegistryError::Other(source) => ImageError::Registry { image, source },
    }
}

/// Of the names of all files in the layers that a module is looked for in.
const NAMES_BYTES_MAX: usize = 32 << 20;

/// Finds the module in the layers: of two files of one name that of the later layer counts.
fn unpack(
    archives: &[(File, Compression)],
    entrypoint: &[String],
    cmd: &[String],
    limit: u64,
) -> Result<Vec<u8>, LayoutError> {
    let unreadable = |error: io::Error| LayoutError::Unclear(format!("failed to read its layers: {error}"));
    let (mut names, mut names_bytes) = (Vec::new(), 0);
    for (archive, compression) in archives {
        each_file(archive, *compression, limit, |name, _| {
            names_bytes += name.len() + size_of::<String>();
            if names_bytes > NAMES_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "the file names exceed {NAMES_BYTES_MAX} bytes in total"
                )));
            }
            names.push(name.to_owned());
            Ok(())
        })
        .map_err(unreadable)?;
    }
    names.sort();
    names.dedup();
    let wanted = layout::file_of(&names, entrypoint, cmd)?.to_owned();
    let mut found = Vec::new();
    for (archive, compression) in archives {
        each_file(archive, *compression, limit, |name, file| {
            if name == wanted {
                found.clear();
                file.read_to_end(&mut found)?;
            }
            Ok(())
        })
        .map_err(unreadable)?;
    }
    Ok(found)
}

/// Goes through the files of a layer. What unpacks to more than `limit` bytes is cut there, which ends in an error.
fn each_file(
    mut archive: &File,
    compression: Compression,
    limit: u64,
    mut visit: impl FnMut(&str, &mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    archive.rewind()?;
    let packed = BufReader::new(archive);
    each_entry(packed, compression, limit, |entry| match entry.header().entry_type().is_file() {
        true => {
            let name = entry.path()?.to_string_lossy().into_owned();
            visit(&name, entry)
        }
        false => Ok(()),
    })
}
