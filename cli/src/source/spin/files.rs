//! Collects the files that a Spin component's manifest names, and packs them into layers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use flate2::write::GzEncoder;
use globset::{GlobBuilder, GlobMatcher, GlobSet, GlobSetBuilder};
use isopod_spin::{ARCHIVE_LAYER, Content, FILE_LAYER, File};

use super::manifest::{Component, Files};
use crate::artifact::Blob;

/// Files up to this size are written into the manifest.
const INLINE_BYTES: usize = 128;
/// With more files than this they go into one archive: some registries allow only 500 layers.
const MAX_FILE_LAYERS: usize = 400;
const MAX_BYTES: u64 = 1 << 30;
const MAX_DEPTH: usize = 64;

/// The leading components of a pattern that have no wildcard.
pub(super) fn fixed_prefix(pattern: &str) -> PathBuf {
    Path::new(pattern)
        .iter()
        .take_while(|part| !part.to_string_lossy().contains(['*', '?', '[', '{']))
        .collect()
}

/// Lists a component's files. Those too large for the manifest are added to `contents`, by digest.
pub(super) fn collect(
    directory: &Path,
    component: &Component,
    contents: &mut BTreeMap<String, Blob>,
) -> anyhow::Result<Vec<File>> {
    let excluded = exclusions(&component.exclude_files).context("invalid `exclude_files`")?;
    let mut sources = BTreeMap::new();
    for entry in &component.files {
        let source = entry.source().trim_start_matches("./");
        let (prefix, pattern) = (fixed_prefix(source), matcher(source)?);
        let is_literal = prefix == Path::new(source);
        ensure!(!is_literal || directory.join(&prefix).exists(), "{source:?} in `files` does not exist");
        let mut found = Vec::new();
        walk(directory, prefix.clone(), &mut found)?;
        found.retain(|path| {
            // Exclusions match the path relative to the application's directory, however `files` spells it.
            let parts = path.strip_prefix(directory).unwrap_or(path).iter().filter(|part| *part != ".");
            (is_literal || pattern.is_match(path)) && !excluded.is_match(parts.collect::<PathBuf>())
        });
        for path in found {
            let target = match entry {
                Files::Pattern(_) => path.clone(),
                Files::Placed { destination, .. } => Path::new(destination).join(path.strip_prefix(&prefix)?),
            };
            let parts =
                target.iter().map(|part| part.to_string_lossy()).filter(|part| part != "/" && part != ".");
            sources.insert(parts.collect::<Vec<_>>().join("/"), directory.join(path));
        }
    }
    let (mut files, mut total) = (Vec::new(), 0);
    for (path, source) in sources {
        let unreadable = || format!("cannot read {}", source.display());
        total += source.metadata().with_context(unreadable)?.len();
        ensure!(
            total <= MAX_BYTES,
            "its files take more than {MAX_BYTES} bytes; mount large ones as a volume"
        );
        let blob = Blob::new(FILE_LAYER, std::fs::read(&source).with_context(unreadable)?);
        let inline = (blob.content.len() <= INLINE_BYTES).then(|| Content::encode(&blob.content));
        let digest = blob.digest.clone();
        if inline.is_none() {
            contents.insert(digest.clone(), blob);
        }
        files.push(File { path, content: Content { inline, digest: Some(digest) } });
    }
    Ok(files)
}

fn matcher(pattern: &str) -> anyhow::Result<GlobMatcher> {
    Ok(GlobBuilder::new(pattern.trim_start_matches("./")).literal_separator(true).build()?.compile_matcher())
}

/// In Spin's exclusions `*` and `?` also match `/`, and braces and backslashes are ordinary characters. A pattern with
/// braces also excludes its alternatives, which is what its author most likely meant.
fn exclusions(patterns: &[String]) -> anyhow::Result<GlobSet> {
    let mut set = GlobSetBuilder::new();
    for pattern in patterns {
        // Spin would treat the `^` as a member of the class.
        ensure!(!pattern.contains("[^"), "{pattern:?} is ambiguous: negate a class with `[!`");
        let pattern = pattern.trim_start_matches("./");
        let literal = pattern.replace('\\', r"\\").replace('{', r"\{").replace('}', r"\}");
        set.add(GlobBuilder::new(&literal).backslash_escape(true).build()?);
        if let Ok(alternatives) = GlobBuilder::new(pattern).build() {
            set.add(alternatives);
        }
    }
    Ok(set.build()?)
}

/// Adds the files at or below `path`, which is relative to `directory`.
fn walk(directory: &Path, path: PathBuf, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let full = directory.join(&path);
    if full.is_file() {
        found.push(path);
    } else if full.is_dir() {
        let is_cycle = || {
            full.is_symlink()
                && full.canonicalize().is_ok_and(|target| {
                    full.parent()
                        .and_then(|parent| parent.canonicalize().ok())
                        .is_some_and(|it| it.starts_with(target))
                })
        };
        ensure!(
            path.iter().count() < MAX_DEPTH && !is_cycle(),
            "{} is part of a cycle of links",
            full.display()
        );
        for entry in full.read_dir().with_context(|| format!("cannot list {}", full.display()))? {
            walk(directory, path.join(entry?.file_name()), found)?;
        }
    }
    Ok(())
}

/// One layer for each file, or one archive for all.
pub(super) fn layers(contents: BTreeMap<String, Blob>) -> anyhow::Result<Vec<Blob>> {
    if contents.len() <= MAX_FILE_LAYERS {
        return Ok(contents.into_values().collect());
    }
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), flate2::Compression::fast()));
    for (digest, blob) in contents {
        let mut header = tar::Header::new_gnu();
        header.set_size(blob.content.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, digest.replace(':', "-"), &blob.content[..])?;
    }
    Ok(vec![Blob::new(ARCHIVE_LAYER, archive.into_inner()?.finish()?)])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_spin_excludes_is_not_packed() {
        let directory = tempfile::tempdir().unwrap();
        let names =
            ["index.html", "prod.env", "a/b/prod.env", "private/old/key", "{id}.txt", "x.map", "a/secret"];
        for name in names {
            let path = directory.path().join("site").join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, name).unwrap();
        }
        let excluded = ["*.env", "site/private/*", "site/{id}.txt", "*.{map,bak}", "./site/a/secret"];
        for (files, expected) in [
            (json!("site/**/*"), "site/index.html"),
            (json!({"source": "site", "destination": "/"}), "index.html"),
            (json!({"source": "site/.", "destination": "/"}), "index.html"),
            (json!({"source": ".", "destination": "/"}), "site/index.html"),
            (json!({"source": directory.path().join("site"), "destination": "/"}), "index.html"),
        ] {
            let component = json!({"source": "a.wasm", "files": [files], "exclude_files": excluded});
            let found =
                collect(directory.path(), &serde_json::from_value(component).unwrap(), &mut BTreeMap::new());
            assert_eq!(
                Vec::from_iter(found.unwrap().into_iter().map(|file| file.path)),
                [expected],
                "{files}"
            );
        }
    }
}
