//! Unpacks a Spin application: its components become blobs, and each one's files a directory.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_spin::{ARCHIVE_LAYER, Application, FILE_LAYER, MANIFEST_LAYER};

use super::{Bundle, COMPONENTS, normalized};
use crate::ImageError;
use crate::blobs::digest_of;
use crate::layer::{Owners, each_entry};
use crate::layout::{Compression, LayoutError};
use crate::manifest::OciImageManifest;
use crate::pull::Pull;

/// Maximum total size of an application's files. A file counts as at least one block.
const MAX_BYTES: u64 = 1 << 30;
const BLOCK_BYTES: u64 = 4096;
/// Maximum size of one file, which is held in memory for hashing.
const MAX_FILE_BYTES: u64 = 256 << 20;

impl Pull<'_> {
    /// `None` if the artifact is not a Spin application.
    pub(crate) async fn unpack_spin(
        &self,
        id: &str,
        manifest: &OciImageManifest,
    ) -> Result<Option<Arc<Bundle>>, ImageError> {
        let mut parts = manifest.layers.iter().chain([&manifest.config]);
        let Some(part) = parts.find(|part| part.media_type == MANIFEST_LAYER) else { return Ok(None) };
        let invalid = |why: String| self.problem(LayoutError::Unclear(why));
        let json = self.collect_blob(&part.digest, 32 << 20).await?;
        let mut application = Application::parse(&json).map_err(|error| invalid(error.0))?;
        application.drop_unused_components();
        let application = Arc::new(application);
        for component in &application.components {
            if !manifest.layers.iter().any(|layer| layer.digest == component.source.digest) {
                return Err(invalid(format!("no layer holds the component {:?}", component.id)));
            }
            self.store_blob(manifest, &component.source.digest).await?;
        }
        let bundle = self.store_bundle(id, async |directory: PathBuf| {
            let mut files = Files { directory, left: MAX_BYTES };
            for layer in manifest
                .layers
                .iter()
                .filter(|it| [FILE_LAYER, ARCHIVE_LAYER].contains(&it.media_type.as_str()))
            {
                let (file, is_archive) = (self.file_of(layer).await?, layer.media_type == ARCHIVE_LAYER);
                let permit = self.images.memory_permit().await;
                (files, _) = self
                    .unpacking(move || files.add_layer(file, is_archive).map(|()| (files, permit)))
                    .await?;
            }
            let listed = application.clone();
            self.unpacking(move || files.arrange(&listed)).await?;
            Ok(Bundle { application: Some(application), ..Bundle::default() })
        });
        bundle.await.map(Some)
    }
}

/// Collects files by digest in a directory, then links them to their paths.
struct Files {
    directory: PathBuf,
    left: u64,
}

impl Files {
    fn charge(&mut self, bytes: u64) -> io::Result<()> {
        let left = self.left.checked_sub(bytes.max(BLOCK_BYTES));
        self.left =
            left.ok_or_else(|| io::Error::other(format!("its files take more than {MAX_BYTES} bytes")))?;
        Ok(())
    }

    fn by_digest(&self, digest: &str) -> PathBuf {
        self.directory.join(digest.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
    }

    fn add(&mut self, content: impl Read) -> io::Result<PathBuf> {
        let mut bytes = Vec::new();
        if content.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
            return Err(io::Error::other(format!("a file is larger than {MAX_FILE_BYTES} bytes")));
        }
        self.charge(bytes.len() as u64)?;
        let path = self.by_digest(&digest_of(&bytes));
        fs::write(&path, bytes).map(|()| path)
    }

    fn add_layer(&mut self, mut layer: File, is_archive: bool) -> io::Result<()> {
        layer.rewind()?;
        if !is_archive {
            return self.add(layer).map(drop);
        }
        each_entry(BufReader::new(layer), Compression::Gzip, MAX_BYTES, Owners::Node, |entry| {
            if entry.header().entry_type().is_file() { self.add(entry).map(drop) } else { Ok(()) }
        })
    }

    fn arrange(mut self, application: &Application) -> io::Result<()> {
        for (index, component) in application.components.iter().enumerate() {
            let root = self.directory.join(COMPONENTS).join(index.to_string());
            for file in &component.files {
                let invalid =
                    |why: &dyn std::fmt::Display| io::Error::other(format!("file {:?}: {why}", file.path));
                let source = match file.content.inline_bytes().map_err(|error| invalid(&error))? {
                    Some(bytes) => self.add(&bytes[..])?,
                    None => self.by_digest(file.content.digest.as_deref().unwrap_or("none")),
                };
                if !source.is_file() {
                    return Err(invalid(&"no layer holds it"));
                }
                let target = root.join(normalized(Path::new(&file.path)));
                let parent = target.parent().unwrap_or(&root);
                self.charge(
                    parent.ancestors().take_while(|path| !path.exists()).count() as u64 * BLOCK_BYTES,
                )?;
                // If two files have the same path, the later one wins.
                let linked =
                    fs::create_dir_all(parent).and_then(|()| match fs::hard_link(&source, &target) {
                        Err(_) if target.is_file() => {
                            fs::remove_file(&target).and_then(|()| fs::hard_link(&source, &target))
                        }
                        other => other,
                    });
                linked.map_err(|error| invalid(&error))?;
            }
        }
        Ok(())
    }
}
