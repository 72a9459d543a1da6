//! Creates, syncs, walks and removes directory trees that containers or images have written.
//!
//! Such a tree may be deeper than the limits on paths, stack and open files, and a directory may be replaced by a
//! symlink at any time. So the walk uses descriptors, has a bounded depth, and follows no links.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, Dir, DirEntry, FileType, Mode, OFlags, Stat, openat, renameat, statat, unlinkat,
};
use rustix::io::Errno;

/// Maximum directory levels that are open at a time during a removal.
const REMOVED_AT_ONCE: usize = 16;
/// The maximum depth of [`visit`].
const DEPTH_MAX: usize = 256;

fn open(from: impl AsFd, name: impl rustix::path::Arg) -> Result<Dir, Errno> {
    Dir::new(openat(from, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?)
}

fn next(directory: &mut Dir) -> Result<Option<DirEntry>, Errno> {
    let is_own = |entry: &DirEntry| matches!(entry.file_name().to_bytes(), b"." | b"..");
    directory.find(|entry| !entry.as_ref().is_ok_and(is_own)).transpose()
}

/// The names in a directory that the node owns; empty if it does not exist. Blocks on the disk.
pub fn names(directory: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Syncs the files and directories of a tree that no container can change yet. Blocks on the disk.
#[doc(hidden)]
pub fn sync_tree(root: &Path) -> io::Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let file = match fs::File::open(&path) {
            // An image may deny reading to the owner; the node then cannot serve the file either.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => continue,
            file => file?,
        };
        file.sync_all()?;
        if file.metadata()?.is_dir() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if entry.file_type().map(|kind| kind.is_dir() || kind.is_file())? {
                    pending.push(entry.path());
                }
            }
        }
    }
    Ok(())
}

/// Removes a file, a link or a directory tree, if it exists. Blocks on the disk.
pub fn remove(path: &Path) -> io::Result<()> {
    let top = match open(CWD, path) {
        Err(Errno::NOENT) => return Ok(()),
        Err(Errno::NOTDIR | Errno::LOOP) => return fs::remove_file(path),
        top => top?,
    };
    while empty(top.fd()?, open(top.fd()?, ".")?, 1)? {}
    match fs::remove_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Empties `directory`, moving subdirectories that are too deep up into `top`. Returns whether any were moved.
fn empty(top: BorrowedFd<'_>, mut directory: Dir, depth: usize) -> Result<bool, Errno> {
    let mut has_moved = false;
    while let Some(entry) = next(&mut directory)? {
        let (here, name) = (directory.fd()?, entry.file_name());
        let gone = match unlinkat(here, name, AtFlags::empty()) {
            Err(Errno::ISDIR) if depth == REMOVED_AT_ONCE => {
                has_moved = true;
                renameat(here, name, top, uuid::Uuid::new_v4().to_string())
            }
            Err(Errno::ISDIR) => open(here, name).and_then(|inner| {
                has_moved |= empty(top, inner, depth + 1)?;
                unlinkat(here, name, AtFlags::REMOVEDIR)
            }),
            other => other,
        };
        gone.or_else(|error| if error == Errno::NOENT { Ok(()) } else { Err(error) })?;
    }
    Ok(has_moved)
}

/// How a [`visit`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VisitOutcome {
    /// All entries were visited.
    All,
    /// The callback stopped the walk.
    Enough,
    /// The tree is more than 256 levels deep.
    TooDeep,
}

/// Calls `is_enough` for each entry below `directory` until it returns true. Skips mounts, and entries that are removed
/// during the walk. Blocks on the disk.
pub fn visit(directory: &Path, mut is_enough: impl FnMut(&Stat) -> bool) -> VisitOutcome {
    // The top directory belongs to the node, so it may be reached through a link.
    let Ok(top) = open(CWD, directory.join(".")) else { return VisitOutcome::All };
    let Ok(disk) = top.stat().map(|top| top.st_dev) else { return VisitOutcome::All };
    let mut stack = vec![top];
    while let Some(directory) = stack.last_mut() {
        let (Ok(Some(entry)), Ok(here)) = (next(directory), directory.fd()) else {
            stack.pop();
            continue;
        };
        let found = statat(here, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW);
        let Some(found) = found.ok().filter(|found| found.st_dev == disk) else { continue };
        if is_enough(&found) {
            return VisitOutcome::Enough;
        }
        if FileType::from_raw_mode(found.st_mode).is_dir() {
            let inner = open(here, entry.file_name());
            if stack.len() > DEPTH_MAX {
                return VisitOutcome::TooDeep;
            }
            stack.extend(inner);
        }
    }
    VisitOutcome::All
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::mkdirat;
    use tempfile::TempDir;

    use super::*;

    /// Creates `levels` nested directories with long names; the innermost holds a link to `outside`.
    fn nested(levels: usize, outside: &Path) -> TempDir {
        let (top, name) = (TempDir::new().unwrap(), "n".repeat(200));
        let mut directory = open(CWD, top.path()).unwrap();
        for _ in 0..levels {
            mkdirat(directory.fd().unwrap(), &name, Mode::RWXU).unwrap();
            directory = open(directory.fd().unwrap(), &name).unwrap();
        }
        rustix::fs::symlinkat(outside, directory.fd().unwrap(), "link").unwrap();
        top
    }

    #[test]
    fn a_tree_of_any_depth_is_removed_without_following_links() {
        let outside = TempDir::new().unwrap();
        fs::write(outside.path().join("kept"), "").unwrap();
        for levels in [0, REMOVED_AT_ONCE, 30_000] {
            let top = nested(levels, outside.path());
            remove(top.path()).unwrap();
            assert!(!top.path().exists());
            remove(top.path()).unwrap();
        }
        let link = outside.path().join("link");
        symlink(outside.path(), &link).unwrap();
        remove(&link).unwrap();
        assert!(outside.path().join("kept").exists() && !link.exists());
    }

    #[test]
    fn a_visit_goes_beyond_the_longest_path_and_says_where_it_ends() {
        for (levels, expected) in [(DEPTH_MAX, VisitOutcome::All), (DEPTH_MAX + 1, VisitOutcome::TooDeep)] {
            let (top, mut count) = (nested(levels, Path::new("/")), 0);
            let visited = visit(top.path(), |_| {
                count += 1;
                false
            });
            assert_eq!((visited, count), (expected, DEPTH_MAX + 1));
        }
    }
}
