//! The manifest of a packaged application, which Spin calls the locked application, and its validation.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::hosts::Rule;
use crate::{routes, variables};

const MAX_COMPONENTS: usize = 256;
const MAX_TRIGGERS: usize = 1024;
const MAX_FILES: usize = 50_000;
/// The one optional feature of a host that an application may require.
const SERVICE_CHAINING: &str = "local_service_chaining";

/// An application. Unknown fields are allowed: the format names in `must_understand` what a host may not ignore.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Application {
    /// The version of this format: 0 or 1.
    pub spin_lock_version: u32,
    /// Fields that a host must process.
    pub must_understand: Vec<String>,
    /// The name, and the settings of each trigger type.
    pub metadata: BTreeMap<String, Value>,
    /// Features of the host, each `required` or `optional`.
    pub host_requirements: BTreeMap<String, Value>,
    /// The variables that an operator can set.
    pub variables: BTreeMap<String, Variable>,
    /// The events that run components.
    pub triggers: Vec<Trigger>,
    /// The components.
    pub components: Vec<Component>,
}

/// A variable of the application.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Variable {
    /// Without one the variable is required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
}

/// An event that runs a component.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Trigger {
    /// Unique in the application.
    pub id: String,
    /// `http`, `command`, `redis`, `cron` and so on.
    pub trigger_type: String,
    /// Its settings.
    pub trigger_config: TriggerConfig,
}

/// The settings of a trigger, as far as the supported types have them.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TriggerConfig {
    /// The id of the component that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub component: Option<String>,
    /// The route of an HTTP trigger.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<Route>,
    /// How the component is called, as `{"type": "wagi"}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub executor: Option<Value>,
    /// A fixed response in place of a component.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub static_response: Option<StaticResponse>,
}

/// The route of an HTTP trigger.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub enum Route {
    /// A pattern such as `/users/:id/...`.
    Path(String),
    /// Only other components reach it.
    Private {
        /// Always true.
        private: bool,
    },
}

/// A fixed response.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct StaticResponse {
    /// 200 if absent.
    pub status_code: Option<u16>,
    /// Its headers.
    pub headers: BTreeMap<String, String>,
    /// Its body.
    pub body: Option<String>,
}

/// A component and what it may use.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Component {
    /// Unique in the application.
    pub id: String,
    /// Its grants.
    pub metadata: ComponentMetadata,
    /// Its WebAssembly.
    pub source: Source,
    /// Its environment.
    pub env: BTreeMap<String, String>,
    /// Its files.
    pub files: Vec<File>,
    /// Its variables, as templates over the application's.
    pub config: BTreeMap<String, String>,
    /// Components that still have to be composed with it.
    pub dependencies: BTreeMap<String, Value>,
    /// Features of the host, each `required` or `optional`.
    pub host_requirements: BTreeMap<String, Value>,
}

/// The hosts and stores that a component may reach.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ComponentMetadata {
    /// Templates of [`Rule`]s.
    pub allowed_outbound_hosts: Vec<String>,
    /// Names of key-value stores.
    pub key_value_stores: Vec<String>,
    /// Names of SQLite databases.
    pub databases: Vec<String>,
}

/// The WebAssembly of a component.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Source {
    /// `application/wasm`.
    pub content_type: String,
    /// The digest of its layer.
    pub digest: String,
}

/// A file of a component.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct File {
    /// Its path in the guest, relative to `/`.
    pub path: String,
    /// Its bytes.
    #[serde(flatten)]
    pub content: Content,
}

/// The bytes of a file: in the manifest itself, or in a layer.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Content {
    /// Base64, for small files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inline: Option<String>,
    /// The digest of the bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// Why an application cannot run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

macro_rules! require {
    ($condition:expr, $($message:tt)*) => {
        if !$condition {
            return Err(Invalid(format!($($message)*)));
        }
    };
}

impl Content {
    /// Encodes bytes for [`Content::inline`].
    pub fn encode(bytes: &[u8]) -> String {
        STANDARD_NO_PAD.encode(bytes)
    }

    /// The bytes that the manifest itself holds, if it does.
    pub fn inline_bytes(&self) -> Result<Option<Vec<u8>>, Invalid> {
        let decoded = self.inline.as_ref().map(|text| STANDARD_NO_PAD.decode(text.trim_end_matches('=')));
        decoded.transpose().map_err(|error| Invalid(format!("an inline file is not base64: {error}")))
    }
}

impl Application {
    /// Parses and validates a manifest layer.
    pub fn parse(json: &[u8]) -> Result<Self, Invalid> {
        let application: Self = serde_json::from_slice(json)
            .map_err(|error| Invalid(format!("the Spin manifest is malformed: {error}")))?;
        application.validate().map(|()| application)
    }

    /// Checks that nodes can run all of it.
    pub fn validate(&self) -> Result<(), Invalid> {
        require!(
            self.spin_lock_version <= 1,
            "Spin lock version {} is not supported",
            self.spin_lock_version
        );
        for field in &self.must_understand {
            require!(field.ends_with("host_requirements"), "the Spin feature {field:?} is not supported");
        }
        check_requirements(&self.host_requirements)?;
        let files: usize = self.components.iter().map(|component| component.files.len()).sum();
        for (what, count, limit) in [
            ("components", self.components.len(), MAX_COMPONENTS),
            ("triggers", self.triggers.len(), MAX_TRIGGERS),
            ("files", files, MAX_FILES),
        ] {
            require!(count <= limit, "the application has {count} {what}; the limit is {limit}");
        }
        self.check_trigger_types()?;
        require!(!self.components.is_empty(), "the application has no component");
        let mut ids = BTreeSet::new();
        for component in &self.components {
            require!(ids.insert(&component.id), "two components have the id {:?}", component.id);
            self.check_component(component)
                .map_err(|error| Invalid(format!("component {:?}: {error}", component.id)))?;
        }
        self.triggers.iter().try_for_each(|trigger| {
            self.check_trigger(trigger).map_err(|error| Invalid(format!("trigger {:?}: {error}", trigger.id)))
        })
    }

    fn check_trigger_types(&self) -> Result<(), Invalid> {
        require!(!self.triggers.is_empty(), "the application has no trigger");
        let types = self.triggers.iter().map(|trigger| trigger.trigger_type.as_str());
        let others: BTreeSet<&str> = types.filter(|kind| *kind != "http").collect();
        require!(
            others.is_empty() || self.is_command(),
            "unsupported Spin triggers {others:?}: an application may have http triggers, or one command trigger. \
             Run periodic work as a CronJob"
        );
        Ok(())
    }

    fn check_trigger(&self, trigger: &Trigger) -> Result<(), Invalid> {
        let TriggerConfig { component, route, executor, static_response } = &trigger.trigger_config;
        match (component, static_response) {
            (Some(id), None) => require!(self.index_of(id).is_some(), "there is no component {id:?}"),
            (None, Some(response)) if !self.is_command() => {
                require!(
                    response.status_code.is_none_or(|code| (200..600).contains(&code)),
                    "invalid status code"
                );
            }
            _ => require!(false, "expected either a component or a static_response"),
        }
        let is_wagi = executor.as_ref().is_some_and(|executor| executor["type"] == "wagi");
        require!(!is_wagi, "the wagi executor is not supported: build the component for wasi:http");
        match route {
            Some(Route::Path(route)) => routes::check(route).map_err(Invalid),
            Some(Route::Private { .. }) => Ok(()),
            None if self.is_command() => Ok(()),
            None => Err(Invalid("an http trigger needs a route".to_owned())),
        }
    }

    fn check_component(&self, component: &Component) -> Result<(), Invalid> {
        check_requirements(&component.host_requirements)?;
        require!(
            component.dependencies.is_empty(),
            "dependencies are not composed here: use `spin registry push`, which composes them, or `wac plug`"
        );
        for file in &component.files {
            let is_plain = |part: &str| part != ".." && !part.contains('\0');
            let has_name = !matches!(file.path.rsplit('/').next(), None | Some("" | "."));
            require!(has_name && file.path.split('/').all(is_plain), "invalid file path {:?}", file.path);
        }
        let ComponentMetadata { allowed_outbound_hosts, key_value_stores, databases } = &component.metadata;
        // A name with a dot could be that of another workload's private store.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        for name in key_value_stores.iter().chain(databases) {
            require!(
                (1..=63).contains(&name.len()) && name.bytes().all(is_allowed),
                "the store name {name:?} must have 1 to 63 letters, digits, '-' and '_'"
            );
        }
        for template in component.config.values().chain(allowed_outbound_hosts) {
            let declared = |name: &str| self.variables.contains_key(name).then(String::new);
            variables::expand(template, declared).map_err(|error| Invalid(error.to_string()))?;
        }
        let mut fixed = allowed_outbound_hosts.iter().filter(|rule| !rule.contains("{{"));
        fixed.try_for_each(|rule| rule.parse::<Rule>().map(drop).map_err(Invalid))
    }

    /// Whether it runs once, as a process, instead of serving.
    pub fn is_command(&self) -> bool {
        matches!(self.triggers.as_slice(), [only] if only.trigger_type == "command")
    }

    /// The position of a component in [`Application::components`].
    pub fn index_of(&self, id: &str) -> Option<usize> {
        self.components.iter().position(|component| component.id == id)
    }

    /// Drops the components that no trigger runs. Spin does not load them either.
    pub fn drop_unused_components(&mut self) {
        let used: BTreeSet<_> =
            self.triggers.iter().filter_map(|it| it.trigger_config.component.as_ref()).collect();
        if !used.is_empty() {
            self.components.retain(|component| used.contains(&component.id));
        }
    }

    /// The base path of all routes, without a trailing slash.
    pub fn base(&self) -> &str {
        let current = self.metadata.get("triggers").and_then(|triggers| triggers["http"]["base"].as_str());
        let base = current.or_else(|| self.metadata.get("trigger")?["base"].as_str());
        base.unwrap_or_default().trim_end_matches('/')
    }
}

fn check_requirements(requirements: &BTreeMap<String, Value>) -> Result<(), Invalid> {
    for (name, level) in requirements {
        require!(
            name == SERVICE_CHAINING || level == "optional",
            "the host feature {name:?} is not supported"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn valid() -> Value {
        json!({
            "spin_lock_version": 1,
            "must_understand": ["host_requirements"],
            "metadata": {"name": "shop", "trigger": {"type": "http", "base": "/v1/"}},
            "host_requirements": {"local_service_chaining": "required"},
            "variables": {"token": {"secret": true}},
            "triggers": [{"id": "t", "trigger_type": "http", "trigger_config": {"component": "a", "route": "/..."}}],
            "components": [{
                "id": "a",
                "metadata": {"allowed_outbound_hosts": ["https://{{ token }}"], "build": {"command": "make"}},
                "source": {"content_type": "application/wasm", "digest": "sha256:0"},
                "files": [{"path": "a/b.txt", "inline": "aGk", "digest": "sha256:1"}],
            }],
        })
    }

    #[test]
    fn a_manifest_in_spins_format_is_read() {
        let application = Application::parse(valid().to_string().as_bytes()).unwrap();
        assert_eq!(application.base(), "/v1");
        assert_eq!(application.components[0].files[0].content.inline_bytes().unwrap().unwrap(), b"hi");
    }

    #[test]
    fn what_cannot_run_is_named() {
        for (pointer, value, expected) in [
            ("/spin_lock_version", json!(2), "version 2"),
            ("/triggers", json!([]), "no trigger"),
            ("/triggers", json!(3), "malformed"),
            ("/triggers/0/trigger_type", json!("redis"), "unsupported Spin triggers {\"redis\"}"),
            ("/triggers/0/trigger_config/component", json!("b"), "no component \"b\""),
            ("/triggers/0/trigger_config/route", json!("/a/.../b"), "only at the end"),
            ("/triggers/0/trigger_config", json!({"component": "a", "executor": {"type": "wagi"}}), "wagi"),
            ("/host_requirements", json!({"gpu": "required"}), "\"gpu\""),
            ("/variables", json!({}), "\"token\""),
            ("/components/0/files/0/path", json!("a/../../b"), "invalid file path"),
            ("/components/0/metadata", json!({"key_value_stores": ["deployment.other"]}), "store name"),
            ("/components/0/metadata", json!({"allowed_outbound_hosts": ["example.com"]}), "SCHEME://HOST"),
        ] {
            let mut manifest = valid();
            *manifest.pointer_mut(pointer).unwrap() = value;
            let error = Application::parse(manifest.to_string().as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{pointer}: {error}");
        }
    }
}
