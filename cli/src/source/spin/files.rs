//! Collects the files that a Spin component's manifest names, and packs them into layers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use flate2::write::GzEncoder;
use globset::{GlobBuilder, GlobMatcher};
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
    let excluded =
        component.exclude_files.iter().map(|it| matcher(it)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut sources = BTreeMap::new();
    for entry in &component.files {
        let source = entry.source().trim_start_matches("./");
        let (prefix, pattern) = (fixed_prefix(source), matcher(source)?);
        let is_literal = prefix == Path::new(source);
        ensure!(!is_literal || directory.join(&prefix).exists(), "{source:?} in `files` does not exist");
        let mut found = Vec::new();
        walk(directory, prefix.clone(), &mut found)?;
        found.retain(|path| {
            (is_literal || pattern.is_match(path)) && !excluded.iter().any(|it| it.is_match(path))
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
