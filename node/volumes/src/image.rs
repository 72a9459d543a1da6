//! Image volumes: a link from the pod's directory to the unpacked image, which all pods of the node share.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use isopod_images::PullPolicy;
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::{VolumeError, Volumes};

impl Volumes {
    /// Pulls the container's image volumes, which may take a long time. A volume that the pod already has is not pulled
    /// again.
    pub async fn pull(&self, pod: &Pod, container: &Container) -> Result<(), VolumeError> {
        let directory = self.folder(pod.metadata.uid.as_deref().unwrap_or_default());
        let is_mounted =
            |name: &str| container.volume_mounts.iter().flatten().any(|mount| mount.name == *name);
        for volume in spec(pod).volumes.iter().flatten().filter(|volume| is_mounted(&volume.name)) {
            let Some(image) = &volume.image else { continue };
            let link = directory.join(&volume.name);
            if link.exists() {
                continue;
            }
            let failed = |reason: String| VolumeError::SetUp { volume: volume.name.clone(), reason };
            let reference = image.reference.as_deref().unwrap_or_default();
            let policy = PullPolicy::of(image.pull_policy.as_deref(), reference);
            let credentials = self.sources.credentials(pod).await;
            let tree = self.images.tree(reference, policy, credentials).await;
            let tree = tree.map_err(|error| failed(error.to_string()))?;
            link_to(&link, &tree).map_err(|error| failed(error.to_string()))?;
        }
        Ok(())
    }

    /// The image directories that pods' volumes link to. Blocks on the disk.
    pub fn images_in_use(&self) -> HashSet<PathBuf> {
        let inside = |directory: &Path| {
            fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
        };
        inside(&self.root)
            .flat_map(|pod| inside(&pod))
            .filter_map(|volume| fs::read_link(volume).ok())
            .collect()
    }
}

fn link_to(link: &Path, tree: &Path) -> io::Result<()> {
    fs::create_dir_all(link.parent().unwrap_or(link))?;
    match fs::remove_file(link) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match symlink(tree, link) {
        // Another container of the pod created the link concurrently.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// Resolves the link to the image's directory.
pub(crate) fn directory(link: &Path) -> Result<PathBuf, String> {
    fs::canonicalize(link).map_err(|error| format!("its image is not on this node: {error}"))
}
