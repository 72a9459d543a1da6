//! Reads Kubernetes manifests from YAML and JSON files.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use isopod_spec::decode::yaml;
use serde_json::Value;

/// An object with a kind and a name.
pub(crate) struct Manifest {
    /// File and document, for errors.
    pub(crate) origin: String,
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    /// The whole object, including unknown fields, which the server rejects.
    pub(crate) object: Value,
}

impl Manifest {
    /// Checks that the object has `apiVersion`, `kind` and `metadata.name`.
    pub(crate) fn new(origin: String, object: Value) -> anyhow::Result<Manifest> {
        if !object.is_object() {
            bail!("{origin}: expected an object with apiVersion, kind and metadata");
        }
        let text = |field: &str, value: &Value| {
            let text = value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);
            text.with_context(|| format!("{origin}: {field} must be set, as a string"))
        };
        let api_version = text("apiVersion", &object["apiVersion"])?;
        let kind = text("kind", &object["kind"])?;
        let name = text("metadata.name", &object["metadata"]["name"])?;
        Ok(Manifest { origin, api_version, kind, name, object })
    }

    /// The object's own namespace, or else `default`.
    pub(crate) fn namespace<'a>(&'a self, default: &'a str) -> &'a str {
        self.object["metadata"]["namespace"].as_str().filter(|own| !own.is_empty()).unwrap_or(default)
    }
}

/// Rejects the manifests if one names a namespace other than that of `-n`.
pub(crate) fn check_namespace<'a>(
    manifests: impl IntoIterator<Item = &'a Manifest>,
    requested: Option<&str>,
) -> anyhow::Result<()> {
    let Some(requested) = requested else { return Ok(()) };
    match manifests.into_iter().find(|manifest| manifest.namespace(requested) != requested) {
        Some(other) => bail!(
            "{} is in namespace {}, not {requested}: omit -n, or remove the namespace from the manifest",
            other.origin,
            other.namespace(requested)
        ),
        None => Ok(()),
    }
}

/// Reads files, directories and `-`, in order. Fails on the first invalid object, or if there is none.
pub(crate) fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<Manifest>> {
    read_each(paths, false)?.into_iter().collect()
}

/// Like [`read`], with a result for each object. Fails as a whole if a file cannot be read or is not YAML.
pub(crate) fn read_each(paths: &[PathBuf], recursive: bool) -> anyhow::Result<Vec<anyhow::Result<Manifest>>> {
    let mut manifests = Vec::new();
    for path in paths {
        if path == Path::new("-") {
            let mut bytes = Vec::new();
            std::io::stdin().read_to_end(&mut bytes).context("cannot read standard input")?;
            manifests.extend(parse_each("standard input", &bytes)?);
            continue;
        }
        for file in files(path, recursive).with_context(|| format!("cannot read {}", path.display()))? {
            let shown = file.display().to_string();
            if file.extension().is_some_and(|extension| extension == "toml" || extension == "wasm") {
                bail!("{shown} is not a Kubernetes manifest: deploy it with `isopod run {shown}`");
            }
            let bytes = std::fs::read(&file).with_context(|| format!("cannot read {shown}"))?;
            manifests.extend(parse_each(&shown, &bytes)?);
        }
    }
    if manifests.is_empty() {
        bail!("no objects found in -f; in a directory, only *.yaml, *.yml and *.json are read");
    }
    Ok(manifests)
}

/// Lists files in name order. Links to directories are not followed, so there are no cycles.
fn files(path: &Path, recursive: bool) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut entries = std::fs::read_dir(path)?.collect::<std::io::Result<Vec<_>>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            found.extend(if recursive { files(&path, true)? } else { Vec::new() });
        } else if path.extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json") {
            found.push(path);
        }
    }
    Ok(found)
}

/// The objects of a YAML or JSON text.
#[cfg(any(test, all(feature = "server", target_os = "linux")))]
pub(crate) fn parse(source: &str, text: &str) -> anyhow::Result<Vec<Manifest>> {
    parse_each(source, text.as_bytes())?.into_iter().collect()
}

fn parse_each(source: &str, bytes: &[u8]) -> anyhow::Result<Vec<anyhow::Result<Manifest>>> {
    let documents = yaml::documents(bytes).map_err(|error| anyhow!(error.detail()));
    let mut manifests = Vec::new();
    for (number, document) in (1..).zip(documents.with_context(|| format!("{source} is not valid YAML"))?) {
        flatten(format!("{source}, document {number}"), document, &mut manifests);
    }
    Ok(manifests)
}

/// Adds an object, or the items of a list. The items of a typed list such as `ConfigMapList` may omit their kind.
fn flatten(origin: String, mut document: Value, manifests: &mut Vec<anyhow::Result<Manifest>>) {
    let item_kind = document["kind"].as_str().and_then(|kind| kind.strip_suffix("List")).map(str::to_owned);
    let Some(kind) =
        item_kind.filter(|_| document.get("items").is_some_and(|own| own.is_array() || own.is_null()))
    else {
        return manifests.push(Manifest::new(origin, document));
    };
    let Value::Array(items) = document["items"].take() else { return };
    for (number, mut item) in (1..).zip(items) {
        if item.is_object() && item["kind"].is_null() && item["apiVersion"].is_null() {
            item["kind"] = kind.as_str().into();
            item["apiVersion"] = document["apiVersion"].clone();
        }
        flatten(format!("{origin}, item {number}"), item, manifests);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: a}}";

    #[test]
    fn empty_documents_are_passed_over_and_lists_are_opened() {
        let text = format!("---\n---\n{ONE}\n---\n{{kind: List, items: [{ONE}, {ONE}]}}");
        let origins: Vec<String> = parse("f", &text).unwrap().into_iter().map(|read| read.origin).collect();
        assert_eq!(origins, ["f, document 1", "f, document 2, item 1", "f, document 2, item 2"]);
    }

    #[test]
    fn what_is_no_object_is_refused_with_its_place() {
        for (text, expected) in [
            ("just text", "f, document 2: expected an object with apiVersion"),
            ("a: 1", "f, document 2: apiVersion must be set"),
            ("{apiVersion: v1, kind: Pod, metadata: 1}", "f, document 2: metadata.name must be set"),
            ("{apiVersion: v1, kind: Pod, metadata: {name: ''}}", "f, document 2: metadata.name must be set"),
            ("{kind: List, items: [1]}", "f, document 2, item 1: expected an object with apiVersion"),
        ] {
            let error = parse("f", &format!("{ONE}\n---\n{text}")).err().unwrap().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
