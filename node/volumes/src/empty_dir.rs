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
    folder: &Path,
    source: &EmptyDirVolumeSource,
    group: Option<u32>,
    memory_limit: Option<u64>,
) -> io::Result<()> {
    let size = limit(source).into_iter().chain(memory_limit).min();
    let is_new = !folder.exists();
    fs::create_dir_all(folder)?;
    let is_mounted = is_in_memory(source) && !is_mount(folder)? && mount_memory(folder, size)?;
    if is_mounted {
        fs::write(mark(folder), "")?;
    }
    if is_new || is_mounted {
        fs::set_permissions(folder, fs::Permissions::from_mode(OPEN))?;
        ownership::give(folder, group)?;
    }
    Ok(())
}

fn is_in_memory(source: &EmptyDirVolumeSource) -> bool {
    source.medium.as_deref() == Some("Memory")
}

/// The path of a marker file next to the directory, which records that it was a tmpfs. Volume names cannot contain
/// dots.
fn mark(folder: &Path) -> PathBuf {
    folder.with_extension("memory")
}

/// Whether a memory-backed volume has been unmounted, leaving only its mount point.
pub(crate) fn is_lost(folder: &Path, source: &EmptyDirVolumeSource) -> bool {
    is_in_memory(source) && mark(folder).exists() && is_mount(folder).is_ok_and(|is_mount| !is_mount)
}

/// Mounts a tmpfs. Returns false if this process may not mount, in which case the volume is stored on disk.
fn mount_memory(folder: &Path, limit: Option<u64>) -> io::Result<bool> {
    let size = limit.map_or_else(CString::default, |bytes| {
        let files = (bytes / BYTES_OF_A_FILE).max(FILES_MIN);
        CString::new(format!("size={bytes},nr_inodes={files}")).expect("a number has no zero byte")
    });
    match mount("tmpfs", folder, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, size.as_c_str()) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::PERM) => {
            tracing::warn!(folder = %folder.display(), "emptyDir with medium Memory is stored on disk: mounting tmpfs needs root");
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether a different file system is mounted on the directory.
pub(crate) fn is_mount(folder: &Path) -> io::Result<bool> {
    let above = folder.parent().unwrap_or(folder);
    Ok(fs::metadata(folder)?.dev() != fs::metadata(above)?.dev())
}

/// The bytes used by the memory-backed volumes in the pod directory `pod`.
pub(crate) fn bytes_in_memory(pod: &Path) -> u64 {
    let folders = fs::read_dir(pod).into_iter().flatten().flatten().map(|volume| volume.path());
    let marked = folders.filter(|folder| folder.is_dir() && mark(folder).exists());
    let mounts = marked.filter(|folder| is_mount(folder).unwrap_or(false));
    mounts.filter_map(|folder| Storage::read(&folder)).map(|storage| storage.used_bytes()).sum()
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
    fn a_folder_is_open_to_every_user_and_stays_as_it_is_made() {
        let folders = TempDir::new().unwrap();
        let folder = folders.path().join("pod/v");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        make(&folder, &EmptyDirVolumeSource::default(), None, None).unwrap();
        assert_eq!(mode(&folder), 0o777);
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o700)).unwrap();
        make(&folder, &EmptyDirVolumeSource::default(), None, None).unwrap();
        assert_eq!(mode(&folder), 0o700, "a container's own choice");
        remove_all(&folders.path().join("pod")).unwrap();
        remove_all(&folders.path().join("pod")).unwrap();
        assert!(!folder.exists());
    }
}
