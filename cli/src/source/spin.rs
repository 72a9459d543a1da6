//! Reads a `spin.toml`, runs its build commands, and packages the application as `spin registry push` does.

mod download;
mod files;
mod manifest;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use isopod_spin::{Application, ComponentMetadata, MANIFEST_LAYER, Trigger, WASM_LAYER};
use serde_json::json;

use self::manifest::{Component, Manifest, Source};
use super::{read_manifest, read_wasm, run_build_command};
use crate::artifact::{Artifact, Blob};
use crate::output;

pub(super) const MANIFEST: &str = "spin.toml";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";

/// A Spin application on disk.
pub(crate) struct SpinProject {
    path: PathBuf,
    directory: PathBuf,
    manifest: Manifest,
}

impl SpinProject {
    pub(super) fn read(path: &Path) -> anyhow::Result<SpinProject> {
        let text = read_manifest(path)?;
        let invalid = || format!("{} is invalid", path.display());
        let manifest = Manifest::parse(&text).with_context(invalid)?;
        let path = std::path::absolute(path)?;
        let project = SpinProject { directory: path.with_file_name("").canonicalize()?, path, manifest };
        // Validate before building, which may take minutes.
        project.application().validate().with_context(invalid)?;
        project.manifest.check_keys().with_context(invalid)?;
        Ok(project)
    }

    pub(super) fn name(&self) -> String {
        self.manifest.application.name.clone()
    }

    /// The manifest, and for each component the directories of its files and of its build's watch patterns.
    pub(super) fn inputs(&self) -> Vec<PathBuf> {
        let mut inputs = vec![self.path.clone()];
        for component in self.manifest.component.values() {
            inputs.extend(
                component.files.iter().map(|it| self.directory.join(files::fixed_prefix(it.source()))),
            );
            match (&component.build, &component.source) {
                (Some(build), _) if build.watch.is_empty() => {
                    inputs.push(self.directory.join(&build.workdir))
                }
                (Some(build), _) => {
                    let directory = self.directory.join(&build.workdir);
                    inputs.extend(
                        build.watch.iter().map(|pattern| directory.join(files::fixed_prefix(pattern))),
                    );
                }
                (None, Source::Path(path)) => inputs.push(self.directory.join(path)),
                (None, _) => {}
            }
        }
        inputs
    }

    pub(super) async fn build(&self) -> anyhow::Result<Artifact> {
        for key in self.manifest.unused_keys() {
            output::note(format_args!("warning: {key:?} in {} has no effect", self.path.display()));
        }
        let (mut application, mut layers, mut contents) = (self.application(), Vec::new(), BTreeMap::new());
        for (packaged, component) in application.components.iter_mut().zip(self.manifest.component.values()) {
            let context = || format!("component {:?}", packaged.id);
            let layer = Blob::new(WASM_LAYER, self.build_component(component).await.with_context(context)?);
            packaged.files =
                files::collect(&self.directory, component, &mut contents).with_context(context)?;
            packaged.source.digest.clone_from(&layer.digest);
            if !layers.iter().any(|other: &Blob| other.digest == layer.digest) {
                layers.push(layer);
            }
        }
        application.validate()?;
        let mut imports = Vec::new();
        for layer in &layers {
            let outline = isopod_spec::component::inspect(&layer.content)?;
            imports.extend(outline.imports.into_iter().map(|it| it.module).filter(|name| name.contains(':')));
        }
        imports.sort();
        imports.dedup();
        layers.extend(files::layers(contents)?);
        let locked = Blob::new(MANIFEST_LAYER, serde_json::to_vec(&application)?);
        let config = json!({
            "architecture": "wasm",
            "os": "wasip1",
            "rootfs": { "type": "layers", "diff_ids": [] },
            "config": { "Labels": { "com.fermyon.spin.lockedAppDigest": locked.digest } },
            // As in the CNCF's layout. The registry records it, for the warnings of `apply`.
            "component": { "imports": imports },
        });
        layers.push(locked);
        Artifact::new(Blob::new(CONFIG_TYPE, config.to_string()), layers)
    }

    async fn build_component(&self, component: &Component) -> anyhow::Result<Vec<u8>> {
        if let Some(build) = &component.build {
            for command in build.command.all() {
                run_build_command(command, &self.directory.join(&build.workdir)).await?;
            }
        }
        let wasm = match &component.source {
            Source::Path(path) => read_wasm(&self.directory.join(path))?,
            Source::Url { url, digest } => download::fetch(url, digest).await?,
            Source::Registry { package } => {
                anyhow::bail!(
                    "sources in registries are not supported: run `wkg get {package}` and name the file"
                )
            }
        };
        ensure!(wasm.starts_with(b"\0asm"), "its source is not a WebAssembly binary");
        Ok(wasm)
    }

    /// The packaged manifest, without the components' digests and files.
    fn application(&self) -> Application {
        let Manifest { application, variables, trigger, component, .. } = &self.manifest;
        let triggers = trigger.iter().flat_map(|(kind, all)| {
            all.iter().zip(1..).map(move |(trigger, number)| Trigger {
                id: trigger.id.clone().unwrap_or_else(|| format!("{kind}-{number}")),
                trigger_type: kind.clone(),
                trigger_config: trigger.config.clone(),
            })
        });
        let components = component.iter().map(|(id, component)| isopod_spin::Component {
            id: id.clone(),
            metadata: ComponentMetadata {
                allowed_outbound_hosts: component.allowed_hosts(),
                key_value_stores: component.key_value_stores.clone(),
                databases: component.sqlite_databases.clone(),
            },
            source: isopod_spin::Source {
                content_type: "application/wasm".to_owned(),
                digest: String::new(),
            },
            env: component.environment.clone(),
            config: component.variables.clone(),
            dependencies: component.dependencies.clone(),
            ..Default::default()
        });
        let metadata = [("name", json!(application.name)), ("triggers", json!(application.trigger))];
        Application {
            metadata: metadata.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
            variables: variables.clone(),
            triggers: triggers.collect(),
            components: components.collect(),
            ..Default::default()
        }
    }
}
