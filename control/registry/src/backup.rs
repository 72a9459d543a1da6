//! Reads blobs for a backup and writes them in a restore. Manifests and tags are part of the store's snapshot.

use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::path::Path;
use std::sync::Arc;

use isopod_fs::create_private_directory;
use sha2::{Digest as _, Sha256};

use crate::reference::{Digest, RepositoryName};
use crate::{Registry, blobs};

/// While this exists, the member removes no unused blob.
#[must_use]
pub struct BlobHold {
    _count: Arc<()>,
}

impl Registry {
    /// Retains the blobs of a snapshot that is taken after this call.
    pub fn hold_blobs(&self) -> BlobHold {
        BlobHold { _count: Arc::clone(&self.blobs.holds) }
    }

    /// A blob and its length, fetched from another member if it is missing or damaged. `None` if no reachable member
    /// has an intact copy.
    pub async fn open_blob(&self, digest: &Digest) -> io::Result<Option<(File, u64)>> {
        if !self.ensure_intact(&RepositoryName::of_members(), digest).await {
            return Ok(None);
        }
        let file = File::open(self.blobs.path(digest))?;
        let length = file.metadata()?.len();
        Ok(Some((file, length)))
    }
}

/// Writes a blob, `sha256:<hex>`, durably into the data directory of a stopped member, and returns its length. Blocks.
/// Content that does not match the digest is [`io::ErrorKind::InvalidData`].
pub fn restore_blob(data_dir: &Path, digest: &str, mut content: impl Read) -> io::Result<u64> {
    let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidData, message);
    let digest = Digest::parse(digest).map_err(|error| invalid(error.message))?;
    let registry = data_dir.join("registry");
    let (target, draft) = (blobs::path_in(&registry, &digest), registry.join("uploads").join(digest.hex()));
    let directory = target.parent().expect("a blob's path has a directory");
    create_private_directory(directory)?;
    fs::create_dir_all(registry.join("uploads"))?;
    let (mut file, mut hasher) = (File::create(&draft)?, Sha256::new());
    let (mut buffer, mut length) = (vec![0; 256 << 10], 0);
    while let read @ 1.. = content.read(&mut buffer)? {
        hasher.update(&buffer[..read]);
        file.write_all(&buffer[..read])?;
        length += read as u64;
    }
    if Digest::finish(hasher) != digest {
        fs::remove_file(&draft)?;
        return Err(invalid(format!("the content of blob {digest} does not match its digest")));
    }
    file.sync_all()?;
    isopod_fs::rename(&draft, &target)?;
    Ok(length)
}
