//! Version 2 of the `spin.toml` format.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use isopod_spin::{TriggerConfig, Variable};
use serde::Deserialize;
use serde_json::Value;

type Table = BTreeMap<String, Value>;

/// Keys that are only metadata, or that are for other tools.
const DESCRIPTIVE: [&str; 7] =
    ["spin_manifest_version", "$schema", "version", "description", "authors", "tool", "targets"];
/// Keys of a component that grant more access, or select another build. Ignoring them exposes nothing.
const UNUSED: [&str; 3] = ["ai_models", "dependencies_inherit_configuration", "profile"];

#[derive(Deserialize)]
pub(super) struct Manifest {
    pub(super) application: Application,
    #[serde(default)]
    pub(super) variables: BTreeMap<String, Variable>,
    #[serde(default)]
    pub(super) trigger: BTreeMap<String, Vec<Trigger>>,
    #[serde(default)]
    pub(super) component: BTreeMap<String, Component>,
    #[serde(flatten)]
    other: Table,
}

#[derive(Deserialize)]
pub(super) struct Application {
    pub(super) name: String,
    #[serde(default)]
    pub(super) trigger: Table,
    #[serde(flatten)]
    other: Table,
}

#[derive(Deserialize)]
pub(super) struct Trigger {
    pub(super) id: Option<String>,
    #[serde(flatten)]
    pub(super) config: TriggerConfig,
    #[serde(flatten)]
    other: Table,
}

#[derive(Deserialize)]
pub(super) struct Component {
    pub(super) source: Source,
    pub(super) build: Option<Build>,
    #[serde(default)]
    pub(super) variables: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) environment: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) files: Vec<Files>,
    #[serde(default)]
    pub(super) exclude_files: Vec<String>,
    #[serde(default)]
    allowed_outbound_hosts: Vec<String>,
    /// The predecessor of `allowed_outbound_hosts`.
    #[serde(default)]
    allowed_http_hosts: Vec<String>,
    #[serde(default)]
    pub(super) key_value_stores: Vec<String>,
    #[serde(default)]
    pub(super) sqlite_databases: Vec<String>,
    #[serde(default)]
    pub(super) dependencies: Table,
    #[serde(flatten)]
    other: Table,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a path, or a table with url and digest")]
pub(super) enum Source {
    Path(PathBuf),
    Url { url: String, digest: String },
    Registry { package: String },
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "a pattern, or a table with source and destination")]
pub(super) enum Files {
    Pattern(String),
    Placed { source: String, destination: String },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Build {
    pub(super) command: Commands,
    #[serde(default)]
    pub(super) workdir: PathBuf,
    #[serde(default)]
    pub(super) watch: Vec<String>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a command or a list of commands")]
pub(super) enum Commands {
    One(String),
    Many(Vec<String>),
}

impl Manifest {
    pub(super) fn parse(text: &str) -> anyhow::Result<Manifest> {
        let table: Table = toml::from_str(text)?;
        ensure!(
            table.get("spin_manifest_version").is_some_and(|version| version == 2),
            "expected spin_manifest_version = 2; `spin doctor` converts a manifest of version 1"
        );
        let mut value = serde_json::to_value(table)?;
        if hoist_inline_components(&mut value) {
            return Ok(serde_json::from_value(value)?);
        }
        // Parse from the text, so that an error shows its line.
        Ok(toml::from_str(text)?)
    }

    /// Refuses the keys that are not known to be harmless: any of them may guard a route or hide a file.
    pub(super) fn check_keys(&self) -> anyhow::Result<()> {
        for trigger in self.trigger.values().flatten() {
            ensure!(
                !trigger.other.contains_key("dependencies"),
                "middleware (`dependencies` of a trigger) is not supported, and the route would be served without it: \
                 compose it into the component with `wac plug`"
            );
        }
        let unused = self.unused_keys();
        match self.other_keys().iter().find(|key| !unused.contains(key)) {
            Some(key) => bail!("the key {key:?} is not supported: correct or remove it"),
            None => Ok(()),
        }
    }

    /// The keys that have no effect here, with their paths.
    pub(super) fn unused_keys(&self) -> Vec<String> {
        let keys = self.component.iter().flat_map(|(id, it)| it.other.keys().map(move |key| (id, key)));
        keys.filter(|(_, key)| UNUSED.contains(&key.as_str()))
            .map(|(id, key)| format!("component.{id}.{key}"))
            .collect()
    }

    /// The keys that are neither read nor mere metadata, with their paths.
    fn other_keys(&self) -> Vec<String> {
        let mut tables =
            vec![(String::new(), &self.other), ("application.".to_owned(), &self.application.other)];
        tables.extend(self.component.iter().map(|(id, it)| (format!("component.{id}."), &it.other)));
        for (kind, triggers) in &self.trigger {
            tables.extend(triggers.iter().map(|it| (format!("trigger.{kind}."), &it.other)));
        }
        let keys = tables.iter().flat_map(|(path, table)| table.keys().map(move |key| (path, key)));
        keys.filter(|(_, key)| !DESCRIPTIVE.contains(&key.as_str()))
            .map(|(path, key)| format!("{path}{key}"))
            .collect()
    }
}

/// Moves components that are written inside their triggers to the table of components. Returns whether there were any.
fn hoist_inline_components(manifest: &mut Value) -> bool {
    let mut inline = serde_json::Map::new();
    let kinds = manifest.get_mut("trigger").and_then(Value::as_object_mut).into_iter().flatten();
    for trigger in kinds.filter_map(|(_, triggers)| triggers.as_array_mut()).flatten() {
        if let Some(component) = trigger.get_mut("component").filter(|component| component.is_object()) {
            let id = format!("inline-component{}", inline.len() + 1);
            inline.insert(id.clone(), std::mem::replace(component, id.into()));
        }
    }
    if inline.is_empty() {
        return false;
    }
    inline.extend(manifest["component"].as_object().cloned().unwrap_or_default());
    manifest["component"] = inline.into();
    true
}

impl Component {
    pub(super) fn allowed_hosts(&self) -> Vec<String> {
        let old = self.allowed_http_hosts.iter().flat_map(|host| {
            let host =
                if host == "insecure:allow-all" { "*:*" } else { host.rsplit("://").next().unwrap_or(host) };
            ["http", "https"].map(|scheme| format!("{scheme}://{host}"))
        });
        self.allowed_outbound_hosts.iter().cloned().chain(old).collect()
    }
}

impl Files {
    pub(super) fn source(&self) -> &str {
        let (Files::Pattern(source) | Files::Placed { source, .. }) = self;
        source
    }
}

impl Commands {
    pub(super) fn all(&self) -> &[String] {
        match self {
            Commands::One(command) => std::slice::from_ref(command),
            Commands::Many(commands) => commands,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_components_are_hoisted_and_unused_keys_reported() {
        let manifest = Manifest::parse(
            r#"spin_manifest_version = 2
            application = { name = "a", version = "1.0.0" }
            [[trigger.http]]
            route = "/..."
            component = { source = "a.wasm", ai_models = ["m"], allowed_http_hosts = ["example.com"] }"#,
        );
        let manifest = manifest.unwrap();
        manifest.check_keys().unwrap();
        assert_eq!(manifest.unused_keys(), ["component.inline-component1.ai_models"]);
        assert_eq!(
            manifest.component["inline-component1"].allowed_hosts(),
            ["http://example.com", "https://example.com"]
        );
    }

    #[test]
    fn keys_that_may_protect_something_are_refused() {
        for (trigger, component, expected) in [
            ("dependencies.middleware = [{ component = 'gate' }]", "", "middleware"),
            ("components.middleware = ['gate']", "", "trigger.http.components"),
            ("", "exclude_file = ['*.env']", "component.a.exclude_file"),
            ("", "files = [{ source = 'a', destination = '/', exclude = 'b' }]", "source and destination"),
        ] {
            let text = format!(
                "spin_manifest_version = 2\napplication.name = 'a'\n[[trigger.http]]\nroute = '/'\ncomponent = 'a'\n{trigger}\n\
                 [component.a]\nsource = 'a.wasm'\n{component}"
            );
            let error = Manifest::parse(&text).and_then(|manifest| manifest.check_keys()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn version_1_is_refused_with_advice() {
        let error = Manifest::parse("spin_manifest_version = \"1\"").err().unwrap();
        assert!(error.to_string().contains("spin doctor"), "{error}");
    }
}
