//! Resolves the stores that a pod's annotations name, for one of its components: Secrets into servers, paths into volumes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use isopod_capabilities::key_value::BuiltInStores;
use isopod_capabilities::{Bindings, SecretData, VolumePath, blobs, key_value, redis};
use isopod_node_pod::env::{Objects, Reference};
use isopod_node_pod::mount::{Access, Mount};
use isopod_spec::core::pod::stores::{self, BlobStore, KeyValueStore};
use k8s_openapi::api::core::v1::Pod;

use super::Starter;

impl Starter {
    /// Lets components use the built-in key-value stores.
    pub fn with_built_in_stores(mut self, stores: Arc<dyn BuiltInStores>) -> Self {
        self.built_in_stores = Some(stores);
        self
    }

    /// Resolves the stores of a container with these mounts. Fails if a Secret is missing or malformed.
    pub(super) async fn bindings(&self, pod: &Pod, mounts: &[Mount]) -> Result<Bindings, String> {
        let secrets: Vec<_> =
            stores::secrets(pod.metadata.annotations.as_ref()).map(Reference::Secret).collect();
        let objects = self.sources.for_variables(pod, &secrets).await.map_err(|error| error.to_string())?;
        Ok(Bindings { built_in_stores: self.built_in_stores.clone(), ..resolve(pod, &objects, mounts)? })
    }
}

fn resolve(pod: &Pod, objects: &Objects, mounts: &[Mount]) -> Result<Bindings, String> {
    let annotations = pod.metadata.annotations.as_ref();
    let mut bindings =
        Bindings { namespace: pod.metadata.namespace.clone().unwrap_or_default(), ..Bindings::default() };
    for (name, store) in stores::key_value_stores(&pod.metadata).map_err(|error| error.to_string())? {
        let binding = match store {
            KeyValueStore::BuiltIn(name) => key_value::Binding::BuiltIn(name),
            KeyValueStore::Secret(secret) => key_value::Binding::Redis(
                from_secret(objects, &secret, redis::Server::from_secret)
                    .map_err(|error| format!("key-value store {name:?}: {error}"))?,
            ),
        };
        bindings.key_value.insert(name, binding);
    }
    for (name, path) in stores::sqlite_databases(annotations).map_err(|error| error.to_string())? {
        bindings.sqlite.insert(name, on_volume(&path, mounts));
    }
    for (name, store) in stores::blob_stores(annotations).map_err(|error| error.to_string())? {
        let binding = match store {
            BlobStore::Directory(path) => blobs::Binding::Directory(on_volume(&path, mounts)),
            BlobStore::Secret(secret) => blobs::Binding::S3(
                from_secret(objects, &secret, blobs::Bucket::from_secret)
                    .map_err(|error| format!("blob store {name:?}: {error}"))?,
            ),
        };
        bindings.blobs.insert(name, binding);
    }
    Ok(bindings)
}

fn from_secret<T>(
    objects: &Objects,
    name: &str,
    parse: fn(&SecretData) -> Result<T, String>,
) -> Result<T, String> {
    let secret = objects.secrets.get(name).ok_or_else(|| format!("secret {name:?} not found"))?;
    let data: BTreeMap<_, _> =
        secret.data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())).collect();
    parse(&data).map_err(|error| format!("secret {name:?}: {error}"))
}

/// Finds `path` on the innermost mount that contains it. Annotations apply to all containers of a pod, so a container without
/// that mount still starts, and gets the error if it opens the store.
fn on_volume(path: &str, mounts: &[Mount]) -> Result<VolumePath, String> {
    let below = mounts
        .iter()
        .filter_map(|mount| Some((mount, Path::new(path).strip_prefix(&mount.guest_path).ok()?)));
    let innermost = below.min_by_key(|(_, relative)| relative.as_os_str().len());
    let Some((mount, relative)) = innermost.filter(|(mount, _)| mount.access == Access::ReadWrite) else {
        return Err(format!("{path} is not on a writable volume; add one to the container's volumeMounts"));
    };
    Ok(VolumePath {
        root: mount.host_path.clone(),
        relative: relative.display().to_string(),
        keep_alive: mount.held.clone().map(|pinned| Arc::new(pinned) as _),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_needs_its_innermost_mount_to_be_writable() {
        let mount = |guest_path: &str, access| Mount {
            host_path: format!("/host{guest_path}").into(),
            guest_path: guest_path.to_owned(),
            access,
            held: None,
            filling: None,
        };
        let mounts = [mount("/data", Access::ReadWrite), mount("/data/fixed", Access::ReadOnly)];
        let found = on_volume("/data/a/app.db", &mounts).unwrap();
        assert_eq!((found.root.to_str().unwrap(), &*found.relative), ("/host/data", "a/app.db"));
        for path in ["/data/fixed/app.db", "/database/app.db"] {
            assert!(on_volume(path, &mounts).unwrap_err().contains("not on a writable volume"), "{path}");
        }
    }
}
