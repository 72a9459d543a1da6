//! Blob storage at `blobs/sha256/<first two digits>/<hex>`.
//!
//! A blob is written to `uploads/`, verified, synced and renamed, so every file in `blobs/` is complete and matches its
//! name.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::StreamExt as _;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use isopod_fs::create_private_directory;
use sha2::{Digest as _, Sha256};
use tokio::fs;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};
use tokio_util::io::ReaderStream;

use crate::error::Error;
use crate::reference::Digest;
use crate::space::Reserve;
use crate::{Body, Limits};

/// An upload that is idle for this long is considered abandoned, since clients need not cancel.
const ABANDONED: Duration = Duration::from_secs(600);
/// Free disk space is checked at this interval, in bytes of an upload.
const SPACE_CHECK_BYTES: u64 = 256 << 10;
/// Callers with rights to only some repositories share this fraction of the open uploads per first path component.
const SCOPE_SHARE: usize = 4;

/// Orders [`touch`] and [`Blobs::remove_untouched`], so that a blob that was touched in time is not removed.
static REMOVAL: Mutex<()> = Mutex::new(());

/// The registry's directory could not be prepared.
#[derive(Debug, thiserror::Error)]
#[error("cannot prepare the registry directory {path}")]
pub struct OpenError {
    /// The directory.
    pub path: PathBuf,
    /// The underlying I/O error.
    #[source]
    pub source: io::Error,
}

/// All blobs of one member, and the uploads in progress.
pub(super) struct Blobs {
    directory: PathBuf,
    limits: Limits,
    pub(super) reserve: Reserve,
    /// Each additional reference is a backup in progress.
    pub(super) holds: Arc<()>,
    uploads: Mutex<HashMap<String, Upload>>,
}

/// An upload's progress. The hash is computed incrementally, so a blob is read only once.
#[derive(Clone)]
struct Upload {
    hasher: Sha256,
    length: u64,
    /// The scope whose share of the open uploads it counts against.
    scope: Option<String>,
}

impl Blobs {
    pub(super) fn open(directory: &Path, limits: Limits, reserve: Reserve) -> Result<Blobs, OpenError> {
        let failed = |path: &Path, source| OpenError { path: path.to_owned(), source };
        let uploads = directory.join("uploads");
        if uploads.exists() {
            std::fs::remove_dir_all(&uploads).map_err(|source| failed(&uploads, source))?;
        }
        for path in [uploads, directory.join("blobs/sha256")] {
            create_private_directory(&path).map_err(|source| failed(&path, source))?;
        }
        // Other users of the host must not be able to bypass the API's access control.
        std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o700))
            .map_err(|source| failed(directory, source))?;
        Ok(Blobs {
            directory: directory.to_owned(),
            limits,
            reserve,
            holds: Arc::new(()),
            uploads: Mutex::default(),
        })
    }

    /// The directory of the blobs.
    pub(super) fn directory(&self) -> PathBuf {
        self.directory.join("blobs/sha256")
    }

    pub(super) fn path(&self, digest: &Digest) -> PathBuf {
        path_in(&self.directory, digest)
    }

    /// Whether a backup is in progress.
    pub(super) fn is_held(&self) -> bool {
        Arc::strong_count(&self.holds) > 1
    }

    /// Removes a blob unless it was touched after `since` or a backup is in progress. Returns the bytes freed. Blocks.
    pub(super) fn remove_untouched(&self, digest: &Digest, since: SystemTime) -> io::Result<u64> {
        let path = self.path(digest);
        // The space is freed when the file is closed, which may be slow and comes after the lock's release.
        let Ok(file) = File::open(&path) else { return Ok(0) };
        let _ordered = REMOVAL.lock().unwrap_or_else(PoisonError::into_inner);
        let Ok(metadata) = std::fs::metadata(&path) else { return Ok(0) };
        if self.is_held() || metadata.modified()? > since {
            return Ok(0);
        }
        std::fs::remove_file(&path)?;
        Ok(file.metadata()?.len())
    }

    /// Length in bytes of a locally stored blob.
    pub(super) async fn length(&self, digest: &Digest) -> Option<u64> {
        fs::metadata(self.path(digest)).await.ok().map(|metadata| metadata.len())
    }

    /// Reads a whole blob, and removes it if it does not match its digest.
    pub(super) async fn remove_if_damaged(&self, digest: &Digest) -> io::Result<()> {
        let Ok(mut file) = fs::File::open(self.path(digest)).await else { return Ok(()) };
        let (mut hasher, mut buffer) = (Sha256::new(), vec![0; 256 << 10]);
        while let read @ 1.. = file.read(&mut buffer).await? {
            hasher.update(&buffer[..read]);
        }
        // Another request may have found the damage first, and replaced the file.
        let current = fs::metadata(self.path(digest)).await.map(|current| current.ino()).ok();
        if Digest::finish(hasher) == *digest || current != Some(file.metadata().await?.ino()) {
            return Ok(());
        }
        tracing::error!(%digest, "registry: removing a damaged blob; it will be fetched from another member");
        match fs::remove_file(self.path(digest)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn upload_path(&self, id: &str) -> PathBuf {
        self.directory.join("uploads").join(id)
    }

    fn uploads(&self) -> std::sync::MutexGuard<'_, HashMap<String, Upload>> {
        self.uploads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens an upload and returns its id.
    pub(super) async fn start(&self, scope: Option<&str>) -> Result<String, Error> {
        self.reserve.check(&self.directory, 0)?;
        self.forget_abandoned().await.map_err(|e| Error::internal("list the open uploads", &e))?;
        let id = uuid::Uuid::new_v4().to_string();
        {
            let mut uploads = self.uploads();
            let in_scope =
                uploads.values().filter(|upload| scope.is_some() && upload.scope.as_deref() == scope).count();
            if uploads.len() >= self.limits.uploads_max
                || in_scope >= self.limits.uploads_max.div_ceil(SCOPE_SHARE)
            {
                return Err(Error::too_many_uploads());
            }
            uploads.insert(
                id.clone(),
                Upload { hasher: Sha256::new(), length: 0, scope: scope.map(str::to_owned) },
            );
        }
        if let Err(error) = fs::write(self.upload_path(&id), b"").await {
            self.uploads().remove(&id);
            return Err(Error::internal("start an upload", &error));
        }
        Ok(id)
    }

    /// Removes abandoned uploads. Scans their files, which also covers uploads whose writer was dropped mid-append.
    pub(super) async fn forget_abandoned(&self) -> io::Result<()> {
        let mut drafts = fs::read_dir(self.directory.join("uploads")).await?;
        while let Some(draft) = drafts.next_entry().await? {
            let written = draft.metadata().await.and_then(|draft| draft.modified());
            if written.is_ok_and(|at| at.elapsed().is_ok_and(|idle| idle > ABANDONED)) {
                self.forget(&draft.file_name().to_string_lossy()).await;
            }
        }
        Ok(())
    }

    /// Bytes received so far.
    pub(super) fn progress(&self, id: &str) -> Result<u64, Error> {
        self.uploads().get(id).map(|upload| upload.length).ok_or_else(Error::upload_unknown)
    }

    /// Appends a body, and returns the new length. `from`, if given, must equal the current length.
    ///
    /// The upload is removed from the table meanwhile, so that two writers of one ID cannot interleave. It is put back
    /// with the bytes received, so an interrupted body can be resumed from there.
    pub(super) async fn append<B>(&self, id: &str, from: Option<u64>, body: B) -> Result<u64, Error>
    where
        B: http_body::Body<Data = Bytes> + Unpin,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let mut upload = self.uploads().remove(id).ok_or_else(Error::upload_unknown)?;
        let outcome = match from {
            Some(start) if start != upload.length => {
                Err(Error::upload_invalid(format!("the upload is at byte {}, not {start}", upload.length)))
            }
            _ => self.receive(id, &mut upload, body).await,
        };
        if outcome.as_ref().is_err_and(|error| error.status == http::StatusCode::INSUFFICIENT_STORAGE) {
            self.discard(&self.upload_path(id)).await;
            return outcome.map(|()| 0);
        }
        let length = upload.length;
        self.uploads().insert(id.to_owned(), upload);
        outcome.map(|()| length)
    }

    async fn receive<B>(&self, id: &str, upload: &mut Upload, mut body: B) -> Result<(), Error>
    where
        B: http_body::Body<Data = Bytes> + Unpin,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let failed = |e: io::Error| Error::internal("write a blob", &e);
        let mut file = fs::OpenOptions::new().write(true).open(self.upload_path(id)).await.map_err(failed)?;
        file.seek(SeekFrom::Start(upload.length)).await.map_err(failed)?;
        let mut checked = upload.length;
        while let Some(frame) = body.frame().await {
            let frame = frame
                .map_err(|e| Error::interrupted(format!("failed to read the request body: {}", e.into())))?;
            let Ok(data) = frame.into_data() else { continue };
            let length = upload.length + data.len() as u64;
            if length > self.limits.blob_bytes_max {
                return Err(Error::size_invalid(format!(
                    "a blob may have at most {} bytes",
                    self.limits.blob_bytes_max
                )));
            }
            if length > checked {
                checked = length + SPACE_CHECK_BYTES;
                self.reserve.check(&self.directory, checked - upload.length)?;
            }
            file.write_all(&data).await.map_err(failed)?;
            upload.hasher.update(&data);
            upload.length = length;
        }
        file.flush().await.map_err(failed)
    }

    /// Verifies the digest, makes the blob durable and visible, and ends the upload.
    pub(super) async fn finish(&self, id: &str, expected: &Digest) -> Result<(), Error> {
        let upload = self.uploads().remove(id).ok_or_else(Error::upload_unknown)?;
        let found = Digest::finish(upload.hasher);
        let draft = self.upload_path(id);
        if found != *expected {
            self.discard(&draft).await;
            return Err(Error::digest_invalid(format!("the content has digest {found}, not {expected}")));
        }
        self.publish(&draft, expected).await.map_err(|e| Error::internal("store a blob", &e))
    }

    async fn publish(&self, draft: &Path, digest: &Digest) -> io::Result<()> {
        let (draft, target) = (draft.to_owned(), self.path(digest));
        let publish = move || {
            create_private_directory(target.parent().expect("a blob's path has a directory"))?;
            File::open(&draft)?.sync_all()?;
            touch(&draft);
            isopod_fs::rename(&draft, &target)
        };
        tokio::task::spawn_blocking(publish).await?
    }

    /// Cancels an upload.
    pub(super) async fn cancel(&self, id: &str) -> Result<(), Error> {
        self.uploads().remove(id).ok_or_else(Error::upload_unknown)?;
        self.discard(&self.upload_path(id)).await;
        Ok(())
    }

    /// Like [`cancel`](Self::cancel), but also works for an upload whose writer was dropped mid-append.
    pub(super) async fn forget(&self, id: &str) {
        self.uploads().remove(id);
        self.discard(&self.upload_path(id)).await;
    }

    async fn discard(&self, draft: &Path) {
        if let Err(error) = fs::remove_file(draft).await
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %draft.display(), %error, "registry: failed to remove a finished upload");
        }
    }
}

/// The path of a blob in the registry's directory.
pub(crate) fn path_in(directory: &Path, digest: &Digest) -> PathBuf {
    directory.join("blobs/sha256").join(&digest.hex()[..2]).join(digest.hex())
}

/// Marks a blob as recently used, since a manifest may be about to reference it. False if it is not stored locally.
pub(crate) fn touch(path: &Path) -> bool {
    let _ordered = REMOVAL.lock().unwrap_or_else(PoisonError::into_inner);
    let Ok(blob) = File::options().write(true).open(path) else { return false };
    if let Err(error) = blob.set_modified(SystemTime::now()) {
        tracing::debug!(path = %path.display(), %error, "registry: failed to update a blob's modification time");
    }
    true
}

/// Streams a range of a locally stored blob.
pub(crate) async fn file_body(blobs: &Blobs, digest: &Digest, range: Range<u64>) -> Result<Body, Error> {
    let file = fs::File::open(blobs.path(digest)).await;
    let mut file = file.map_err(|e| Error::internal("open a blob", &e))?;
    file.seek(SeekFrom::Start(range.start)).await.map_err(|e| Error::internal("read a blob", &e))?;
    let frames = ReaderStream::with_capacity(file.take(range.end - range.start), 64 << 10);
    let frames = frames.map(|chunk| chunk.map(Frame::data).map_err(Into::into));
    Ok(StreamBody::new(frames).boxed_unsync())
}
