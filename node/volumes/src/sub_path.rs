//! Opens a `subPath` of a volume safely.
//!
//! A container may replace a directory in the volume with a symlink at any time. So the kernel resolves the path
//! without leaving the volume (`RESOLVE_BENEATH`), and later users go through the descriptor, never the path.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path};

use isopod_node_pod::mount::PinnedPath;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, openat, openat2};
use rustix::io::Errno;

/// Opens `sub_path` inside `volume`, creating it if `missing` allows. Symlinks within the volume are followed.
pub(crate) fn part(
    volume: &Path,
    sub_path: &str,
    missing: Missing,
    takes: MountSupport,
) -> Result<PinnedPath, String> {
    let describe = |error: Errno| match error {
        Errno::NOTDIR if takes == MountSupport::Folders => {
            format!("subPath {sub_path:?} is not a directory, which a WebAssembly container requires")
        }
        Errno::XDEV | Errno::LOOP => format!("subPath {sub_path:?} resolves outside the volume"),
        error => format!("subPath {sub_path:?}: {}", io::Error::from(error)),
    };
    let stays = |part: Component<'_>| matches!(part, Component::Normal(_) | Component::CurDir);
    if !Path::new(sub_path).components().all(stays) {
        return Err(format!("subPath {sub_path:?} must be a relative path without \"..\""));
    }
    let volume = openat(CWD, volume, DIRECTORY_FLAGS, Mode::empty()).map_err(describe)?;
    let kind = if takes == MountSupport::Folders { DIRECTORY_FLAGS } else { ANYTHING };
    let found = match find(&volume, sub_path, kind) {
        Err(Errno::NOENT) if missing == Missing::Create => make(&volume, sub_path),
        other => other,
    };
    found.map(PinnedPath::new).map_err(describe)
}

fn find(volume: &OwnedFd, sub_path: &str, kind: OFlags) -> Result<OwnedFd, Errno> {
    let within = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let mut tries = 0;
    loop {
        match openat2(volume, sub_path, kind, Mode::empty(), within) {
            // A concurrent rename kept the kernel from verifying that the path stayed inside.
            Err(Errno::AGAIN) if tries < TRIES => tries += 1,
            other => return other,
        }
    }
}

/// Creates the missing directories of the path, with the volume's own permissions. Follows no symlinks.
fn make(volume: &OwnedFd, sub_path: &str) -> Result<OwnedFd, Errno> {
    let permissions = Mode::from_raw_mode(fstat(volume)?.st_mode);
    let mut directory = openat(volume, ".", DIRECTORY_FLAGS, Mode::empty())?;
    for part in Path::new(sub_path).components() {
        let Component::Normal(part) = part else { continue };
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        directory = match mkdirat(&directory, part, permissions) {
            Ok(()) => {
                let made = openat(&directory, part, flags, Mode::empty())?;
                // Override the umask.
                fchmod(&made, permissions)?;
                made
            }
            Err(Errno::EXIST) => openat(&directory, part, flags | OFlags::PATH, Mode::empty())?,
            Err(error) => return Err(error),
        };
    }
    Ok(directory)
}

/// What a container can mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountSupport {
    /// Only directories, as for WebAssembly containers.
    Folders,
    /// Directories and files, as for Docker containers.
    Files,
}

/// How to handle missing path components.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Create them.
    Create,
    /// Fail.
    Fail,
}

const ANYTHING: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);
/// Flags for holding a directory open.
pub(crate) const DIRECTORY_FLAGS: OFlags = ANYTHING.union(OFlags::DIRECTORY);
/// Retries for a path that changes while it is resolved.
const TRIES: usize = 16;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::sync::atomic::{AtomicBool, Ordering};

    use tempfile::TempDir;

    use super::*;

    fn directory(volume: &Path, sub_path: &str, missing: Missing) -> Result<PinnedPath, String> {
        part(volume, sub_path, missing, MountSupport::Folders)
    }

    fn names(directory: &PinnedPath) -> Vec<String> {
        let entries = fs::read_dir(directory.path()).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_sub_path_stays_in_its_volume() {
        let volume = TempDir::new().unwrap();
        let volume = volume.path();
        let made = directory(volume, "a/./b", Missing::Create).unwrap();
        fs::write(volume.join("a/b/inside"), "").unwrap();
        assert_eq!(names(&made), ["inside"]);
        symlink("/", volume.join("out")).unwrap();
        fs::write(volume.join("file"), "").unwrap();
        for path in ["..", "a/../..", "/etc", "out", "out/etc", "file", "file/x"] {
            assert!(directory(volume, path, Missing::Create).is_err(), "{path}");
        }
        assert!(directory(volume, "absent", Missing::Fail).is_err());
        symlink("a/b", volume.join("in")).unwrap();
        assert_eq!(names(&directory(volume, "in", Missing::Fail).unwrap()), ["inside"]);
        let file = part(volume, "in/inside", Missing::Fail, MountSupport::Files).unwrap();
        assert!(fs::metadata(file.path()).unwrap().is_file());
    }

    #[test]
    fn what_is_made_has_the_rights_of_the_volume() {
        let volume = TempDir::new().unwrap();
        fs::set_permissions(volume.path(), fs::Permissions::from_mode(0o2777)).unwrap();
        let made = directory(volume.path(), "a/b", Missing::Create).unwrap();
        assert_eq!(fs::metadata(made.path()).unwrap().permissions().mode() & 0o7777, 0o2777);
    }

    #[test]
    fn replacing_a_directory_with_a_link_later_changes_nothing() {
        let volume = TempDir::new().unwrap();
        let (volume, outside) = (volume.path(), TempDir::new().unwrap());
        fs::write(outside.path().join("secret"), "").unwrap();
        let held = directory(volume, "a", Missing::Create).unwrap();
        fs::write(volume.join("a/inside"), "").unwrap();
        isopod_fs::rename(&volume.join("a"), &volume.join("b")).unwrap();
        symlink(outside.path(), volume.join("a")).unwrap();
        assert_eq!(names(&held), ["inside"]);
    }

    /// One thread keeps swapping a directory with a symlink that leaves the volume. Every successful lookup must be
    /// inside.
    #[test]
    fn a_race_of_links_never_leads_out() {
        let (volume, outside) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let volume = volume.path().to_owned();
        fs::create_dir_all(outside.path().join("deep/secret")).unwrap();
        fs::create_dir_all(volume.join("way/deep/inside")).unwrap();
        symlink(outside.path(), volume.join("link")).unwrap();
        let is_over = AtomicBool::new(false);
        std::thread::scope(|threads| {
            threads.spawn(|| {
                let (way, link) = (volume.join("way"), volume.join("link"));
                while !is_over.load(Ordering::Relaxed) {
                    rustix::fs::renameat_with(CWD, &way, CWD, &link, rustix::fs::RenameFlags::EXCHANGE)
                        .unwrap();
                }
            });
            let mut found = 0;
            for _ in 0..200_000 {
                if let Ok(held) = directory(&volume, "way/deep", Missing::Fail) {
                    found += 1;
                    assert_eq!(names(&held), ["inside"]);
                }
            }
            is_over.store(true, Ordering::Relaxed);
            assert!(found > 0, "the folder is there half of the time");
        });
    }
}
