//! Provides and reads the file at a container's `terminationMessagePath`.
//!
//! A guest can mount only directories, so a command gets a private one for that file, unless it mounts a volume
//! there.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use isopod_node_pod::mount::{Access, Mount};
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::{Container, Pod};
use rustix::fs::{Mode, OFlags, open, openat};

use crate::sub_path::{self, Missing};
use crate::{MountSupport, Volumes, mount_points};

/// Longer messages are truncated, as upstream.
const BYTES: u64 = 4096;
/// A directory next to the pod's volumes. No volume can have this name.
const DIRECTORY: &str = "..messages";

/// The message file's directory and path inside the container.
pub(crate) fn place(container: &Container) -> Option<(&Path, &Path)> {
    let path = Path::new(container.termination_message_path.as_deref().unwrap_or("/dev/termination-log"));
    Some((path.parent()?, path))
}

impl Volumes {
    /// Creates an empty directory for the message of the container's next run; `None` if a volume is mounted there.
    /// Blocks on the disk.
    pub fn message_folder(&self, pod: &Pod, container: &Container) -> io::Result<Option<Mount>> {
        let Some((parent, path)) = place(container) else { return Ok(None) };
        if mounted(container, path).is_some() {
            return Ok(None);
        }
        let directory = self.own(pod, container);
        isopod_node_pod::dirs::remove(&directory)?;
        std::fs::create_dir_all(&directory)?;
        let guest_path = parent.to_string_lossy().into_owned();
        Ok(Some(Mount {
            host_path: directory,
            guest_path,
            access: Access::ReadWrite,
            held: None,
            filling: None,
        }))
    }

    /// Whether a volume is mounted over the container's termination message path.
    pub fn mounts_message(container: &Container) -> bool {
        place(container).is_some_and(|(_, path)| mounted(container, path).is_some())
    }

    /// The container's termination message file; `None` if this node cannot provide one.
    pub fn message_file(&self, pod: &Pod, container: &Container) -> Option<MessageFile> {
        let (parent, path) = place(container)?;
        let (directory, inside) = match mounted(container, path) {
            None => (self.own(pod, container), PathBuf::new()),
            Some((volume, inside)) => {
                let mut volumes = spec(pod).volumes.iter().flatten();
                // Other volume types are read-only, or belong to the host.
                volumes.find(|one| one.name == volume && one.empty_dir.is_some())?;
                let uid = pod.metadata.uid.as_deref().unwrap_or_default();
                (self.folder(uid).join(volume), parent.strip_prefix(&inside).unwrap_or(parent).to_owned())
            }
        };
        Some(MessageFile { directory, inside, path: path.to_owned() })
    }

    fn own(&self, pod: &Pod, container: &Container) -> PathBuf {
        self.folder(pod.metadata.uid.as_deref().unwrap_or_default()).join(DIRECTORY).join(&container.name)
    }
}

/// The name and mount path of the volume that contains `path`.
fn mounted<'a>(container: &'a Container, path: &Path) -> Option<(&'a str, PathBuf)> {
    let mounts =
        container.volume_mounts.iter().flatten().map(|mount| (mount.name.as_str(), mount_points::of(mount)));
    mounts.filter(|(_, at)| path.starts_with(at)).max_by_key(|(_, at)| at.components().count())
}

/// A file that a container may have written before it exited.
pub struct MessageFile {
    /// A directory on the host.
    directory: PathBuf,
    /// Relative to `directory`.
    inside: PathBuf,
    /// The path inside the container.
    path: PathBuf,
}

impl MessageFile {
    /// Reads the termination message. Blocks on the disk.
    pub fn read(&self) -> Option<String> {
        read(&self.directory, &self.inside, &self.path)
    }
}

/// Symlinks are not followed, since the container may have created them.
fn read(directory: &Path, inside: &Path, path: &Path) -> Option<String> {
    let held = match inside.as_os_str().is_empty() {
        true => open(directory, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()?,
        false => {
            let held =
                sub_path::part(directory, inside.to_str()?, Missing::Fail, MountSupport::Folders).ok()?;
            open(held.path(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok()?
        }
    };
    // Non-blocking, in case it is a pipe.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = std::fs::File::from(openat(held, path.file_name()?, flags, Mode::empty()).ok()?);
    let mut bytes = Vec::new();
    if file.metadata().ok()?.is_file() {
        file.take(BYTES).read_to_end(&mut bytes).ok()?;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_nearest_volume_has_the_file() {
        let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
        let container = |path: &str| -> Container {
            let mounts = [mount("a", "/data"), mount("b", "/data/deep"), mount("c", "/d")];
            let container = json!({"name": "c", "terminationMessagePath": path, "volumeMounts": mounts});
            serde_json::from_value(container).unwrap()
        };
        for (path, want) in [
            ("/dev/termination-log", None),
            ("/data/end", Some("a")),
            ("/data/deep/x/end", Some("b")),
            ("/d/end", Some("c")),
        ] {
            let container = container(path);
            assert_eq!(mounted(&container, Path::new(path)).map(|(name, _)| name), want, "{path}");
        }
    }

    #[test]
    fn only_a_file_is_a_message() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().join("a/b");
        std::fs::create_dir_all(&deep).unwrap();
        std::fs::write(deep.join("end"), "x".repeat(5000)).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", deep.join("link")).unwrap();
        let read = |inside: &str, name: &str| {
            read(directory.path(), Path::new(inside), Path::new(name)).unwrap_or_default()
        };
        assert_eq!(read("a/b", "/x/end").len(), 4096);
        for (inside, name) in [("a/b", "/x/link"), ("a", "/x/b"), ("", "/x/none"), ("../a", "/x/b")] {
            assert_eq!(read(inside, name), "", "{inside} {name}");
        }
    }
}
