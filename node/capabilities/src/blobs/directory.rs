//! A blob store in a directory on a volume: one file for each object.
//!
//! `object_store`'s local backend is not used, since it follows the symbolic links that containers can create there.

use std::fs::File;
use std::io::{self, ErrorKind, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::io::ReaderStream;

use super::backend::{Backend, Content, Error, Names, ObjectInfo};
use crate::context::{Context, MAX_RESULT_BYTES};
use crate::volume::{self, Missing, VolumePath};

/// File name prefix of uploads in progress, which are not listed.
const PARTIAL: &str = ".isopod-upload-";
const CHUNK_BYTES: usize = 128 << 10;

pub(super) struct Directory {
    path: Arc<VolumePath>,
    context: Arc<Context>,
}

/// A file that is being written. Dropping it removes the file, unless it was renamed.
struct Partial {
    directory: OwnedFd,
    name: String,
}

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = rustix::fs::unlinkat(&self.directory, &self.name, AtFlags::empty());
    }
}

impl Directory {
    pub(super) fn new(path: VolumePath, context: Arc<Context>) -> Self {
        Self { path: Arc::new(path), context }
    }

    /// Runs `work` on a blocking thread, with the object's directory and its name there.
    async fn with_parent<T: Send + 'static>(
        &self,
        name: &str,
        missing: Missing,
        work: impl FnOnce(OwnedFd, &str) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (volume, path) = (self.path.clone(), format!("{}/{name}", self.path.relative));
        blocking(move || {
            let (directory, file) = volume::split(&path);
            work(volume.open_directory(directory, missing)?, file)
        })
        .await
    }

    async fn store(&self, name: &str, mut chunks: Content) -> io::Result<()> {
        let create = |directory: OwnedFd, target: &str| {
            let name = format!("{PARTIAL}{}", uuid::Uuid::new_v4().simple());
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = rustix::fs::openat(&directory, &name, flags, Mode::from_raw_mode(0o666))?;
            Ok((Partial { directory, name }, File::from(file), target.to_owned()))
        };
        let (partial, file, target) = self.with_parent(name, Missing::Create, create).await?;
        let mut file = tokio::fs::File::from_std(file);
        while let Some(chunk) = chunks.try_next().await.map_err(io::Error::other)? {
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        file.sync_all().await?;
        blocking(move || {
            rustix::fs::renameat(&partial.directory, &partial.name, &partial.directory, target)?;
            Ok(rustix::fs::fsync(&partial.directory)?)
        })
        .await
    }
}

#[async_trait]
impl Backend for Directory {
    fn location(&self, name: &str) -> String {
        let path = self.path.root.join(&self.path.relative).join(name);
        std::fs::canonicalize(&path).unwrap_or(path).display().to_string()
    }

    async fn info(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        let stat =
            |directory, file: &str| Ok(rustix::fs::statat(directory, file, AtFlags::SYMLINK_NOFOLLOW)?);
        let stat = if_exists(name, self.with_parent(name, Missing::Fail, stat).await)?;
        Ok(stat.filter(|stat| FileType::from_raw_mode(stat.st_mode).is_file()).map(|stat| ObjectInfo {
            size: stat.st_size.try_into().unwrap_or(0),
            modified: stat.st_mtime.try_into().unwrap_or(0),
        }))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<(u64, Content)>, Error> {
        let open = move |directory, file: &str| {
            // Opening a named pipe would block.
            let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let mut file = File::from(rustix::fs::openat(directory, file, flags, Mode::empty())?);
            let size = Some(file.metadata()?).filter(|meta| meta.is_file()).ok_or(ErrorKind::NotFound)?.len();
            let start = file.seek(SeekFrom::Start(range.start.min(size)))?;
            Ok((file, range.end.min(size).saturating_sub(start)))
        };
        Ok(if_exists(name, self.with_parent(name, Missing::Fail, open).await)?.map(|(file, length)| {
            let chunks =
                ReaderStream::with_capacity(tokio::fs::File::from_std(file).take(length), CHUNK_BYTES);
            (length, chunks.map_err(|error| Error::Backend(format!("cannot read object: {error}"))).boxed())
        }))
    }

    async fn write(&self, name: &str, chunks: Content) -> Result<(), Error> {
        let stored = self.store(name, chunks).await;
        stored.map_err(|error| Error::Backend(format!("cannot write object {name:?}: {error}")))
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        let unlink = |directory: OwnedFd, file: &str| {
            rustix::fs::unlinkat(&directory, file, AtFlags::empty())?;
            Ok(rustix::fs::fsync(directory)?)
        };
        if_exists(name, self.with_parent(name, Missing::Fail, unlink).await).map(drop)
    }

    async fn list(&self) -> Result<Names, Error> {
        let path = self.path.clone();
        let walked = blocking(move || walk(&path)).await;
        let (names, bytes) = walked.map_err(|error| Error::Backend(format!("cannot list: {error}")))?;
        let reservation = self.context.reserve(bytes)?;
        let names = stream::iter(names).map(move |name| {
            let _held_until_dropped = &reservation;
            Ok(name)
        });
        Ok(names.boxed())
    }
}

/// Returns the names of all files, and the memory that they take.
fn walk(root: &VolumePath) -> io::Result<(Vec<String>, usize)> {
    let (mut names, mut bytes, mut pending) = (Vec::new(), 0, vec![String::new()]);
    while let Some(prefix) = pending.pop() {
        let directory = match root.open_directory(&format!("{}/{prefix}", root.relative), Missing::Fail) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened?,
        };
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let is_listed = |name: &&str| !matches!(*name, "." | "..") && !name.starts_with(PARTIAL);
            let Some(name) = entry.file_name().to_str().ok().filter(is_listed) else { continue };
            bytes += size_of::<String>() + prefix.len() + name.len();
            if bytes > MAX_RESULT_BYTES {
                return Err(io::Error::other("the names take more than 32 MiB; bind the store to S3"));
            }
            let kind = match entry.file_type() {
                FileType::Unknown => FileType::from_raw_mode(
                    rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode,
                ),
                kind => kind,
            };
            match kind {
                FileType::RegularFile => names.push(format!("{prefix}{name}")),
                FileType::Directory => pending.push(format!("{prefix}{name}/")),
                _ => {}
            }
        }
    }
    names.sort();
    Ok((names, bytes))
}

fn if_exists<T>(name: &str, result: io::Result<T>) -> Result<Option<T>, Error> {
    result.map(Some).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::IsADirectory => Ok(None),
        _ => Err(Error::Backend(format!("cannot access object {name:?}: {error}"))),
    })
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
