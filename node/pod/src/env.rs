//! Computes a container's environment, command and arguments, as pure functions of the pod and the objects it refers
//! to.
//!
//! The order is the kubelet's: `envFrom`, then `env`, each value expanded with the variables before it. Service links
//! and the image's variables apply only where the pod sets none of that name.

mod expand;
mod fields;
mod links;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapEnvSource, ConfigMapKeySelector, Container, EnvFromSource, EnvVar, EnvVarSource, Pod,
    Secret, SecretEnvSource, SecretKeySelector,
};
use thiserror::Error;

pub use fields::{field, resource};
pub use links::{Link, LinkPort, links};

pub use self::expand::{SizeBudget, expand};

/// The name and the value of an environment variable.
pub type Variable = Arc<(String, String)>;

/// The inputs of a container's environment.
pub struct Inputs<'a> {
    /// The pod.
    pub pod: &'a Arc<Pod>,
    /// The container in it.
    pub container: &'a Container,
    /// The pod's address.
    pub address: IpAddr,
    /// The node that it runs on.
    pub host: &'a Host,
    /// The objects listed by [`references`] that exist.
    pub objects: &'a Objects,
    /// The Service variables that are [`mentioned`] or that the image also sets.
    pub links: BTreeMap<String, String>,
    /// The image's own variables.
    pub image: &'a [(String, String)],
}

/// The node's properties that a container can read.
#[derive(Clone, Debug)]
pub struct Host {
    /// The node's name.
    pub node_name: String,
    /// The node's address.
    pub address: IpAddr,
    /// The node's allocatable resources, used for limits that a container does not set: `cpu` in millicores, the others
    /// in bytes.
    pub allocatable: BTreeMap<String, i64>,
}

/// ConfigMaps and Secrets of the pod's namespace, by name.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    /// The ConfigMaps.
    pub config_maps: HashMap<String, Arc<ConfigMap>>,
    /// The Secrets.
    pub secrets: HashMap<String, Arc<Secret>>,
}

/// An object that a container's environment refers to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reference {
    /// A ConfigMap of this name.
    ConfigMap(String),
    /// A Secret of this name.
    Secret(String),
}

/// Why the environment cannot be built. The messages match upstream's.
#[derive(Debug, Error, PartialEq)]
pub enum EnvError {
    /// An object that is not optional does not exist.
    #[error("{kind} \"{name}\" not found")]
    Missing {
        /// `configmap` or `secret`.
        kind: &'static str,
        /// Its name.
        name: String,
    },
    /// An object has no such key.
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    MissingKey {
        /// `ConfigMap` or `Secret`.
        kind: &'static str,
        /// The pod's namespace.
        namespace: String,
        /// The object's name.
        name: String,
        /// The missing key.
        key: String,
    },
    /// A Secret's value is not valid UTF-8.
    #[error(
        "the value of key {key} in Secret {namespace}/{name} is not valid UTF-8, which environment \
     variables require"
    )]
    NotText {
        /// The pod's namespace.
        namespace: String,
        /// The Secret's name.
        name: String,
        /// The key.
        key: String,
    },
    /// The variables or the command line exceed the size limit.
    #[error(
        "after expanding $(NAME), the variables or the command line exceed {} MiB, or this \
         container's share of the pod's {} MiB",
        expand::BYTES_MAX >> 20,
        expand::POD_BYTES_MAX >> 20
    )]
    TooLarge,
    /// A field or resource that pods do not have.
    #[error("{0}")]
    Field(String),
}

/// The objects to fetch before calling [`environment`].
pub fn references(container: &Container) -> Vec<Reference> {
    let mut found = Vec::new();
    for source in container.env_from.iter().flatten() {
        found.extend(source.config_map_ref.iter().map(|map| Reference::ConfigMap(map.name.clone())));
        found.extend(source.secret_ref.iter().map(|secret| Reference::Secret(secret.name.clone())));
    }
    for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
        found.extend(source.config_map_key_ref.iter().map(|key| Reference::ConfigMap(key.name.clone())));
        found.extend(source.secret_key_ref.iter().map(|key| Reference::Secret(key.name.clone())));
    }
    found.sort();
    found.dedup();
    found
}

/// The names that may be referenced as `$(NAME)` in variables, the command line and `subPathExpr`.
pub fn mentioned(container: &Container) -> impl Iterator<Item = &str> {
    let values = container.env.iter().flatten().filter_map(|variable| variable.value.as_ref());
    let words = container.command.iter().chain(&container.args).flatten();
    let paths = container.volume_mounts.iter().flatten().filter_map(|mount| mount.sub_path_expr.as_ref());
    let opened = values.chain(words).chain(paths).flat_map(|text| text.split("$(").skip(1));
    opened.filter_map(|rest| Some(rest.split_once(')')?.0))
}

/// The environment of a container, by name.
pub fn environment(inputs: &Inputs<'_>) -> Result<BTreeMap<String, String>, EnvError> {
    let (mut env, mut room) = (BTreeMap::new(), SizeBudget::of(inputs.pod));
    for source in inputs.container.env_from.iter().flatten() {
        inputs.add_all(source, &mut env, &mut room)?;
    }
    for variable in inputs.container.env.iter().flatten() {
        if let Some(value) = inputs.value(variable, &env, &mut room)? {
            env.insert(variable.name.clone(), value);
        }
    }
    for (name, value) in inputs.links.iter().chain(inputs.image.iter().map(|(name, value)| (name, value))) {
        env.entry(name.clone()).or_insert_with(|| value.clone());
    }
    Ok(env)
}

/// The program's name and its arguments. `command` replaces the image's entrypoint and, if given alone, also its
/// arguments; `args` replaces only the arguments. A component is its own program, so the first word is only its
/// `argv[0]`, by default the container's name.
pub fn command_line(
    container: &Container,
    entrypoint: &[String],
    cmd: &[String],
    env: &BTreeMap<String, String>,
    mut room: SizeBudget,
) -> Result<(String, Vec<String>), EnvError> {
    let mut expanded = |words: &[String]| -> Result<Vec<String>, EnvError> {
        words.iter().map(|word| expand(word, &mut room, |name| env.get(name).map(String::as_str))).collect()
    };
    let command = container.command.as_deref().filter(|words| !words.is_empty());
    let args = container.args.as_deref().filter(|words| !words.is_empty());
    let mut line = match command {
        Some(command) => expanded(command)?,
        None => entrypoint.to_vec(),
    };
    match (command, args) {
        (_, Some(args)) => line.extend(expanded(args)?),
        (None, None) => line.extend_from_slice(cmd),
        (Some(_), None) => {}
    }
    if command.is_none() && entrypoint.is_empty() {
        return Ok((container.name.clone(), line));
    }
    let rest = line.split_off(1.min(line.len()));
    Ok((line.pop().unwrap_or_else(|| container.name.clone()), rest))
}

impl Inputs<'_> {
    fn namespace(&self) -> String {
        self.pod.metadata.namespace.clone().unwrap_or_default()
    }

    fn add_all(
        &self,
        source: &EnvFromSource,
        env: &mut BTreeMap<String, String>,
        room: &mut SizeBudget,
    ) -> Result<(), EnvError> {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        let mut add = |key: &str, value: String| {
            room.take_variable(&[prefix, key, &value])?;
            env.insert(format!("{prefix}{key}"), value);
            Ok(())
        };
        if let Some(ConfigMapEnvSource { name, optional }) = &source.config_map_ref {
            match self.objects.config_maps.get(name) {
                Some(map) => {
                    map.data.iter().flatten().try_for_each(|(key, value)| add(key, value.clone()))?
                }
                None if *optional == Some(true) => {}
                None => return Err(EnvError::Missing { kind: "configmap", name: name.clone() }),
            }
        }
        if let Some(SecretEnvSource { name, optional }) = &source.secret_ref {
            match self.objects.secrets.get(name) {
                Some(secret) => {
                    for (key, value) in secret.data.iter().flatten() {
                        add(key, self.text(name, key, &value.0)?)?;
                    }
                }
                None if *optional == Some(true) => {}
                None => return Err(EnvError::Missing { kind: "secret", name: name.clone() }),
            }
        }
        Ok(())
    }

    /// The value of a variable; `None` if its source is optional and missing.
    fn value(
        &self,
        variable: &EnvVar,
        env: &BTreeMap<String, String>,
        room: &mut SizeBudget,
    ) -> Result<Option<String>, EnvError> {
        if let Some(value) = variable.value.as_deref().filter(|value| !value.is_empty()) {
            let known = |name: &str| env.get(name).or_else(|| self.links.get(name)).map(String::as_str);
            return expand(value, room, known).map(Some);
        }
        let Some(source) = &variable.value_from else { return Ok(Some(String::new())) };
        let value = self.referred(source)?;
        room.take(value.as_deref().unwrap_or_default())?;
        Ok(value)
    }

    fn referred(&self, source: &EnvVarSource) -> Result<Option<String>, EnvError> {
        if let Some(field) = &source.field_ref {
            return fields::field(self, &field.field_path).map(Some).map_err(EnvError::Field);
        }
        if let Some(resource) = &source.resource_field_ref {
            return fields::resource(self, resource).map(Some).map_err(EnvError::Field);
        }
        if let Some(key) = &source.config_map_key_ref {
            return self.config_map_key(key);
        }
        if let Some(key) = &source.secret_key_ref {
            return self.secret_key(key);
        }
        let known = "valueFrom must set one of fieldRef, resourceFieldRef, configMapKeyRef and secretKeyRef";
        Err(EnvError::Field(known.to_owned()))
    }

    fn config_map_key(&self, selector: &ConfigMapKeySelector) -> Result<Option<String>, EnvError> {
        let ConfigMapKeySelector { name, key, optional } = selector;
        let map = self.objects.config_maps.get(name);
        match map.map(|map| map.data.as_ref().and_then(|data| data.get(key))) {
            Some(Some(value)) => Ok(Some(value.clone())),
            _ if *optional == Some(true) => Ok(None),
            None => Err(EnvError::Missing { kind: "configmap", name: name.clone() }),
            Some(None) => Err(EnvError::MissingKey {
                kind: "ConfigMap",
                namespace: self.namespace(),
                name: name.clone(),
                key: key.clone(),
            }),
        }
    }

    fn secret_key(&self, selector: &SecretKeySelector) -> Result<Option<String>, EnvError> {
        let SecretKeySelector { name, key, optional } = selector;
        let secret = self.objects.secrets.get(name);
        match secret.map(|secret| secret.data.as_ref().and_then(|data| data.get(key))) {
            Some(Some(value)) => self.text(name, key, &value.0).map(Some),
            _ if *optional == Some(true) => Ok(None),
            None => Err(EnvError::Missing { kind: "secret", name: name.clone() }),
            Some(None) => Err(EnvError::MissingKey {
                kind: "Secret",
                namespace: self.namespace(),
                name: name.clone(),
                key: key.clone(),
            }),
        }
    }

    fn text(&self, name: &str, key: &str, value: &[u8]) -> Result<String, EnvError> {
        String::from_utf8(value.to_vec()).map_err(|_| EnvError::NotText {
            namespace: self.namespace(),
            name: name.to_owned(),
            key: key.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests;
