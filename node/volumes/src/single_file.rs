//! Mounts single files of projected volumes into WebAssembly containers.
//!
//! A guest can mount only directories. So it gets a private read-only directory at the parent of the `mountPath`,
//! holding only the files mounted there.

use std::fs;
use std::io;
use std::path::Path;

use isopod_node_pod::env::Inputs;
use isopod_node_pod::mount::{Access, Mount};
use k8s_openapi::api::core::v1::VolumeMount;

use crate::sub_path::{self, Missing};
use crate::{COPIES, MountSupport, Volumes, atomic_writer, mount_points, termination_message};

impl Volumes {
    /// Returns a directory mount that exposes the file `part` of a volume's `copy` at its mount path; `None` if it is
    /// not a file.
    pub(crate) fn single_file(
        &self,
        copy: &Path,
        part: &str,
        inputs: &Inputs<'_>,
        mount: &VolumeMount,
    ) -> Result<Option<Mount>, String> {
        let found = sub_path::part(copy, part, Missing::Fail, MountSupport::Files).ok();
        let Some(file) = found.filter(|found| found.path().is_file()) else { return Ok(None) };
        let at = mount_points::of(mount);
        let (Some(parent), Some(name)) = (at.parent(), at.file_name()) else { return Ok(None) };
        let all = || inputs.container.volume_mounts.iter().flatten().map(mount_points::of);
        let has_message =
            termination_message::place(inputs.container).is_some_and(|(directory, _)| directory == parent);
        // The new directory would hide what the container has at that path.
        if has_message || all().any(|other| parent.starts_with(other)) {
            return Err(format!(
                "subPath {part:?} is a file, which a WebAssembly container cannot mount inside \
                 another mount: use a directory other than {parent:?}"
            ));
        }
        let first = all().take_while(|other| other.parent() != Some(parent)).count();
        let uid = inputs.pod.metadata.uid.as_deref().unwrap_or_default();
        let directory =
            self.folder(uid).join(COPIES).join(format!("{}.files.{first}", inputs.container.name));
        link(&file.path(), &directory, Path::new(name))
            .map_err(|error| format!("subPath {part:?}: {error}"))?;
        let pinned = self.read_only.path_inside(&directory);
        let (host_path, held) = pinned.map_or((directory, None), |(path, pinned)| (path, Some(pinned)));
        let guest_path = parent.to_string_lossy().into_owned();
        Ok(Some(Mount { host_path, guest_path, access: Access::ReadOnly, held, filling: None }))
    }
}

/// Hard-links the file, replacing the link from the container's previous run.
fn link(file: &Path, directory: &Path, name: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    atomic_writer::remove_if_there(&directory.join(name))?;
    fs::hard_link(fs::canonicalize(file)?, directory.join(name))
}
