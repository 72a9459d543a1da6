//! Garbage-collects images that no container uses.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isopod_node_pod::dirs::remove;

use crate::{Images, lock};

/// What came later than this may be of a container that is about to start, as with the kubelet.
const YOUNG: Duration = Duration::from_secs(120);

/// What of a node's images is in use.
#[derive(Debug, Default)]
pub struct ImagesInUse {
    /// Digests of components that containers run.
    pub components: HashSet<String>,
    /// Folders that volumes lead to.
    pub trees: HashSet<PathBuf>,
}

impl Images {
    /// Deletes the images that are not `used`. Returns how many bytes that gave. Blocks on the disk.
    pub fn remove_unused(&self, used: &ImagesInUse) -> io::Result<u64> {
        let mut freed = 0;
        let has_just_come = |digest: &str| self.inner.blobs.path(digest).is_some_and(|path| is_young(&path));
        let is_needed = |digest: &String| used.components.contains(digest) || has_just_come(digest);
        // A bundle that shares a module with a running container stays too.
        lock(&self.inner.bundles).retain(|_, it| it.digests().any(is_needed) || is_young(it.directory()));
        let bundles = lock(&self.inner.bundles).clone();
        let gone: Vec<_> = lock(&self.inner.known)
            .extract_if(|_, image| !is_needed(&image.digest) && !bundles.contains_key(&image.id))
            .map(|(_, image)| image)
            .collect();
        for image in &gone {
            remove(&self.inner.blobs.reference(&image.reference))?;
        }
        // By what is on the disk, since no reference leads to what a tag meant before it was moved.
        let named = self.all();
        let kept = named.iter().map(|image| &image.digest).chain(&used.components);
        let kept = kept.chain(bundles.values().flat_map(|bundle| bundle.digests()));
        let kept: HashSet<PathBuf> = kept.filter_map(|digest| self.inner.blobs.path(digest)).collect();
        let blobs =
            self.inner.blobs.all()?.into_iter().filter(|blob| !kept.contains(blob) && !is_young(blob));
        let trees = self.inner.trees.all()?;
        let bundles: HashSet<&Path> = bundles.values().map(|bundle| bundle.directory()).collect();
        let trees = trees.into_iter().filter(|tree| !bundles.contains(tree.as_path()));
        let trees = trees.filter(|tree| !used.trees.contains(tree) && !is_young(tree));
        for path in blobs.chain(trees) {
            freed += size(&path);
            remove(&path)?;
        }
        self.inner.trees.forget_gone()?;
        Ok(freed)
    }
}

fn is_young(path: &Path) -> bool {
    let changed = fs::metadata(path).and_then(|meta| meta.modified());
    changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < YOUNG))
}

/// What a file, or a folder with all that is in it, takes.
fn size(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => {
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| size(&entry.path())).sum()
        }
        Ok(meta) => meta.len(),
        Err(_) => 0,
    }
}
