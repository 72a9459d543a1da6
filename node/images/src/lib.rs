//! Pulls, verifies and stores the node's OCI images.
//!
//! Blobs are stored by digest and verified on every read. The last resolution of each reference is stored too, so
//! `IfNotPresent` and `Never` hold across restarts. `registry.local` is the cluster's registry, reached through the
//! API connection; any other host is reached by the OCI distribution protocol.
//!
//! An image that was pulled with a secret is available only to pods that name that secret. Other pods must
//! authenticate to the registry again.

pub mod archive;
mod blobs;
mod bundle;
mod challenge;
mod cluster;
mod credentials;
pub mod daemon;
mod distribution;
mod layer;
mod layout;
mod mirrors;
mod permits;
mod pull;
mod rate_limits;
mod redirects;
mod reference;
mod registries;
mod remote;
mod tls;
mod tree;
mod unused;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use isopod_node_client::coalesce::Coalesce;
use isopod_node_pod::errors::chain;
pub use isopod_spec::artifact::CLUSTER_REGISTRY;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::Semaphore;

pub use credentials::{Credentials, CredentialsError};

use self::blobs::Blobs;
pub(crate) use self::blobs::digest_of;
pub use self::bundle::Bundle;
use self::cluster::ClusterRegistry;
pub use self::credentials::Login;
use self::daemon::Loaded;
use self::permits::PullLimiter;
use self::rate_limits::RateLimits;
pub use self::registries::{Registries, RegistriesError};
pub use self::remote::Timeouts;
use self::tree::Trees;
use self::unused::Held;
pub use self::unused::{ImagesInUse, Unused};

/// Modules that pulls hold in memory at a time, each of up to [`Config::max_bytes`].
const IN_MEMORY: usize = 2;
/// Images that lie on the disk for the Docker daemon at a time. They take no turns of the cluster's registry, so that a
/// slow daemon holds up no WebAssembly.
const ARCHIVES: usize = 2;

/// The host name of the registry that `image` is in; empty if that is no reference.
pub fn registry_of(image: &str) -> String {
    reference::parse(image).map(|parsed| parsed.registry().to_owned()).unwrap_or_default()
}

/// Refuses what is no reference.
pub fn check_name(image: &str) -> Result<(), ImageError> {
    reference::parse(image).map(drop)
}

/// The artifacts of this node. A cheap handle.
#[derive(Clone)]
pub struct Images {
    inner: Arc<Inner>,
}

struct Inner {
    blobs: Blobs,
    cluster: ClusterRegistry,
    registries: Registries,
    rate_limits: Arc<RateLimits>,
    max_bytes: u64,
    patience: Timeouts,
    /// By reference, as written in `image:`.
    known: Mutex<HashMap<String, Arc<Image>>>,
    /// Held by a pull from its last look at `known` until it has written there and to the disk.
    remembering: tokio::sync::Mutex<()>,
    pulls: Coalesce<(String, Credentials), Result<Arc<Image>, Arc<ImageError>>>,
    slots: PullLimiter,
    in_memory: Arc<Semaphore>,
    /// Images on their way to the Docker daemon.
    loads: Coalesce<(String, Credentials), Loaded>,
    /// For the cluster's registry, and for all others.
    archives: [Semaphore; 2],
    /// The daemon's id of each loaded image, by the digest of its config.
    loaded_ids: Mutex<HashMap<String, String>>,
    /// Images that are volumes.
    trees: Trees,
    /// By [`Image::id`].
    bundles: Mutex<HashMap<String, Arc<Bundle>>>,
    /// Locked after `bundles`.
    held: Mutex<Held>,
    unpacking: Coalesce<(String, Credentials), Result<PathBuf, Arc<ImageError>>>,
}

/// What to start [`Images`] with.
pub struct Config {
    /// Where blobs and references are kept.
    pub folder: PathBuf,
    /// The largest component or layer that is taken, in bytes.
    pub max_bytes: u64,
    /// How long registries are waited for.
    pub patience: Timeouts,
}

impl Config {
    /// With the default limit of 256 MiB: interpreters compiled to WebAssembly stay well below.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, max_bytes: 256 * 1024 * 1024, patience: Timeouts::default() }
    }
}

/// An artifact that is on this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// As written in `image:`.
    pub reference: String,
    /// For `imageID`: the repository and the manifest's digest.
    pub id: String,
    /// Digest of the WebAssembly bytes, `sha256:…`.
    pub digest: String,
    /// Their number.
    pub size: u64,
    /// The image's `Entrypoint`, where it has one.
    pub entrypoint: Vec<String>,
    /// The image's `Cmd`, where it has one.
    pub cmd: Vec<String>,
    /// The image's environment.
    pub env: Vec<(String, String)>,
    /// The pull secrets for which the registry gave it, as `namespace/name`, the latest first. Without any it is for all.
    #[serde(default)]
    pub secrets: Vec<String>,
}

/// Of the secrets that are remembered for an image. For one that drops out, the registry is asked again.
const SECRETS_MAX: usize = 1000;

impl Image {
    /// Whether a pod that names these secrets may have it without a word from the registry.
    fn is_for(&self, secrets: &[String]) -> bool {
        self.secrets.is_empty() || self.secrets.iter().any(|secret| secrets.contains(secret))
    }

    /// The same, after the registry has given it for another secret, or for none.
    fn also_for(&self, secret: Option<String>) -> Self {
        let all = secret.map(|new| std::iter::once(new).chain(self.secrets.clone()).take(SECRETS_MAX));
        Self { secrets: all.into_iter().flatten().collect(), ..self.clone() }
    }
}

/// When to ask the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    /// Each time: a tag may have moved. What it resolves to is fetched only if it is new.
    Always,
    /// Only if this node has nothing under that reference.
    IfNotPresent,
    /// Not at all.
    Never,
}

impl PullPolicy {
    /// The policy of a container: what it says, or by the tag, as upstream defaults it.
    pub fn of(declared: Option<&str>, image: &str) -> Self {
        match declared {
            Some("Always") => Self::Always,
            Some("Never") => Self::Never,
            Some("IfNotPresent") => Self::IfNotPresent,
            _ if reference::parse(image)
                .is_ok_and(|parsed| parsed.digest().is_none() && parsed.tag() == Some("latest")) =>
            {
                Self::Always
            }
            _ => Self::IfNotPresent,
        }
    }
}

/// An image that is ready to be started, and how it came.
#[derive(Clone, Debug)]
pub struct Ready {
    /// The image.
    pub image: Arc<Image>,
    /// How long it took to ask the registry; `None` when that was not needed.
    pub pulled_in: Option<Duration>,
}

/// Why there is no image.
#[derive(Debug, Error)]
pub enum ImageError {
    /// `image:` is not a reference.
    #[error("couldn't parse image name {image:?}: {reason}")]
    InvalidName {
        /// As written.
        image: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The policy forbids to pull.
    #[error("Container image \"{image}\" is not present with pull policy of Never")]
    NeverPull {
        /// As written.
        image: String,
    },
    /// The registry has nothing under that name.
    #[error("{image}: not found")]
    NotFound {
        /// As written.
        image: String,
    },
    /// The registry wants other credentials.
    #[error("{image}: access denied, it may need imagePullSecrets")]
    Denied {
        /// As written.
        image: String,
    },
    /// The registry cannot be asked now.
    #[error("image pull failed for {image} because the registry is unavailable: {}", chain(source.as_ref()))]
    Unavailable {
        /// As written.
        image: String,
        /// What happened.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The registry gave no usable answer.
    #[error("{image}: {}", chain(source.as_ref()))]
    Registry {
        /// As written.
        image: String,
        /// What happened.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// What came is not what the registry promised.
    #[error("{image}: {what}")]
    Untrue {
        /// As written.
        image: String,
        /// Which promise was broken.
        what: String,
    },
    /// More than this node takes.
    #[error("{image}: {what} is larger than the limit of {limit} bytes")]
    TooLarge {
        /// As written.
        image: String,
        /// A blob's digest or a file's name.
        what: String,
        /// In bytes.
        limit: u64,
    },
    /// The artifact is not for a WebAssembly runtime.
    #[error(
        "image \"{image}\" is not a WebAssembly artifact ({found}), and this node has no Docker to run it: \
         start the node where a Docker daemon runs, or name its socket with --docker"
    )]
    NotWasm {
        /// As written.
        image: String,
        /// What it is instead.
        found: String,
    },
    /// The artifact is for WebAssembly, but not in a form that is understood.
    #[error("image \"{image}\" cannot be used: {reason}")]
    Layout {
        /// As written.
        image: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The disk of this node failed.
    #[error("failed to store {image} on this node: {}", chain(source))]
    Disk {
        /// As written.
        image: String,
        /// What it said.
        source: io::Error,
    },
}

impl Images {
    /// Opens the folder and what was kept there. `client` reaches the API server, and through it the cluster's
    /// registry. Blocks on the disk.
    pub fn open(config: Config, client: kube::Client) -> io::Result<Self> {
        Self::open_with(config, client, Registries::default())
    }

    /// As [`Images::open`], with settings for external registries.
    pub fn open_with(config: Config, client: kube::Client, registries: Registries) -> io::Result<Self> {
        // The HTTP client asks for the process's provider; if one is set already, that one is fine.
        rustls::crypto::ring::default_provider().install_default().ok();
        let (trees, blobs) = (Trees::open(&config.folder)?, Blobs::open(config.folder)?);
        let known =
            blobs.references()?.into_iter().map(|image| (image.reference.clone(), Arc::new(image))).collect();
        let inner = Inner {
            blobs,
            cluster: ClusterRegistry::new(client),
            registries,
            rate_limits: Arc::default(),
            max_bytes: config.max_bytes,
            patience: config.patience,
            known: Mutex::new(known),
            remembering: tokio::sync::Mutex::default(),
            pulls: Coalesce::default(),
            slots: PullLimiter::default(),
            in_memory: Arc::new(Semaphore::new(IN_MEMORY)),
            loads: Coalesce::default(),
            archives: [ARCHIVES; 2].map(Semaphore::new),
            loaded_ids: Mutex::default(),
            bundles: Mutex::new(Bundle::load_all(trees.all()?)),
            trees,
            held: Mutex::default(),
            unpacking: Coalesce::default(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// What this node has under `reference`, without asking anyone.
    pub fn present(&self, reference: &str) -> Option<Arc<Image>> {
        lock(&self.inner.known).get(reference).cloned()
    }

    /// The same, if a pod with these credentials may have it.
    pub fn present_for(&self, reference: &str, credentials: &Credentials) -> Option<Arc<Image>> {
        self.present(reference).filter(|image| image.is_for(credentials.secrets()))
    }

    /// All that this node has, in no particular order.
    pub fn all(&self) -> Vec<Arc<Image>> {
        lock(&self.inner.known).values().cloned().collect()
    }

    /// The image, pulled if the policy asks for it.
    pub async fn ensure(
        &self,
        reference: &str,
        policy: PullPolicy,
        credentials: Credentials,
    ) -> Result<Ready, Arc<ImageError>> {
        let parsed = reference::parse(reference).map_err(Arc::new)?;
        // Also for a digest, whose bytes cannot change: `Always` is how the registry is asked whether this pod may have them.
        let here = self.present_for(reference, &credentials);
        if let Some(image) = here.filter(|_| policy != PullPolicy::Always) {
            return Ok(Ready { image, pulled_in: None });
        }
        if policy == PullPolicy::Never {
            return Err(Arc::new(ImageError::NeverPull { image: reference.to_owned() }));
        }
        let started = Instant::now();
        let key = (reference.to_owned(), credentials.clone());
        let (images, name) = (self.clone(), reference.to_owned());
        let pull = async move { images.pull(&name, &parsed, &credentials).await.map_err(Arc::new) };
        let image = self.inner.pulls.get(key, pull).await?;
        Ok(Ready { image, pulled_in: Some(started.elapsed()) })
    }

    /// The WebAssembly bytes of an image, checked against its digest.
    pub async fn bytes(&self, image: &Image) -> Result<Bytes, ImageError> {
        let read = self.inner.blobs.read(&image.digest).await;
        let name = || image.reference.clone();
        match read {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => {
                // Damaged or removed behind our back: to be pulled again next time.
                lock(&self.inner.known).remove(&image.reference);
                let what = format!(
                    "the copy of {} on this node is missing or corrupt; it will be pulled again",
                    image.digest
                );
                Err(ImageError::Untrue { image: name(), what })
            }
            Err(source) => Err(ImageError::Disk { image: name(), source }),
        }
    }
}

/// The lock is never held while anything can panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
