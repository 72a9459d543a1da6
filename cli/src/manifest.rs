//! Reads Kubernetes manifests from YAML and JSON files.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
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

    /// The namespace that it names, or else `default`.
    pub(crate) fn namespace<'a>(&'a self, default: &'a str) -> &'a str {
        self.object["metadata"]["namespace"].as_str().filter(|own| !own.is_empty()).unwrap_or(default)
    }
}

/// Rejects the manifests if one names a namespace other than that of `-n`.
pub(crate) fn check_namespace(manifests: &[Manifest], requested: Option<&str>) -> anyhow::Result<()> {
    let Some(requested) = requested else { return Ok(()) };
    match manifests.iter().find(|manifest| manifest.namespace(requested) != requested) {
        Some(other) => bail!(
            "{} is in namespace {}, not {requested}: omit -n, or remove the namespace from the manifest",
            other.origin,
            other.namespace(requested)
        ),
        None => Ok(()),
    }
}

/// Reads files, directories and `-`, in order. Fails if they contain no object.
pub(crate) fn read(paths: &[PathBuf]) -> anyhow::Result<Vec<Manifest>> {
    let mut manifests = Vec::new();
    for path in paths {
        if path == Path::new("-") {
            let mut text = String::new();
            std::io::stdin().read_to_string(&mut text).context("cannot read standard input")?;
            manifests.extend(parse("standard input", &text)?);
            continue;
        }
        for file in files(path).with_context(|| format!("cannot read {}", path.display()))? {
            let shown = file.display().to_string();
            if file.extension().is_some_and(|extension| extension == "toml" || extension == "wasm") {
                bail!("{shown} is not a Kubernetes manifest: deploy it with `isopod run {shown}`");
            }
            let text = std::fs::read_to_string(&file).with_context(|| format!("cannot read {shown}"))?;
            manifests.extend(parse(&shown, &text)?);
        }
    }
    if manifests.is_empty() {
        bail!("no objects found in -f; in a directory, only *.yaml, *.yml and *.json are read");
    }
    Ok(manifests)
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json"));
    files.sort();
    Ok(files)
}

/// The objects of a YAML or JSON text: empty documents are skipped, and a `List` is replaced by its items.
pub(crate) fn parse(source: &str, text: &str) -> anyhow::Result<Vec<Manifest>> {
    let documents: Vec<Value> =
        serde_saphyr::from_multiple(text).with_context(|| format!("{source} is not valid YAML"))?;
    let mut manifests = Vec::new();
    for (number, mut document) in (1..).zip(documents.into_iter().filter(|document| !document.is_null())) {
        let origin = format!("{source}, document {number}");
        let is_list = document["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
        match document.get_mut("items") {
            Some(Value::Array(items)) if is_list => {
                for (number, item) in (1..).zip(items.drain(..)) {
                    manifests.push(Manifest::new(format!("{origin}, item {number}"), item)?);
                }
            }
            _ => manifests.push(Manifest::new(origin, document)?),
        }
    }
    Ok(manifests)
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
