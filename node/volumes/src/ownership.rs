//! Applies a pod's `fsGroup` to its volumes.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::Pod;

/// Read, write and search permission for the group, plus setgid so that it owns new files.
const FOR_GROUP: u32 = 0o2770;

/// The pod's `fsGroup`, if it has one.
pub(crate) fn group(pod: &Pod) -> Option<u32> {
    let group = spec(pod).security_context.as_ref()?.fs_group?;
    u32::try_from(group).ok()
}

/// Makes the group own a directory and everything created in it later. Does nothing if it already does, or without
/// root: a WebAssembly container has no groups.
pub(crate) fn give(directory: &Path, group: Option<u32>) -> io::Result<()> {
    let Some(group) = group.filter(|_| rustix::process::geteuid().is_root()) else { return Ok(()) };
    let data = fs::metadata(directory)?;
    if data.gid() == group && data.mode() & FOR_GROUP == FOR_GROUP {
        return Ok(());
    }
    lchown(directory, None, Some(group))?;
    // After the chown, which may clear the setgid bit.
    fs::set_permissions(directory, fs::Permissions::from_mode(data.mode() | FOR_GROUP))
}

/// Lets the group read a file that the node created.
pub(crate) fn let_read(file: &Path, mode: u32, group: Option<u32>) -> io::Result<()> {
    let Some(group) = group.filter(|_| rustix::process::geteuid().is_root()) else { return Ok(()) };
    lchown(file, None, Some(group))?;
    fs::set_permissions(file, fs::Permissions::from_mode(mode | 0o440))
}
