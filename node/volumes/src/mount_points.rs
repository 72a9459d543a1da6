//! Computes mount paths in a container, and creates the mount points of nested mounts.

use std::path::{Component, Path, PathBuf};

use isopod_node_pod::mount::{Access, Mount};
use k8s_openapi::api::core::v1::VolumeMount;

use crate::MountSupport;
use crate::mounted::Plugin;
use crate::sub_path::{self, Missing};

/// The normalized `mountPath`: absolute, without `.`, `..` or redundant slashes.
pub(crate) fn of(mount: &VolumeMount) -> PathBuf {
    let mut place = PathBuf::from("/");
    for part in Path::new(&mount.mount_path).components() {
        match part {
            Component::Normal(name) => place.push(name),
            Component::ParentDir => _ = place.pop(),
            _ => {}
        }
    }
    place
}

/// The normalized `mountPath` as a string.
pub(crate) fn guest_path(mount: &VolumeMount) -> String {
    of(mount).to_string_lossy().into_owned()
}

/// Creates an empty mount point for each nested mount in its parent mount. Touches the disk only if there are nested
/// mounts.
pub(crate) fn make_nested(mounts: &[(Mount, Plugin)], takes: MountSupport) {
    for (inner, _) in mounts {
        let around = mounts.iter().filter_map(|(outer, plugin)| {
            let relative = Path::new(&inner.guest_path).strip_prefix(&outer.guest_path).ok()?.to_str()?;
            (!relative.is_empty()).then_some((outer, plugin, relative))
        });
        let Some((outer, plugin, relative)) = around.min_by_key(|(.., relative)| relative.len()) else {
            continue;
        };
        let is_wanted = match takes {
            // So that a guest sees it when listing the parent.
            MountSupport::Folders => outer.access == Access::ReadWrite,
            // The daemon creates it itself in writable volumes.
            MountSupport::Files => plugin.is_in_table() && inner.host_path.is_dir(),
        };
        // Not fatal: a guest works without it, and the daemon reports a missing mount point.
        if is_wanted
            && let Err(error) =
                sub_path::part(&outer.host_path, relative, Missing::Create, MountSupport::Files)
        {
            tracing::debug!(
                path = inner.guest_path,
                error,
                "failed to create the mount point of a nested mount"
            );
        }
    }
}
