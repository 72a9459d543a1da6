//! Gathers what Kubernetes says about its types and their fields, for the OpenAPI documents and so for `kubectl explain`.
//!
//! The texts are part of the k8s-openapi crate, which has them from Kubernetes (both Apache-2.0) and compiles them only with
//! schemas of its own. They are read from its source instead, which costs nothing when it is compiled, into one JSON object:
//! type → field → text, where the text of the type itself has the field `""`.

#![allow(clippy::print_stdout, reason = "cargo is told things this way")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Of the types of one version of Kubernetes: the one that the workspace chooses by the crate's feature.
const VERSION: &str = "v1_36";

type Texts = BTreeMap<String, String>;

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let mut types: BTreeMap<String, Texts> = BTreeMap::new();
    let mut folders = vec![source_folder("k8s-openapi")?.join(VERSION)];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else {
                types.extend(texts(&std::fs::read_to_string(&path)?)?);
            }
        }
    }
    ensure!(types.len() > 500, "k8s-openapi's source has another form: {} types have texts", types.len());
    std::fs::write(told("OUT_DIR")?.join("descriptions.json"), serde_json::to_vec(&types)?)?;
    Ok(())
}

/// The type that a file declares, and its texts: in the literal schema of the type, by the depth at which they stand.
fn texts(source: &str) -> Result<Option<(String, Texts)>> {
    let named =
        source.strip_prefix("// Generated from definition ").and_then(|rest| rest.split_whitespace().next());
    let (Some(name), Some((_, schema))) = (named, source.split_once("fn json_schema(")) else {
        return Ok(None);
    };
    let (mut texts, mut field) = (Texts::new(), "");
    for line in schema.lines() {
        let text = line.trim_start();
        match line.len() - text.len() {
            16 if text.starts_with('"') => field = text.split('"').nth(1).unwrap_or_default(),
            12 | 20 => {
                let written = text
                    .strip_prefix("\"description\": ")
                    .or_else(|| Some(text.split_once("insert(\"description\".into(), ")?.1));
                if let Some(written) = written {
                    let end = written.rfind('"').with_context(|| format!("{name}: no end of {written}"))?;
                    let text = serde_json::from_str(&written[..=end])?;
                    texts.insert(field.to_owned(), text);
                }
            }
            _ => {}
        }
    }
    Ok(Some((name.to_owned(), texts)))
}

/// The `src` folder of a dependency, wherever this machine keeps it.
///
/// Cargo tells it for a package that depends on nothing else: others, such as what only tests use, need not be on this
/// machine.
fn source_folder(dependency: &str) -> Result<PathBuf> {
    let folder = told("OUT_DIR")?.join("locate");
    std::fs::create_dir_all(folder.join("src"))?;
    std::fs::write(folder.join("src/lib.rs"), "")?;
    std::fs::copy("../Cargo.lock", folder.join("Cargo.lock"))?;
    let manifest = folder.join("Cargo.toml");
    let package = "[package]\nname = \"locate\"\n[workspace]\n[dependencies]";
    std::fs::write(&manifest, format!("{package}\n{dependency} = \"={}\"\n", locked_version(dependency)?))?;
    let output = Command::new(told("CARGO")?)
        .args(["metadata", "--format-version", "1", "--offline", "--filter-platform"])
        .arg(told("TARGET")?)
        .arg("--manifest-path")
        .arg(&manifest)
        .output()?;
    ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let found = packages.find(|found| found["name"] == dependency);
    let manifest = found.and_then(|found| found["manifest_path"].as_str()).map(Path::new);
    let folder =
        manifest.and_then(Path::parent).with_context(|| format!("cargo does not know {dependency}"))?;
    Ok(folder.join("src"))
}

/// What cargo tells a build script in its environment.
fn told(variable: &str) -> Result<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).with_context(|| format!("{variable} is not set"))
}

/// The version that the workspace has chosen.
fn locked_version(dependency: &str) -> Result<String> {
    let lock = std::fs::read_to_string("../Cargo.lock")?;
    let found = lock
        .split_once(&format!("name = \"{dependency}\"\nversion = \""))
        .and_then(|(_, rest)| rest.split_once('"'));
    let (version, _) = found.with_context(|| format!("Cargo.lock has no {dependency}"))?;
    Ok(version.to_owned())
}
