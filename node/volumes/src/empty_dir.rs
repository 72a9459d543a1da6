//! Creates and removes `emptyDir` volumes, on disk or in tmpfs.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use isopod_node_pod::dirs;
use isopod_node_pod::machine::Storage;
use isopod_spec::quantity::Amount;
use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::ownership;

/// World-writable, for any user in a container.
pub(crate) const OPEN: u32 = 0o777;
/// Approximate kernel memory per tmpfs file, even an empty one. The volume's size limit does not cover it.
const BYTES_OF_A_FILE: u64 = 1024;
/// Minimum inode limit of a memory-backed volume.
const FILES_MIN: u64 = 1024;

/// Creates the directory if it is missing, always writable by `group`. A memory-backed volume is also limited to the
/// pod's `memory_limit`.
pub(crate) fn make(
    directory: &Path,
    source: &EmptyDirVolumeSource,
    group: Option<u32>,
    memory_limit: Option<u64>,
) -> io::Result<()> {
    let size = limit(source).into_iter().chain(memory_limit).min();
    let is_new = !directory.exists();
    fs::create_dir_all(directory)?;
    let is_mounted = is_in_memory(source) && !is_mount(directory)? && mount_memory(directory, size)?;
    if is_mounted {
        fs::write(mark(directory), "")?;
    }
    if is_new || is_mounted {
        fs::set_permissions(directory, fs::Permissions::from_mode(OPEN))?;
        ownership::give(directory, group)?;
    }
    Ok(())
}

fn is_in_memory(source: &EmptyDirVolumeSource) -> bool {
    source.medium.as_deref() == Some("Memory")
}

/// The path of a marker file next to the directory, which records that it was a tmpfs. Volume names cannot contain
/// dots.
fn mark(directory: &Path) -> PathBuf {
    directory.with_extension("memory")
}

/// Whether a memory-backed volume has been unmounted, leaving only its mount point.
pub(crate) fn is_lost(directory: &Path, source: &EmptyDirVolumeSource) -> bool {
    is_in_memory(source) && mark(directory).exists() && is_mount(directory).is_ok_and(|is_mount| !is_mount)
}

/// Mounts a tmpfs. Returns false if this process may not mount, in which case the volume is stored on disk.
fn mount_memory(directory: &Path, limit: Option<u64>) -> io::Result<bool> {
    let size = limit.map_or_else(CString::default, |bytes| {
        let files = (bytes / BYTES_OF_A_FILE).max(FILES_MIN);
        CString::new(format!("size={bytes},nr_inodes={files}")).expect("a number has no zero byte")
    });
    match mount("tmpfs", directory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, size.as_c_str()) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::PERM) => {
            tracing::warn!(folder = %directory.display(), "emptyDir with medium Memory is stored on disk: mounting tmpfs needs root");
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether a different file system is mounted on the directory.
pub(crate) fn is_mount(directory: &Path) -> io::Result<bool> {
    let above = directory.parent().unwrap_or(directory);
    Ok(fs::metadata(directory)?.dev() != fs::metadata(above)?.dev())
}

/// The bytes used by the memory-backed volumes in the pod directory `pod`.
pub(crate) fn bytes_in_memory(pod: &Path) -> u64 {
    let directories = fs::read_dir(pod).into_iter().flatten().flatten().map(|volume| volume.path());
    let marked = directories.filter(|directory| directory.is_dir() && mark(directory).exists());
    let mounts = marked.filter(|directory| is_mount(directory).unwrap_or(false));
    mounts.filter_map(|directory| Storage::read(&directory)).map(|storage| storage.used_bytes()).sum()
}

/// Deletes the pod directory `pod` with all its volumes.
pub(crate) fn remove_all(pod: &Path) -> io::Result<()> {
    let volumes = match fs::read_dir(pod) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for volume in volumes {
        let volume = volume?.path();
        if volume.is_dir() && is_mount(&volume)? {
            unmount(&volume, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
        }
    }
    dirs::remove(pod)
}

/// The size limit in bytes, if there is one.
pub(crate) fn limit(source: &EmptyDirVolumeSource) -> Option<u64> {
    let amount = Amount::try_from(source.size_limit.as_ref()?).ok()?;
    u64::try_from(amount.value()).ok().filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_directory_is_created_world_writable_and_keeps_later_modes() {
        let parent = TempDir::new().unwrap();
        let directory = parent.path().join("pod/v");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        make(&directory, &EmptyDirVolumeSource::default(), None, None).unwrap();
        assert_eq!(mode(&directory), 0o777);
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700)).unwrap();
        make(&directory, &EmptyDirVolumeSource::default(), None, None).unwrap();
        assert_eq!(mode(&directory), 0o700, "a container's own choice");
        remove_all(&parent.path().join("pod")).unwrap();
        remove_all(&parent.path().join("pod")).unwrap();
        assert!(!directory.exists());
    }
}
