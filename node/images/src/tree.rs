//! Unpacks images and artifacts into directories, for image volumes.
//!
//! `trees/<hash of repository and manifest>` is immutable. `tree-names/<hash of a reference>` links to the tree that
//! the reference last resolved to. Each pull secret has its own links.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use isopod_node_pod::dirs::remove;
use isopod_node_pod::machine;
use tar::EntryType;

use crate::blobs::{RemoveOnDrop, digest_of};
use crate::layer::{self, BoundedReader, Owners};
use crate::layout::{self, Compression};
use crate::manifest::OciDescriptor;
use crate::pull::Pull;
use crate::reference::Reference;
use crate::{Credentials, ImageError, Images, PullPolicy, reference};

/// Maximum unpacked size of an image.
const TREE_BYTES_MAX: u64 = 4 << 30;
/// The overhead counted for each file, directory or link: one disk block.
const ENTRY_BYTES: u64 = 4096;
/// The annotation that holds the file name of a layer that is a plain file rather than an archive.
const TITLE: &str = "org.opencontainers.image.title";
/// The prefix of whiteout files, which delete entries of lower layers, and the suffix of the opaque whiteout.
const WHITEOUT: &str = ".wh.";
const OPAQUE: &str = ".wh..opq";

/// The directories of unpacked images and of the links to them.
pub(crate) struct Trees {
    trees: PathBuf,
    names: PathBuf,
}

impl Trees {
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let own = Self { trees: directory.join("trees"), names: directory.join("tree-names") };
        fs::create_dir_all(&own.trees)?;
        fs::create_dir_all(&own.names)?;
        Ok(Self { trees: fs::canonicalize(&own.trees)?, names: own.names })
    }

    /// The tree that a reference last resolved to for one of these secrets, or without a secret, if it still exists.
    fn named(&self, reference: &str, secrets: &[String]) -> Option<PathBuf> {
        let mut secrets = secrets.iter().map(|secret| Some(secret.as_str())).chain([None]);
        secrets.find_map(|secret| fs::canonicalize(self.name(reference, secret)).ok())
    }

    /// The directory into which the image with this ID is unpacked.
    pub(crate) fn path_of(&self, id: &str) -> PathBuf {
        self.trees.join(file_name(&digest_of(id.as_bytes())))
    }

    fn name(&self, reference: &str, secret: Option<&str>) -> PathBuf {
        // A reference never contains a space.
        let key = secret.map_or_else(|| reference.to_owned(), |secret| format!("{reference} {secret}"));
        self.names.join(file_name(&digest_of(key.as_bytes())))
    }

    /// Links the pulled reference to `tree`. `partial` is an unused path on the same file system.
    fn remember(&self, pull: &Pull<'_>, tree: &Path, partial: &Path) -> io::Result<()> {
        symlink(tree, partial)?;
        isopod_fs::rename_unsynced(partial, &self.name(pull.name, pull.secret().as_deref()))
    }

    /// Removes the links whose trees were deleted.
    pub(crate) fn remove_dangling_links(&self) -> io::Result<()> {
        for name in fs::read_dir(&self.names)? {
            let name = name?.path();
            if !name.exists() {
                remove(&name)?;
            }
        }
        Ok(())
    }

    /// The paths of all trees.
    pub(crate) fn all(&self) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(&self.trees)?.map(|tree| Ok(tree?.path())).collect()
    }
}

impl Images {
    /// Returns a directory with the image's files, pulling it if the policy requires. The directory must not be
    /// modified.
    pub async fn tree(
        &self,
        reference: &str,
        policy: PullPolicy,
        credentials: Credentials,
    ) -> Result<PathBuf, Arc<ImageError>> {
        let parsed = reference::parse(reference).map_err(Arc::new)?;
        let here = self.inner.trees.named(reference, credentials.secrets());
        if let Some(tree) = here.filter(|_| policy != PullPolicy::Always) {
            return Ok(tree);
        }
        if policy == PullPolicy::Never {
            return Err(Arc::new(ImageError::NeverPull { image: reference.to_owned() }));
        }
        let key = (reference.to_owned(), credentials.clone());
        let (images, name) = (self.clone(), reference.to_owned());
        let unpack = async move { images.pull_tree(&name, &parsed, &credentials).await.map_err(Arc::new) };
        self.inner.unpacking.get(key, unpack).await
    }

    async fn pull_tree(
        &self,
        name: &str,
        parsed: &Reference,
        credentials: &Credentials,
    ) -> Result<PathBuf, ImageError> {
        let _permit = self.pull_permit(parsed).await;
        let pull = self.begin(name, parsed, credentials).await?;
        self.with_timeout(name, self.unpack(&pull)).await
    }

    async fn unpack(&self, pull: &Pull<'_>) -> Result<PathBuf, ImageError> {
        let disk = |source| ImageError::Disk { image: pull.name.to_owned(), source };
        let (manifest, digest) = pull.manifest_for(machine::architecture()).await?;
        let tree = self.inner.trees.path_of(&pull.id_of(&digest));
        if !tree.exists() {
            let partial = self.inner.blobs.partial();
            fs::create_dir(&partial).map_err(disk)?;
            let _cleanup = RemoveOnDrop(&partial);
            let mut left = TREE_BYTES_MAX;
            for layer in &manifest.layers {
                let file = pull.file_of(layer).await?;
                let (layer, root) = (layer.clone(), partial.clone());
                let added =
                    tokio::task::spawn_blocking(move || add(&root, &layer, file, left, Owners::OfArchive))
                        .await;
                left = added.map_err(io::Error::other).flatten().map_err(|source| unpacked(pull, source))?;
            }
            sync(&partial).await.map_err(disk)?;
            match isopod_fs::rename_unsynced(&partial, &tree) {
                // A concurrent pull created it under another reference.
                Err(_) if tree.exists() => {}
                other => other.map_err(disk)?,
            }
        }
        self.inner.trees.remember(pull, &tree, &self.inner.blobs.partial()).map_err(disk)?;
        Ok(tree)
    }
}

/// Syncs an unpacked image before it is renamed into place. Unlike a blob it is never verified again, so files that a
/// power loss left empty would be served. A lost rename only causes another pull.
pub(crate) async fn sync(root: &Path) -> io::Result<()> {
    let root = root.to_owned();
    tokio::task::spawn_blocking(move || isopod_node_pod::dirs::sync_tree(&root)).await?
}

/// Replaces the colon, which is a separator in mount specifications.
fn file_name(digest: &str) -> String {
    digest.replace(':', "-")
}

/// Classifies an unpacking error: OS errors are disk errors, and all others are caused by the layer's content.
pub(crate) fn unpacked(pull: &Pull<'_>, source: io::Error) -> ImageError {
    let image = pull.name.to_owned();
    match source.raw_os_error() {
        Some(_) => ImageError::Disk { image, source },
        None => ImageError::Layout { image, reason: format!("failed to unpack its layers: {source}") },
    }
}

/// Applies a layer on top of `root`. Returns what remains of the budget of `left` bytes.
pub(crate) fn add(
    root: &Path,
    layer: &OciDescriptor,
    mut file: File,
    left: u64,
    owners: Owners,
) -> io::Result<u64> {
    // Canonical, like the paths that are compared with it.
    let root = &fs::canonicalize(root)?;
    let Ok(archive) = layout::tar(layer) else {
        let title = layer.annotations.as_ref().and_then(|annotations| annotations.get(TITLE));
        let name = title.map_or_else(|| file_name(&layer.digest).into(), |title| inside(Path::new(title)));
        if name.as_os_str().is_empty() {
            return Err(io::Error::other(format!("the layer {} has no file name", layer.digest)));
        }
        io::Seek::rewind(&mut file)?;
        let size = io::copy(&mut file, &mut create_over(root, &name)?)?;
        return left
            .checked_sub(size + name.components().count() as u64 * ENTRY_BYTES)
            .ok_or_else(|| io::Error::other(format!("more than {left} bytes")));
    };
    // Apply whiteouts first, regardless of their position in the archive.
    each_entry(&mut file, archive.compression, left, owners, |entry| match entry.path() {
        Ok(path) => apply_whiteout(root, &inside(&path)),
        Err(error) => Err(error),
    })?;
    let mut taken = 0;
    each_entry(&mut file, archive.compression, left, owners, |entry| {
        let path = inside(&entry.path()?);
        // Count the missing parent directories, which are created too.
        let made = path.ancestors().take_while(|part| fs::symlink_metadata(root.join(part)).is_err()).count();
        taken = entry.size().saturating_add(made as u64 * ENTRY_BYTES).saturating_add(taken);
        if taken > left {
            return Err(io::Error::other(format!("more than {left} bytes")));
        }
        let is_hidden = is_whiteout(&path);
        let kind = entry.header().entry_type();
        let is_wanted = matches!(
            kind,
            EntryType::Regular
                | EntryType::Continuous
                | EntryType::GNUSparse
                | EntryType::Directory
                | EntryType::Symlink
                | EntryType::Link
        );
        if is_wanted && !is_hidden {
            entry.unpack_in(root)?;
        }
        Ok(())
    })?;
    Ok(left.saturating_sub(taken))
}

/// Creates the file `name` in `root`, replacing any parent that is not a real directory: a symlink could point
/// anywhere.
fn create_over(root: &Path, name: &Path) -> io::Result<File> {
    let mut path = root.to_owned();
    for directory in name.parent().into_iter().flatten() {
        path.push(directory);
        if !fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir()) {
            remove(&path)?;
            fs::create_dir(&path)?;
        }
    }
    let path = root.join(name);
    remove(&path)?;
    File::create_new(path)
}

/// Visits each entry of an archive, from its start. Fails if it unpacks to more than `limit` bytes.
fn each_entry(
    file: &mut File,
    compression: Compression,
    limit: u64,
    owners: Owners,
    visit: impl FnMut(&mut tar::Entry<'_, BoundedReader<'static>>) -> io::Result<()>,
) -> io::Result<()> {
    io::Seek::rewind(file)?;
    layer::each_entry(io::BufReader::new(file.try_clone()?), compression, limit, owners, visit)
}

fn is_whiteout(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(WHITEOUT.as_bytes()))
}

/// Strips the components that could escape the target directory.
fn inside(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

/// If `marker` is a whiteout file, removes the entries that it deletes.
fn apply_whiteout(root: &Path, marker: &Path) -> io::Result<()> {
    let name = marker.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let Some(hidden) = name.strip_prefix(WHITEOUT) else { return Ok(()) };
    let parent = root.join(marker.parent().unwrap_or(Path::new("")));
    // A symlink from a lower layer may point anywhere.
    let parent = match fs::canonicalize(parent) {
        Ok(parent) if parent.starts_with(root) => parent,
        _ => return Ok(()),
    };
    if name == format!("{WHITEOUT}{OPAQUE}") {
        for entry in fs::read_dir(&parent)? {
            remove(&entry?.path())?;
        }
        return Ok(());
    }
    if inside(Path::new(hidden)) == Path::new(hidden) { remove(&parent.join(hidden)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn layer(entries: &[(&str, Option<&str>)]) -> File {
        let mut archive = tar::Builder::new(tempfile::tempfile().unwrap());
        for (path, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            match content {
                Some(content) => {
                    header.set_size(content.len() as u64);
                    archive.append_data(&mut header, path, content.as_bytes()).unwrap();
                }
                None => {
                    header.set_size(0);
                    header.set_entry_type(EntryType::Symlink);
                    archive.append_link(&mut header, path, "/").unwrap();
                }
            }
        }
        archive.into_inner().unwrap()
    }

    fn descriptor(kind: &str) -> OciDescriptor {
        OciDescriptor { media_type: kind.to_owned(), digest: "sha256:0".to_owned(), ..Default::default() }
    }

    fn add_all(root: &Path, layers: Vec<File>) -> io::Result<u64> {
        let plain = descriptor("application/vnd.oci.image.layer.v1.tar");
        layers.into_iter().try_fold(1 << 20, |left, file| add(root, &plain, file, left, Owners::OfArchive))
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_layer_overlays_lower_ones_and_applies_its_whiteouts() {
        let directory = TempDir::new().unwrap();
        // As when the node's directory is reached through a symlink.
        let root = directory.path().join("link");
        fs::create_dir(directory.path().join("real")).unwrap();
        symlink("real", &root).unwrap();
        let below = layer(&[("a", Some("old")), ("b", Some("b")), ("d/x", Some("x")), ("e/y", Some("y"))]);
        let above = layer(&[
            ("a", Some("new")),
            ("e/z", Some("z")),
            (".wh.b", Some("")),
            (".wh.never", Some("")),
            ("e/.wh..wh..opq", Some("")),
        ]);
        add_all(&root, vec![below, above]).unwrap();
        assert_eq!(names(&root), ["a", "d", "e"]);
        assert_eq!(names(&root.join("e")), ["z"], "also what the same layer said before");
        assert_eq!(fs::read_to_string(root.join("a")).unwrap(), "new");
    }

    #[test]
    fn nothing_outside_is_touched() {
        let directory = TempDir::new().unwrap();
        let outside = TempDir::new().unwrap();
        fs::write(outside.path().join("kept"), "").unwrap();
        let root = fs::canonicalize(directory.path()).unwrap();
        let to_outside = format!("out{}/.wh.kept", outside.path().display());
        let through_link = format!("out{}/new", outside.path().display());
        let added = add_all(
            &root,
            vec![layer(&[("out", None)]), layer(&[(&to_outside, Some("")), (".wh...", Some(""))])],
        );
        added.unwrap();
        assert_eq!(names(outside.path()), ["kept"]);
        assert!(root.exists());
        // The write is either rejected or skipped.
        let _ = add_all(&root, vec![layer(&[(&through_link, Some("x"))])]);
        assert_eq!(names(outside.path()), ["kept"]);
    }

    #[test]
    fn a_layer_that_is_no_archive_is_a_file() {
        let directory = TempDir::new().unwrap();
        let mut named = descriptor("application/octet-stream");
        named.annotations = Some([(TITLE.to_owned(), "../models/a.bin".to_owned())].into());
        let file = || {
            let mut file = tempfile::tempfile().unwrap();
            io::Write::write_all(&mut file, b"bytes").unwrap();
            file
        };
        assert_eq!(
            add(directory.path(), &named, file(), 10_000, Owners::OfArchive).unwrap(),
            10_000 - 5 - 2 * ENTRY_BYTES
        );
        add(directory.path(), &descriptor("application/octet-stream"), file(), 10_000, Owners::OfArchive)
            .unwrap();
        assert_eq!(names(directory.path()), ["models", "sha256-0"]);
        assert_eq!(fs::read(directory.path().join("models/a.bin")).unwrap(), b"bytes");
    }

    #[test]
    fn a_layer_that_is_a_file_follows_no_link_of_the_layers_below() {
        let outside = TempDir::new().unwrap();
        let kept = outside.path().join("kept");
        fs::write(&kept, "as it was").unwrap();
        for title in ["folder/kept", "folder/new/file", "file"] {
            let root = TempDir::new().unwrap();
            symlink(outside.path(), root.path().join("folder")).unwrap();
            symlink(&kept, root.path().join("file")).unwrap();
            let mut named = descriptor("application/octet-stream");
            named.annotations = Some([(TITLE.to_owned(), title.to_owned())].into());
            add(root.path(), &named, tempfile::tempfile().unwrap(), 1 << 20, Owners::OfArchive).unwrap();
            assert_eq!(fs::read(root.path().join(title)).unwrap(), b"");
            assert_eq!(names(outside.path()), ["kept"]);
            assert_eq!(fs::read_to_string(&kept).unwrap(), "as it was");
        }
    }

    #[test]
    fn a_layer_that_unpacks_to_too_much_is_refused() {
        let directory = TempDir::new().unwrap();
        let large = layer(&[("a", Some(&"x".repeat(2 << 20)))]);
        assert!(add_all(directory.path(), vec![large]).is_err());
    }
}
