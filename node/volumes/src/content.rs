//! Computes the files of a ConfigMap, Secret, downward API or projected volume.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use isopod_node_pod::env::{self, Inputs, Objects, Reference};
use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, KeyToPath, ObjectFieldSelector, Volume, VolumeProjection,
};

use crate::sources::{ROOT_CA, Sources};

/// By path in the volume.
pub(crate) type Files = BTreeMap<String, FileContent>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FileContent {
    pub content: Vec<u8>,
    pub mode: u32,
}

/// Files are world-readable unless the pod specifies a mode.
const DEFAULT_MODE: i32 = 0o644;
/// A token is renewed at least this often, regardless of its lifetime.
const RENEW_AFTER_MAX: Duration = Duration::from_secs(24 * 3600);

/// Maximum total size of a volume's files. A key may be projected any number of times, and each is a copy.
const BYTES_MAX: usize = 32 << 20;
/// The overhead counted per file, in addition to its name and content.
const FILE_BYTES: usize = 256;

/// Files of a volume, or of one of its sources.
struct Part<'a> {
    files: Files,
    /// The total size of all parts.
    bytes: &'a AtomicUsize,
}

impl<'a> Part<'a> {
    fn new(bytes: &'a AtomicUsize) -> Part<'a> {
        Part { files: Files::new(), bytes }
    }

    fn add(&mut self, path: &str, content: Vec<u8>, mode: i32) -> Result<(), String> {
        let bytes = content.len() + path.len() + FILE_BYTES;
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > BYTES_MAX {
            return Err(format!("its files exceed {} MiB", BYTES_MAX >> 20));
        }
        self.files
            .insert(inside(path)?, FileContent { content, mode: u32::try_from(mode & 0o777).unwrap_or(0) });
        Ok(())
    }
}

/// A ConfigMap or Secret to project into a volume.
#[derive(Clone)]
struct Source<'a> {
    reference: Reference,
    items: Option<&'a Vec<KeyToPath>>,
    optional: bool,
    mode: i32,
}

/// Fetches and computes all files of the volume.
pub(crate) async fn files(volume: &Volume, inputs: &Inputs<'_>, sources: &Sources) -> Result<Files, String> {
    let bytes = &AtomicUsize::new(0);
    let mut files = Part::new(bytes);
    if let Some(map) = &volume.config_map {
        let source = Source {
            reference: Reference::ConfigMap(map.name.clone()),
            items: map.items.as_ref(),
            optional: map.optional == Some(true),
            mode: map.default_mode.unwrap_or(DEFAULT_MODE),
        };
        add_object(source, inputs, sources, &mut files).await?;
    } else if let Some(secret) = &volume.secret {
        let source = Source {
            reference: Reference::Secret(secret.secret_name.clone().unwrap_or_default()),
            items: secret.items.as_ref(),
            optional: secret.optional == Some(true),
            mode: secret.default_mode.unwrap_or(DEFAULT_MODE),
        };
        add_object(source, inputs, sources, &mut files).await?;
    } else if let Some(downward) = &volume.downward_api {
        let mode = downward.default_mode.unwrap_or(DEFAULT_MODE);
        add_downward(downward.items.iter().flatten(), mode, inputs, &mut files)?;
    } else if let Some(projected) = &volume.projected {
        let mode = projected.default_mode.unwrap_or(DEFAULT_MODE);
        let parts = projected.sources.iter().flatten().map(|source| async move {
            let mut files = Part::new(bytes);
            add_projection(source, mode, inputs, sources, &mut files).await.map(|()| files)
        });
        // A later source may hide files of an earlier one.
        for part in join_all(parts).await {
            files.files.extend(part?.files);
        }
    } else {
        return Err(format!("volumes of type {} are not supported", kind_of(volume)));
    }
    Ok(files.files)
}

/// The time until the volume's earliest token renewal: 80% of the token's lifetime, or at most a day.
pub(crate) fn renew_after(volume: &Volume) -> Option<Duration> {
    let sources = volume.projected.iter().flat_map(|projected| &projected.sources).flatten();
    let tokens = sources.filter_map(|source| source.service_account_token.as_ref());
    let lives = tokens.map(|token| u64::try_from(token.expiration_seconds.unwrap_or(3600)).unwrap_or(0));
    lives.min().map(|seconds| Duration::from_secs(seconds * 4 / 5).min(RENEW_AFTER_MAX))
}

async fn add_projection(
    projection: &VolumeProjection,
    mode: i32,
    inputs: &Inputs<'_>,
    sources: &Sources,
    files: &mut Part<'_>,
) -> Result<(), String> {
    if let Some(map) = &projection.config_map {
        let reference = Reference::ConfigMap(map.name.clone());
        let source =
            Source { reference, items: map.items.as_ref(), optional: map.optional == Some(true), mode };
        let added = add_object(source.clone(), inputs, sources, files).await;
        if added.is_err() && map.name == ROOT_CA {
            sources.await_root_ca(inputs.pod.metadata.namespace.as_deref().unwrap_or_default()).await;
            add_object(source, inputs, sources, files).await?;
        } else {
            added?;
        }
    }
    if let Some(secret) = &projection.secret {
        let reference = Reference::Secret(secret.name.clone());
        let source =
            Source { reference, items: secret.items.as_ref(), optional: secret.optional == Some(true), mode };
        add_object(source, inputs, sources, files).await?;
    }
    if let Some(downward) = &projection.downward_api {
        add_downward(downward.items.iter().flatten(), mode, inputs, files)?;
    }
    if let Some(token) = &projection.service_account_token {
        let text = sources.token(inputs.pod, token).await.map_err(|error| error.to_string())?;
        files.add(&token.path, text.into_bytes(), mode)?;
    }
    if projection.cluster_trust_bundle.is_some() {
        return Err("projected trust bundles are not supported".to_owned());
    }
    Ok(())
}

async fn add_object(
    source: Source<'_>,
    inputs: &Inputs<'_>,
    sources: &Sources,
    files: &mut Part<'_>,
) -> Result<(), String> {
    let namespace = inputs.pod.metadata.namespace.as_deref().unwrap_or_default();
    let fetched = sources.fetch(namespace, std::slice::from_ref(&source.reference)).await;
    let objects = fetched.map_err(|error| error.to_string())?;
    match keys(&source.reference, &objects) {
        Some(data) => place(data, &source, files),
        None if source.optional => Ok(()),
        None => Err(match &source.reference {
            Reference::ConfigMap(name) => format!("configmap \"{name}\" not found"),
            Reference::Secret(name) => format!("secret \"{name}\" not found"),
        }),
    }
}

fn keys(reference: &Reference, objects: &Objects) -> Option<BTreeMap<String, Vec<u8>>> {
    let mut data = BTreeMap::new();
    match reference {
        Reference::ConfigMap(name) => {
            let map = objects.config_maps.get(name)?;
            data.extend(
                map.data.iter().flatten().map(|(key, value)| (key.clone(), value.clone().into_bytes())),
            );
            data.extend(map.binary_data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())));
        }
        Reference::Secret(name) => {
            let secret = objects.secrets.get(name)?;
            data.extend(secret.data.iter().flatten().map(|(key, value)| (key.clone(), value.0.clone())));
        }
    }
    Some(data)
}

fn place(data: BTreeMap<String, Vec<u8>>, source: &Source<'_>, files: &mut Part<'_>) -> Result<(), String> {
    let Some(items) = source.items.filter(|items| !items.is_empty()) else {
        return data.into_iter().try_for_each(|(key, content)| files.add(&key, content, source.mode));
    };
    // The kubelet's messages.
    let lacks = match source.reference {
        Reference::ConfigMap(_) => "configmap references non-existent config key",
        Reference::Secret(_) => "references non-existent secret key",
    };
    for item in items {
        match data.get(&item.key) {
            Some(content) => files.add(&item.path, content.clone(), item.mode.unwrap_or(source.mode))?,
            None if source.optional => {}
            None => return Err(format!("{lacks}: {}", item.key)),
        }
    }
    Ok(())
}

fn add_downward<'a>(
    items: impl Iterator<Item = &'a DownwardAPIVolumeFile>,
    default_mode: i32,
    inputs: &Inputs<'_>,
    files: &mut Part<'_>,
) -> Result<(), String> {
    for item in items {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(field), _) => downward_field(field, inputs)?,
            (None, Some(resource)) => env::resource(inputs, resource)?,
            (None, None) => return Err(format!("{} references no field", item.path)),
        };
        files.add(&item.path, text.into_bytes(), item.mode.unwrap_or(default_mode))?;
    }
    Ok(())
}

fn downward_field(field: &ObjectFieldSelector, inputs: &Inputs<'_>) -> Result<String, String> {
    let meta = &inputs.pod.metadata;
    let map = match field.field_path.as_str() {
        "metadata.labels" => &meta.labels,
        "metadata.annotations" => &meta.annotations,
        path => return env::field(inputs, path),
    };
    let lines = map.iter().flatten().map(|(key, value)| format!("{key}={value:?}"));
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

/// Checks that a path stays inside the volume, and removes `.` components.
fn inside(path: &str) -> Result<String, String> {
    let clean: PathBuf = Path::new(path).components().filter(|part| *part != Component::CurDir).collect();
    let stays = clean.components().all(|part| matches!(part, Component::Normal(_)));
    let clean = clean.to_string_lossy().into_owned();
    if clean.is_empty() || !stays || clean.starts_with("..") {
        return Err(format!("path {path:?} must be relative and must not contain \"..\""));
    }
    Ok(clean)
}

/// The name of this volume's type in the pod spec.
fn kind_of(volume: &Volume) -> String {
    let value = serde_json::to_value(volume).unwrap_or_default();
    let mut fields = value.as_object().into_iter().flat_map(|object| object.keys());
    fields.find(|field| *field != "name").cloned().unwrap_or_else(|| "unknown".to_owned())
}
