//! Resolves PersistentVolumeClaims to directories on this node.
//!
//! A dynamically provisioned volume lives in the node's data directory. It is created when first mounted, and removed
//! when the control plane requests it.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use isopod_node_pod::volume_refs::ClaimRef;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kube::Api;

use crate::{MountSupport, empty_dir, host_path};

/// The Node annotation that holds the directory in which it provisions volumes.
pub const FOLDER: &str = "isopod.dev/volumes-folder";
/// The volume annotation that holds the volumes ID of the Node that it was provisioned for.
const MADE_FOR: &str = "isopod.dev/node-uid";
/// The label by which a volume names its node.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Resolves claims to directories. A cheap handle.
#[derive(Clone)]
pub struct Claims {
    client: kube::Client,
    node: Arc<str>,
    root: Arc<Path>,
}

impl Claims {
    /// Creates the resolver for the node `node`, which provisions volumes below `root`.
    pub fn new(client: kube::Client, node: &str, root: &Path) -> Self {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        Self { client, node: node.into(), root: root.into() }
    }

    /// The directory in which volumes are provisioned.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the claim's directory, ready to be mounted by a pod whose `fsGroup` is `group`. `Ok(Err(…))` if the
    /// volume was found but must not be mounted.
    pub(crate) async fn directory(
        &self,
        wanted: &ClaimRef,
        group: Option<u32>,
        takes: MountSupport,
    ) -> Result<Result<PathBuf, String>, String> {
        let ClaimRef { namespace, name, read_only, owner } = wanted;
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let claim = claims.get_opt(name).await.map_err(|error| error.to_string())?;
        let claim = claim.ok_or_else(|| format!("persistentvolumeclaim \"{name}\" not found"))?;
        if let Some(owner) = owner {
            let owners = claim.metadata.owner_references.iter().flatten();
            if !owners.into_iter().any(|own| own.controller == Some(true) && own.uid == *owner) {
                return Err(format!("PVC {namespace}/{name} was not created for pod (pod is not owner)"));
            }
        }
        let bound = claim.spec.as_ref().and_then(|spec| spec.volume_name.clone()).unwrap_or_default();
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
        if bound.is_empty() || phase != "Bound" {
            return Err(format!("PersistentVolumeClaim is not bound: \"{name}\""));
        }
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let volume = volumes.get_opt(&bound).await.map_err(|error| error.to_string())?;
        let volume = volume.ok_or_else(|| format!("persistentvolume \"{bound}\" not found"))?;
        let holder = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
        if holder != claim.metadata.uid.as_ref() {
            return Err(format!("PersistentVolume \"{bound}\" is bound to a claim other than \"{name}\""));
        }
        if let Err(refusal) = check_mount_options(&volume, *read_only, takes) {
            return Ok(Err(refusal));
        }
        self.check_not_lost(&volume).await?;
        let directory = self.place(&volume)?;
        // As upstream, `fsGroup` applies neither to read-only claims nor to `hostPath` volumes.
        if !read_only && volume.spec.as_ref().is_some_and(|spec| spec.host_path.is_none()) {
            crate::ownership::give(&directory, group).map_err(|error| error.to_string())?;
        }
        Ok(Ok(directory))
    }

    /// Rejects a volume whose directory is missing after the node has rejoined: an empty one would hide the data loss.
    async fn check_not_lost(&self, volume: &PersistentVolume) -> Result<(), String> {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let made_for = volume.metadata.annotations.as_ref().and_then(|all| all.get(MADE_FOR));
        let local = volume.spec.as_ref().and_then(|spec| spec.local.as_ref());
        let path = self.root.join(name);
        let is_missing = local.is_some_and(|local| Path::new(&local.path) == path) && !path.exists();
        let Some(made_for) = made_for.filter(|uid| is_missing && !uid.is_empty()) else { return Ok(()) };
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.node).await.map_err(|error| error.to_string())?;
        if isopod_spec::node::volumes_id(&node) == made_for {
            return Ok(());
        }
        Err(format!(
            "the data of PersistentVolume \"{name}\" is missing since this node rejoined: restore it, \
             or start empty with `mkdir -m 777 {}`",
            path.display()
        ))
    }

    /// The volume's directory on this machine.
    fn place(&self, volume: &PersistentVolume) -> Result<PathBuf, String> {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let spec = volume.spec.as_ref();
        if !is_here(volume, &self.node) {
            return Err(format!("the node affinity of PersistentVolume \"{name}\" does not match this node"));
        }
        if let Some(source) = spec.and_then(|spec| spec.host_path.as_ref()) {
            return host_path::ready(source, MountSupport::Folders);
        }
        let Some(local) = spec.and_then(|spec| spec.local.as_ref()) else {
            return Err(format!(
                "PersistentVolume \"{name}\" is neither local nor hostPath, the only types that this \
                 node mounts"
            ));
        };
        let path = PathBuf::from(&local.path);
        if path == self.root.join(name) {
            make_open(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        } else if !path.is_dir() {
            return Err(format!("path \"{}\" does not exist", local.path));
        }
        Ok(path)
    }

    /// Removes the directory provisioned for the volume `name`, if it exists. Blocks on the disk.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        let mut parts = Path::new(name).components();
        let (Some(Component::Normal(_)), None) = (parts.next(), parts.next()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid volume name"));
        };
        isopod_node_pod::dirs::remove(&self.root.join(name))
    }
}

/// Creates a world-writable directory, unless it exists.
fn make_open(directory: &Path) -> io::Result<()> {
    if directory.exists() {
        return Ok(());
    }
    isopod_fs::create_directory(directory, 0o777)?;
    std::fs::set_permissions(directory, std::fs::Permissions::from_mode(empty_dir::OPEN))
}

/// False if the volume is restricted to other hosts.
fn is_here(volume: &PersistentVolume, node: &str) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    affinity.is_none_or(|required| {
        required.node_selector_terms.iter().any(|term| {
            let mut hosts = term.match_expressions.iter().flatten().filter(|own| own.key == HOSTNAME);
            hosts.all(|own| own.operator != "In" || own.values.iter().flatten().any(|host| host == node))
        })
    })
}

/// Mount options are not applied, so restrictive ones are rejected unless they already hold. A component cannot execute
/// programs or use devices.
fn check_mount_options(
    volume: &PersistentVolume,
    read_only: bool,
    takes: MountSupport,
) -> Result<(), String> {
    let lists = volume.spec.iter().flat_map(|spec| spec.mount_options.iter().flatten());
    let unmet = lists.flat_map(|list| list.split(',')).find(|option| match *option {
        "ro" => !read_only,
        "noexec" | "nosuid" | "nodev" => takes != MountSupport::Folders,
        _ => false,
    });
    unmet.map_or(Ok(()), |option| {
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        Err(format!("the mount option {option} of PersistentVolume \"{name}\" is not supported: remove it"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    fn claims(root: &Path) -> Claims {
        // These tests never call the API.
        let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        Claims::new(kube::Client::try_from(config).unwrap(), "n1", root)
    }

    fn volume(source: serde_json::Value, host: &str) -> PersistentVolume {
        let mut spec = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions":
            [{"key": HOSTNAME, "operator": "In", "values": [host]}]}]}}});
        spec.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
        serde_json::from_value(json!({"metadata": {"name": "pvc-1"}, "spec": spec})).unwrap()
    }

    #[tokio::test]
    async fn only_the_nodes_own_directories_are_created() {
        let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let claims = claims(directory.path());
        let own = directory.path().join("pvc-1");
        let made = claims.place(&volume(json!({"local": {"path": own}}), "n1")).unwrap();
        assert!(made == own && own.is_dir());
        for (source, host, why) in [
            (json!({"local": {"path": own}}), "n2", "does not match this node"),
            (json!({"local": {"path": other.path().join("x")}}), "n1", "does not exist"),
            (json!({"local": {"path": directory.path().join("pvc-2")}}), "n1", "does not exist"),
            (json!({"nfs": {"server": "a", "path": "/"}}), "n1", "neither local nor hostPath"),
            (
                json!({"hostPath": {"path": other.path().join("x"), "type": "Directory"}}),
                "n1",
                "is not a directory",
            ),
        ] {
            let error = claims.place(&volume(source, host)).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert!(claims.place(&volume(json!({"hostPath": {"path": other.path()}}), "n1")).is_ok());
    }

    #[tokio::test]
    async fn only_what_was_made_for_a_volume_is_removed() {
        let directory = TempDir::new().unwrap();
        let claims = claims(&directory.path().join("claims"));
        std::fs::create_dir_all(claims.root().join("pvc-1/deep")).unwrap();
        for name in ["..", ".", "", "a/b", "/etc"] {
            assert!(claims.remove(name).is_err(), "{name}");
        }
        claims.remove("pvc-1").unwrap();
        claims.remove("pvc-1").unwrap();
        assert!(claims.root().is_dir() && !claims.root().join("pvc-1").exists());
    }

    #[test]
    fn mount_options_that_would_not_hold_are_refused() {
        for (option, read_only, takes, is_mounted) in [
            ("ro", false, MountSupport::Folders, false),
            ("ro", true, MountSupport::Files, true),
            ("noatime,noexec", true, MountSupport::Files, false),
            ("noatime,noexec", false, MountSupport::Folders, true),
        ] {
            let volume = serde_json::from_value(json!({"metadata": {}, "spec": {"mountOptions": [option]}}));
            assert_eq!(
                check_mount_options(&volume.unwrap(), read_only, takes).is_ok(),
                is_mounted,
                "{option}"
            );
        }
    }
}
