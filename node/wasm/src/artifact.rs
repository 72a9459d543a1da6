//! Artifacts made ready to run: compiled and linked once, then shared by all containers that
//! run the same bytes.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use isopod_spec::component::{self, InspectError, MissingImport, Preview, World};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use wasmtime::component::{Component, InstancePre};
use wasmtime_wasi::p2::bindings::CommandPre;
use wasmtime_wasi::p3::bindings as p3;
use wasmtime_wasi_http::p2::bindings::ProxyPre;
use wasmtime_wasi_http::p3::bindings::ServicePre;

use super::cache::CodeCache;
use super::code::{Binary, Code};
use super::command::Process;
use super::compiler::{self, Compiler};
use super::digest::Digest;
use super::engine::Engines;
use super::guest::Guest;
use super::http::Linked;
use super::precompile::compile_artifact;
use super::preparations::Preparations;

/// Artifacts kept although no container runs them now, because the next one is likely to be soon.
const KEPT: usize = 32;

/// A component or core module that can be started.
pub struct Artifact {
    digest: Digest,
    pub(super) entry: Entry,
    /// See [`Code::weight`].
    pub(super) weight: u32,
    pub(super) has_gc_heap: bool,
}

/// Linked to everything but an instance.
pub(super) enum Entry {
    Http(Linked),
    Command(Process),
}

impl Artifact {
    /// The digest of the bytes it was made from.
    pub fn digest(&self) -> &str {
        self.digest.as_str()
    }

    /// What kind of container it makes.
    pub fn world(&self) -> World {
        match self.entry {
            Entry::Http(_) => World::Http,
            Entry::Command(_) => World::Command,
        }
    }
}

impl std::fmt::Debug for Artifact {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Artifact").field("digest", &self.digest()).field("world", &self.world()).finish()
    }
}

/// Why an artifact cannot be run here.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// The name is no SHA-256 digest.
    #[error("{0:?} is not a digest of the form sha256:<64 hexadecimal digits>")]
    BadDigest(String),
    /// The bytes are not those that the digest names.
    #[error("the content has digest {actual}, not {expected}")]
    DigestMismatch {
        /// As asked for.
        expected: String,
        /// Of the bytes given.
        actual: String,
    },
    /// Larger than this node compiles.
    #[error("the artifact has {bytes} bytes; the limit is {limit}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The most this node takes.
        limit: usize,
    },
    /// Neither a component nor a core module.
    #[error("not a WebAssembly binary")]
    NotWasm,
    /// Broken, or beyond a limit of the format or of compilation.
    #[error("invalid WebAssembly: {0}")]
    Invalid(String),
    /// It needs what is not offered.
    #[error("the component imports what this node does not offer: {}; set the container's image to a build for what is offered", component::listed(.0.iter()))]
    MissingImports(Vec<MissingImport>),
    /// It has no entry point that is known here.
    #[error(
        "the component exports no entry point (wasi:http/incoming-handler@0.2, wasi:http/handler@0.3, wasi:cli/run of \
         either, or _start of a core module), but {}",
        if .exports.is_empty() { "nothing".to_owned() } else { component::listed(.exports.iter()) }
    )]
    NoEntryPoint {
        /// What it exports instead.
        exports: Vec<String>,
    },
    /// The compiler did not come to an end of its own, most likely for want of memory.
    #[error("the compiler, which may take {mebibytes} MiB of memory, failed on it: {why}")]
    CompilerFailed {
        /// What it may take.
        mebibytes: u64,
        /// How it ended.
        why: String,
    },
    /// Compiling takes too long.
    #[error("not compiled within {0:?}")]
    TimedOut(Duration),
}

impl From<InspectError> for PrepareError {
    fn from(error: InspectError) -> Self {
        match error {
            InspectError::NotWasm => Self::NotWasm,
            other => Self::Invalid(other.to_string()),
        }
    }
}

/// How artifacts are compiled.
#[derive(Debug)]
pub(super) struct Compiling {
    pub(super) parallel: usize,
    pub(super) bytes: usize,
    pub(super) time: Duration,
    /// None: by a thread of this process.
    pub(super) compiler: Option<Compiler>,
}

/// The artifacts of this process. A cheap clone shares them.
#[derive(Clone)]
pub(super) struct Artifacts {
    inner: Arc<Inner>,
}

struct Inner {
    engines: Arc<Engines>,
    cache: Option<CodeCache>,
    how: Compiling,
    compiling: Arc<Semaphore>,
    known: Mutex<Known>,
    preparations: Preparations,
}

#[derive(Default)]
struct Known {
    slots: HashMap<Digest, Arc<Slot>>,
    recent: VecDeque<Arc<Artifact>>,
}

/// One digest: held while it is being prepared, so that it is prepared once.
type Slot = tokio::sync::Mutex<Weak<Artifact>>;

impl Artifacts {
    pub(super) fn new(engines: Arc<Engines>, cache: Option<CodeCache>, how: Compiling) -> Self {
        let compiling = Arc::new(Semaphore::new(how.parallel));
        let inner = Inner {
            engines,
            cache,
            how,
            compiling,
            known: Mutex::default(),
            preparations: Preparations::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    pub(super) fn preparations(&self) -> &Preparations {
        &self.inner.preparations
    }

    /// The artifact if it is at hand in memory.
    pub(super) fn get(&self, digest: &str) -> Option<Arc<Artifact>> {
        let slot = self.inner.known().slots.get(&Digest::parse(digest)?)?.clone();
        let artifact = slot.try_lock().ok()?.upgrade()?;
        Some(artifact)
    }

    /// Digests of those that containers run, or ran a moment ago.
    pub(super) fn in_use(&self) -> HashSet<String> {
        let is_alive = |slot: &Arc<Slot>| slot.try_lock().map_or(true, |weak| weak.strong_count() > 0);
        let known = self.inner.known();
        let used = known.slots.iter().filter(|(_, slot)| is_alive(slot));
        used.map(|(digest, _)| digest.as_str().to_owned()).collect()
    }

    /// Deletes compiled code of others. Returns how many bytes that gave. Blocks on the disk.
    pub(super) fn remove_unused(&self) -> std::io::Result<u64> {
        let used = self.in_use();
        let is_used = |hex: &str| used.contains(&format!("sha256:{hex}"));
        self.inner.cache.as_ref().map_or(Ok(0), |cache| cache.remove_unused(is_used))
    }

    /// The artifact from memory, else from the disk, else compiled from `bytes`.
    pub(super) async fn prepare(&self, digest: &str, bytes: Bytes) -> Result<Arc<Artifact>, PrepareError> {
        let digest = Digest::parse(digest).ok_or_else(|| PrepareError::BadDigest(digest.to_owned()))?;
        let slot = self.inner.known().slots.entry(digest.clone()).or_default().clone();
        let mut held = slot.lock().await;
        if let Some(artifact) = held.upgrade() {
            return Ok(artifact);
        }
        let artifact = Arc::new(match self.load(&digest).await {
            Some(artifact) => artifact,
            None => self.compile(&digest, bytes).await?,
        });
        *held = Arc::downgrade(&artifact);
        drop(held);
        self.inner.known().keep(artifact.clone());
        Ok(artifact)
    }

    async fn load(&self, digest: &Digest) -> Option<Artifact> {
        let (inner, digest) = (self.inner.clone(), digest.clone());
        // Hashing a large file would hold up a serving thread.
        let loaded = tokio::task::spawn_blocking(move || {
            let code = inner.cache.as_ref()?.load(&inner.engines, &digest)?;
            inner.link(digest, &code).ok()
        });
        let loaded = loaded.await.ok().flatten();
        let Preparations { hits, misses, .. } = self.preparations();
        let counted = if loaded.is_some() { hits } else { misses };
        counted.inc();
        loaded
    }

    /// Compiles on a thread of its own: never on those that serve, and no more at once than allowed.
    async fn compile(&self, digest: &Digest, bytes: Bytes) -> Result<Artifact, PrepareError> {
        let Compiling { bytes: limit, time, .. } = self.inner.how;
        if bytes.len() > limit {
            return Err(PrepareError::TooLarge { bytes: bytes.len(), limit });
        }
        let permit = self.inner.compiling.clone().acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let (sender, receiver) = oneshot::channel();
        let (inner, digest, handle) = (self.inner.clone(), digest.clone(), Handle::current());
        std::thread::Builder::new()
            .name("isopod-compile".into())
            .stack_size(compiler::STACK_BYTES)
            .spawn(move || {
                compiler::give_way();
                let _runtime = handle.enter();
                let began = Instant::now();
                let built = inner.build(digest, &bytes);
                inner.preparations.compiling.observe(began.elapsed().as_secs_f64());
                // Nobody may wait any more, after the timeout.
                let _ = sender.send(built);
                // Only now: a compilation that nobody waits for counts as long as it runs.
                drop(permit);
            })
            .map_err(|error| PrepareError::Invalid(format!("cannot start a compiling thread: {error}")))?;
        match tokio::time::timeout(time, receiver).await {
            Ok(Ok(built)) => built,
            Ok(Err(_)) => Err(PrepareError::Invalid("the compiler failed on it".into())),
            Err(_) => Err(PrepareError::TimedOut(time)),
        }
    }
}

impl Inner {
    /// From bytes to an artifact; blocks for as long as it takes.
    fn build(&self, digest: Digest, bytes: &[u8]) -> Result<Artifact, PrepareError> {
        let actual = Digest::of(bytes);
        if actual != digest {
            let (expected, actual) = (digest.as_str().to_owned(), actual.as_str().to_owned());
            return Err(PrepareError::DigestMismatch { expected, actual });
        }
        let code = match &self.how.compiler {
            Some(compiler) => self.compile_apart(compiler, bytes)?,
            None => compile_artifact(bytes)?,
        };
        let kept = self.cache.as_ref().and_then(|cache| {
            let stored = cache.store(&digest, &code).inspect_err(|error| {
                tracing::warn!(digest = digest.as_str(), %error, "cannot keep compiled code");
            });
            stored.ok().and_then(|()| cache.load(&self.engines, &digest))
        });
        #[allow(unsafe_code, reason = "native code cannot be verified")]
        let loaded = match kept {
            Some(loaded) => loaded,
            // SAFETY: this node's own compiler has just produced the code.
            None => unsafe { Code::load(&self.engines, &code, None) }.map_err(invalid)?,
        };
        self.link(digest, &loaded)
    }

    /// Blocks until a compiler has ended, or its time is over.
    fn compile_apart(&self, compiler: &Compiler, component: &[u8]) -> Result<Vec<u8>, PrepareError> {
        let time = self.how.time;
        let compiled = Handle::current().block_on(tokio::time::timeout(time, compiler.compile(component)));
        compiled.map_err(|_| PrepareError::TimedOut(time))?
    }

    fn link(&self, digest: Digest, code: &Code) -> Result<Artifact, PrepareError> {
        let entry = match &code.binary {
            Binary::Component(component) => self.link_component(component)?,
            Binary::Module(module) => {
                Entry::Command(Process::P1(self.engines.link_module(module).map_err(invalid)?))
            }
        };
        Ok(Artifact { digest, entry, weight: code.weight(), has_gc_heap: code.has_gc_heap })
    }

    fn link_component(&self, component: &Component) -> Result<Entry, PrepareError> {
        let exports: Vec<String> =
            component.component_type().exports(component.engine()).map(|(name, _)| name.to_owned()).collect();
        // Functions of an interface that is offered may still be newer than it.
        let linked = self.engines.link(component).map_err(invalid)?;
        let Some((world, preview)) = component::of_exports(exports.iter().map(String::as_str)) else {
            return Err(PrepareError::NoEntryPoint { exports });
        };
        Entry::new(world, preview, linked).map_err(invalid)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn new(world: World, preview: Preview, linked: InstancePre<Guest>) -> wasmtime::Result<Self> {
        Ok(match (world, preview) {
            (World::Http, Preview::P2) => Self::Http(Linked::P2(ProxyPre::new(linked)?)),
            (World::Http, Preview::P3) => Self::Http(Linked::P3(ServicePre::new(linked)?)),
            (World::Command, Preview::P2) => Self::Command(Process::P2(CommandPre::new(linked)?)),
            (World::Command, Preview::P3) => Self::Command(Process::P3(p3::CommandPre::new(linked)?)),
        })
    }
}

impl Known {
    fn keep(&mut self, artifact: Arc<Artifact>) {
        self.recent.push_back(artifact);
        if self.recent.len() > KEPT {
            self.recent.pop_front();
            // Slots of artifacts that are gone; one that is being prepared has another owner.
            self.slots.retain(|_, slot| {
                Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|weak| weak.strong_count() > 0)
            });
        }
    }
}

fn invalid(error: wasmtime::Error) -> PrepareError {
    PrepareError::Invalid(format!("{error:#}"))
}
