//! Blob stores: a directory on a volume, or an S3 bucket. Each is one container of `wasi:blobstore`.

mod backend;
mod directory;
mod s3;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};

use self::backend::{Backend, Content, Error, MAX_NAME_BYTES, Names};
pub use self::backend::{Chunks, ObjectInfo};
use self::directory::Directory;
pub use self::s3::Bucket;
pub use self::upload::{Upload, UploadBody};
use crate::context::{Context, MAX_RESULT_BYTES, Reservation, result_too_large};
use crate::volume::VolumePath;

/// The memory budget charged for an open transfer or listing. It also bounds the files and connections that they keep
/// open.
const TRANSFER_BYTES: usize = 512 << 10;

/// The backend of a store.
#[derive(Clone)]
pub enum Binding {
    /// A directory, or the reason why this container cannot use it.
    Directory(Result<VolumePath, String>),
    /// An S3 bucket.
    S3(Bucket),
}

/// The blob stores of one component. Errors are strings, as in the interface.
pub struct Stores {
    bound: BTreeMap<String, (Binding, OnceLock<Result<Container, Error>>)>,
    context: Arc<Context>,
}

impl Stores {
    pub(crate) fn new(bindings: BTreeMap<String, Binding>, context: Arc<Context>) -> Self {
        let bound = bindings.into_iter().map(|(name, binding)| (name, (binding, OnceLock::new()))).collect();
        Self { bound, context }
    }

    /// Whether the component has a store of this name.
    pub fn exists(&self, name: &str) -> bool {
        self.bound.contains_key(name)
    }

    /// Opens a store, without I/O.
    pub fn open(&self, name: &str) -> Result<Container, String> {
        let opened = match self.bound.get(name) {
            Some((binding, container)) => container.get_or_init(|| self.container(name, binding)).clone(),
            None => Err(Error::NoSuchStore),
        };
        Ok(opened.inspect_err(|error| self.context.report(format_args!("blob store {name:?}"), error))?)
    }

    fn container(&self, name: &str, binding: &Binding) -> Result<Container, Error> {
        let backend: Arc<dyn Backend> = match binding {
            Binding::Directory(path) => {
                Arc::new(Directory::new(path.clone().map_err(Error::Backend)?, self.context.clone()))
            }
            Binding::S3(bucket) => Arc::new(bucket.open(self.context.clone())?),
        };
        Ok(Container { name: name.into(), backend, context: self.context.clone() })
    }

    /// Starts an upload whose container and name are set later.
    pub fn upload(&self) -> Upload {
        Upload::new(self.context.clone())
    }
}

/// An open store.
#[derive(Clone)]
pub struct Container {
    name: Arc<str>,
    backend: Arc<dyn Backend>,
    context: Arc<Context>,
}

/// An object, or a part of one, that is being read.
pub struct Download {
    /// Its length.
    pub size: u64,
    /// Its content.
    pub chunks: Chunks,
}

/// The names of a store's objects, in no particular order.
pub struct Listing {
    names: Names,
    container: Container,
    _reservation: Reservation,
}

impl Container {
    /// The store's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn logged<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result.inspect_err(|error| self.context.report(format_args!("blob store {:?}", self.name), error))
    }

    fn check(&self, name: &str) -> Result<(), Error> {
        let is_valid = name.len() <= MAX_NAME_BYTES && isopod_s3::has_valid_parts(name);
        if is_valid { Ok(()) } else { self.logged(Err(Error::InvalidName)) }
    }

    fn reserve(&self) -> Result<Reservation, Error> {
        self.logged(self.context.reserve(TRANSFER_BYTES).map_err(Error::from))
    }

    /// Returns the size and time of an object, if it exists.
    pub async fn find(&self, name: &str) -> Result<Option<ObjectInfo>, String> {
        self.check(name)?;
        Ok(self.logged(self.backend.info(name).await)?)
    }

    /// Returns the size and time of an object that must exist.
    pub async fn info(&self, name: &str) -> Result<ObjectInfo, String> {
        self.find(name).await?.ok_or_else(|| Error::NotFound(name.to_owned()).into())
    }

    /// Reads the bytes from `first` to `last`, both inclusive, clamped to the object's size.
    pub async fn read(&self, name: &str, first: u64, last: u64) -> Result<Download, String> {
        let (size, chunks) = self.content(name, first..last.saturating_add(1)).await?;
        Ok(Download { size, chunks: chunks.map_err(String::from).boxed() })
    }

    async fn content(&self, name: &str, range: Range<u64>) -> Result<(u64, Content), Error> {
        self.check(name)?;
        let (reservation, container) = (self.reserve()?, self.clone());
        let found = self.logged(self.backend.read(name, range).await)?;
        let (size, chunks) = found.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        let chunks = chunks.map(move |chunk| {
            let _held_until_dropped = &reservation;
            container.logged(chunk)
        });
        Ok((size, chunks.boxed()))
    }

    /// Stores `upload` as the object `name` once it is finished.
    pub fn write(&self, name: String, upload: &mut Upload) -> Result<(), String> {
        self.check(&name)?;
        let (reservation, container) = (self.reserve()?, self.clone());
        Ok(upload.start(|chunks| async move {
            let _held_until_done = reservation;
            container.logged(container.backend.write(&name, chunks).await)
        })?)
    }

    /// Copies an object, also to another store.
    pub async fn copy(&self, name: &str, target: &Container, target_name: &str) -> Result<(), String> {
        target.check(target_name)?;
        let (_, chunks) = self.content(name, 0..u64::MAX).await?;
        Ok(target.logged(target.backend.write(target_name, chunks).await)?)
    }

    /// Copies an object and then deletes the original.
    pub async fn rename(&self, name: &str, target: &Container, target_name: &str) -> Result<(), String> {
        self.copy(name, target, target_name).await?;
        // Two stores may be bound to the same location.
        if self.backend.location(name) == target.backend.location(target_name) {
            Ok(())
        } else {
            self.delete(name).await
        }
    }

    /// Deletes an object. A missing one is not an error.
    pub async fn delete(&self, name: &str) -> Result<(), String> {
        self.check(name)?;
        Ok(self.logged(self.backend.delete(name).await)?)
    }

    /// Lists the objects.
    pub async fn list(&self) -> Result<Listing, String> {
        let _reservation = self.reserve()?;
        let names = self.logged(self.backend.list().await)?.fuse().boxed();
        Ok(Listing { names, container: self.clone(), _reservation })
    }

    /// Deletes all objects.
    pub async fn clear(&self) -> Result<(), String> {
        let delete = |name: String| async move { self.backend.delete(&name).await };
        Ok(self.logged(self.list().await?.names.try_for_each_concurrent(8, delete).await)?)
    }
}

impl Download {
    /// Reads all of it into memory.
    pub async fn collect(self) -> Result<Vec<u8>, String> {
        if self.size > MAX_RESULT_BYTES as u64 {
            return Err(format!("{} or as a stream", result_too_large()));
        }
        let append = |mut all: Vec<u8>, chunk: Bytes| async move {
            all.extend_from_slice(&chunk);
            if all.len() > MAX_RESULT_BYTES { Err(result_too_large()) } else { Ok(all) }
        };
        self.chunks.try_fold(Vec::new(), append).await
    }
}

impl Listing {
    /// Returns up to `count` names, and whether the listing has ended.
    pub async fn read(&mut self, count: u64) -> Result<(Vec<String>, bool), String> {
        let (mut names, mut bytes) = (Vec::new(), 0);
        while (names.len() as u64) < count && bytes < MAX_RESULT_BYTES {
            let Some(name) = self.next().await? else { return Ok((names, true)) };
            bytes += size_of::<String>() + name.len();
            names.push(name);
        }
        Ok((names, false))
    }

    /// Skips up to `count` names. Returns the number skipped, and whether the listing has ended.
    pub async fn skip(&mut self, count: u64) -> Result<(u64, bool), String> {
        for skipped in 0..count {
            if self.next().await?.is_none() {
                return Ok((skipped, true));
            }
        }
        Ok((count, false))
    }

    async fn next(&mut self) -> Result<Option<String>, Error> {
        let next = self.names.try_next().await;
        self.container.logged(next)
    }
}
