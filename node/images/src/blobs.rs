//! The content-addressed blob store on disk. A blob is verified before it is renamed into place, and again on every
//! read.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use isopod_node_pod::dirs::remove;
use sha2::{Digest, Sha256};
use thiserror::Error;
use tokio::io::AsyncWriteExt;

use crate::Image;

/// The store: blobs in `blobs/`, resolved references in `references/`, and incomplete files in `partial/`.
pub(crate) struct Blobs {
    directory: PathBuf,
}

/// Why a blob was not stored.
#[derive(Debug, Error)]
pub(crate) enum WriteError {
    #[error("digest mismatch for blob: expected {expected}, got {found}")]
    Digest { expected: String, found: String },
    #[error("the digest {0:?} is not a sha256 digest")]
    Unknown(String),
    #[error("larger than {0} bytes")]
    TooLarge(u64),
    #[error("the transfer was interrupted")]
    Transfer(#[source] io::Error),
    #[error("failed to write the blob")]
    Disk(#[source] io::Error),
}

impl Blobs {
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        // Remove files left by a killed process.
        remove(&directory.join("partial"))?;
        for name in ["blobs", "references", "partial"] {
            fs::create_dir_all(directory.join(name))?;
        }
        Ok(Self { directory })
    }

    /// Reads the resolved references whose blobs still exist.
    pub(crate) fn references(&self) -> io::Result<Vec<Image>> {
        let mut images = Vec::new();
        for file in fs::read_dir(self.directory.join("references"))? {
            let text = fs::read(file?.path())?;
            // Skip unreadable entries: the reference is simply resolved again.
            let Ok(image) = serde_json::from_slice::<Image>(&text) else { continue };
            if self.has(&image.digest) {
                images.push(image);
            }
        }
        Ok(images)
    }

    /// Persists the resolution of a reference.
    pub(crate) async fn remember(&self, image: &Image) -> io::Result<()> {
        let text = serde_json::to_vec(image)?;
        let partial = self.partial();
        tokio::fs::write(&partial, text).await?;
        isopod_fs::rename_unsynced(&partial, &self.reference(&image.reference))
    }

    /// The paths of all blobs.
    pub(crate) fn all(&self) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(self.directory.join("blobs"))?.map(|blob| Ok(blob?.path())).collect()
    }

    pub(crate) fn has(&self, digest: &str) -> bool {
        self.path(digest).is_some_and(|path| path.exists())
    }

    /// Reads a blob if it exists and is intact. A corrupt one is removed.
    pub(crate) async fn read(&self, digest: &str) -> io::Result<Option<Bytes>> {
        let Some(path) = self.path(digest) else { return Ok(None) };
        let expected = digest.to_owned();
        let read = tokio::task::spawn_blocking(move || read_checked(&path, &expected));
        read.await.map_err(io::Error::other)?
    }

    /// Stores the content of `stream` if it matches the digest. Returns its size in bytes.
    pub(crate) async fn write<S>(&self, digest: &str, stream: S, limit: u64) -> Result<u64, WriteError>
    where
        S: Stream<Item = io::Result<Bytes>> + Unpin,
    {
        let path = self.path(digest).ok_or_else(|| WriteError::Unknown(digest.to_owned()))?;
        let partial = self.partial();
        let mut file = tokio::fs::File::create(&partial).await.map_err(WriteError::Disk)?;
        let cleanup = RemoveOnDrop(&partial);
        let size = receive(&mut file, digest, stream, limit).await?;
        isopod_fs::rename_unsynced(&partial, &path).map_err(WriteError::Disk)?;
        std::mem::forget(cleanup);
        Ok(size)
    }

    /// Writes `stream` to an anonymous temporary file, and verifies its digest.
    pub(crate) async fn fetch<S>(&self, digest: &str, stream: S, limit: u64) -> Result<fs::File, WriteError>
    where
        S: Stream<Item = io::Result<Bytes>> + Unpin,
    {
        let mut file = tokio::fs::File::from_std(self.anonymous_file().map_err(WriteError::Disk)?);
        receive(&mut file, digest, stream, limit).await?;
        Ok(file.into_std().await)
    }

    /// Creates an anonymous file, which is deleted when its last handle closes.
    pub(crate) fn anonymous_file(&self) -> io::Result<fs::File> {
        let path = self.partial();
        let file = fs::File::options().read(true).write(true).create_new(true).open(&path)?;
        fs::remove_file(&path)?;
        Ok(file)
    }

    /// The path of a blob. `None` for anything but a sha256 digest, which prevents path traversal.
    pub(crate) fn path(&self, digest: &str) -> Option<PathBuf> {
        let hex = digest.strip_prefix("sha256:")?;
        let valid = hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        valid.then(|| self.directory.join("blobs").join(hex))
    }

    /// The path of the file that stores a reference's resolution.
    pub(crate) fn reference(&self, reference: &str) -> PathBuf {
        let name = format!("{}.json", hex::encode(Sha256::digest(reference.as_bytes())));
        self.directory.join("references").join(name)
    }

    /// An unused path for an incomplete file or directory.
    pub(crate) fn partial(&self) -> PathBuf {
        self.directory.join("partial").join(uuid::Uuid::new_v4().to_string())
    }
}

/// Removes an incomplete file or directory on drop.
pub(crate) struct RemoveOnDrop<'a>(pub(crate) &'a Path);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        // Anything left over is removed at the next start.
        remove(self.0).ok();
    }
}

fn read_checked(path: &Path, expected: &str) -> io::Result<Option<Bytes>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    if digest_of(&bytes) != expected {
        tracing::warn!(path = %path.display(), "removing corrupt blob from disk");
        fs::remove_file(path)?;
        return Ok(None);
    }
    Ok(Some(bytes.into()))
}

/// Writes `stream` to the file and verifies it. Returns its size in bytes.
async fn receive<S>(
    file: &mut tokio::fs::File,
    digest: &str,
    mut stream: S,
    limit: u64,
) -> Result<u64, WriteError>
where
    S: Stream<Item = io::Result<Bytes>> + Unpin,
{
    let (mut hash, mut size) = (Sha256::new(), 0);
    while let Some(piece) = stream.next().await {
        let piece = piece.map_err(WriteError::Transfer)?;
        size += piece.len() as u64;
        if size > limit {
            return Err(WriteError::TooLarge(limit));
        }
        hash.update(&piece);
        file.write_all(&piece).await.map_err(WriteError::Disk)?;
    }
    file.flush().await.map_err(WriteError::Disk)?;
    let found = format!("sha256:{}", hex::encode(hash.finalize()));
    if found == digest { Ok(size) } else { Err(WriteError::Digest { expected: digest.to_owned(), found }) }
}

/// `sha256:…` of these bytes.
pub(crate) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}
