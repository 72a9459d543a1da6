//! Reads registry credentials from Secrets of type `kubernetes.io/dockerconfigjson` and `dockercfg`.
//!
//! They are matched to images as by the kubelet's keyring (`pkg/credentialprovider/keyring.go`).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use thiserror::Error;

use crate::reference;
use crate::reference::Reference;

/// A pod's `imagePullSecrets`, and the logins that they contain.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Credentials {
    /// As `namespace/name`, including those that were not read.
    secrets: Vec<String>,
    namespace: String,
    /// In the order in which they are tried.
    logins: Vec<Login>,
}

/// One entry of a pull secret.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Login {
    /// The host, with its port if it has one. `*` is a wildcard within one DNS label.
    host: String,
    /// The repository prefix.
    path: String,
    /// The Secret that it came from, as `namespace/name`; empty for the node's own logins.
    pub(crate) secret: String,
    /// The user name.
    pub user: String,
    /// The password or token.
    pub password: String,
    /// A refresh token that replaces the password at a token service.
    pub identity_token: Option<String>,
}

/// A pull secret is invalid. The error does not reveal its content.
#[derive(Debug, Error)]
pub enum CredentialsError {
    /// Not JSON of the expected form.
    #[error("the pull secret is not a Docker configuration")]
    Malformed(#[source] serde_json::Error),
    /// `auth` is not `user:password` in base64.
    #[error("the pull secret's entry for {host} has an invalid auth field")]
    Auth {
        /// The registry.
        host: String,
    },
}

#[derive(Deserialize)]
struct DockerConfig {
    auths: BTreeMap<String, Entry>,
}

#[derive(Deserialize)]
struct Entry {
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    #[serde(default)]
    auth: String,
    identitytoken: Option<String>,
}

impl Credentials {
    /// Credentials with only the names of the pod's secrets. These suffice for an image already on the node, even while
    /// the API is unreachable.
    pub fn named_by(pod: &Pod) -> Self {
        let namespace = pod.metadata.namespace.clone().unwrap_or_default();
        let named = spec(pod).image_pull_secrets.iter().flatten();
        let secrets: Vec<_> = named.map(|secret| format!("{namespace}/{}", secret.name)).collect();
        if secrets.is_empty() {
            // Equal for all such pods, so that they share a pull.
            return Self::default();
        }
        Self { secrets, namespace, logins: Vec::new() }
    }

    /// Adds the logins in the `.dockerconfigjson` of the Secret `name`. An invalid entry does not affect the others.
    pub fn add_docker_config(&mut self, name: &str, json: &[u8]) -> Result<(), CredentialsError> {
        let config: DockerConfig = serde_json::from_slice(json).map_err(CredentialsError::Malformed)?;
        self.add(name, config.auths)
    }

    /// Adds the logins in a legacy `.dockercfg`, which consists of the entries alone.
    pub fn add_dockercfg(&mut self, name: &str, json: &[u8]) -> Result<(), CredentialsError> {
        self.add(name, serde_json::from_slice(json).map_err(CredentialsError::Malformed)?)
    }

    fn add(&mut self, name: &str, entries: BTreeMap<String, Entry>) -> Result<(), CredentialsError> {
        let mut outcome = Ok(());
        for (server, entry) in entries {
            let (host, path) = host_and_path(&server);
            let (host, path) = (host.to_owned(), path.to_owned());
            let identity_token = entry.identitytoken.clone().filter(|token| !token.is_empty());
            let Some((user, password)) = entry.login() else {
                outcome = Err(CredentialsError::Auth { host });
                continue;
            };
            let secret = format!("{}/{name}", self.namespace);
            self.logins.push(Login { host, path, secret, user, password, identity_token });
        }
        // Reverse order puts a name before a wildcard, and a path before its prefix. Equal entries keep the pod's
        // order.
        self.logins.sort_by(|a, b| (&b.host, &b.path).cmp(&(&a.host, &a.path)));
        outcome
    }

    /// The secrets that the pod names, as `namespace/name`.
    pub(crate) fn secrets(&self) -> &[String] {
        &self.secrets
    }

    /// The logins to try for an image, in order.
    pub fn for_image(&self, image: &str) -> Vec<Login> {
        reference::parse(image).map(|parsed| self.matching(&parsed)).unwrap_or_default()
    }

    pub(crate) fn matching(&self, image: &Reference) -> Vec<Login> {
        self.logins.iter().filter(|login| login.is_for(image)).cloned().collect()
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.logins.iter().map(|login| &login.host)).finish()
    }
}

impl Login {
    /// Credential helpers mark an identity token by the user name `<token>`.
    pub(crate) fn of_node(user: String, password: String) -> Self {
        let identity_token = (user == "<token>").then(|| password.clone());
        Self {
            host: String::new(),
            path: String::new(),
            secret: String::new(),
            user,
            password,
            identity_token,
        }
    }

    fn is_for(&self, image: &Reference) -> bool {
        let (patterns, wanted_port) = labels_and_port(&self.host);
        let (labels, port) = labels_and_port(&image.registry);
        let host_fits = port == wanted_port
            && labels.len() == patterns.len()
            && patterns.iter().zip(labels).all(|(pattern, label)| fits(pattern, label));
        (host_fits || self.host == canonical_host(&image.registry))
            && image.repository.starts_with(&self.path)
    }
}

impl Entry {
    fn login(self) -> Option<(String, String)> {
        if self.auth.is_empty() {
            return Some((self.username, self.password));
        }
        let decoded = STANDARD.decode(self.auth.trim()).ok()?;
        let text = String::from_utf8(decoded).ok()?;
        let (user, password) = text.split_once(':')?;
        Some((user.to_owned(), password.to_owned()))
    }
}

/// Splits a server into host and path. An API version is not part of the path, as in Docker Hub's
/// `https://index.docker.io/v1/`.
fn host_and_path(server: &str) -> (&str, &str) {
    let location = server.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = location.split_once('/').unwrap_or((location, ""));
    let path = match path.split_once('/').unwrap_or((path, "")) {
        ("v1" | "v2", rest) => rest,
        _ => path,
    };
    (canonical_host(host), path)
}

/// Normalizes Docker Hub's three host names.
pub(crate) fn canonical_host(host: &str) -> &str {
    match host {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

fn labels_and_port(host: &str) -> (Vec<&str>, &str) {
    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    (name.split('.').collect(), port)
}

/// Whether `label` matches `pattern`, in which `*` matches any text, including none.
fn fits(pattern: &str, label: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == label };
    let (middle, end) = tail.rsplit_once('*').unwrap_or(("", tail));
    let Some(between) = label.strip_prefix(head).and_then(|rest| rest.strip_suffix(end)) else {
        return false;
    };
    middle.split('*').try_fold(between, |rest, piece| Some(rest.split_once(piece)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logins(credentials: &Credentials, image: &str) -> Vec<String> {
        credentials.for_image(image).iter().map(|login| login.user.clone() + " " + &login.password).collect()
    }

    #[test]
    fn logins_match_by_host_pattern_and_path_the_closest_first() {
        let mut credentials = Credentials::default();
        let servers = ["r.io", "r.io/a", "https://r.io/v2/b", "*.io", "r.io:5000", "a*-*z.r.io", "r.io"];
        for (number, server) in servers.into_iter().enumerate() {
            let json = serde_json::json!({server: {"username": number.to_string(), "password": "p"}});
            credentials.add_dockercfg("s", json.to_string().as_bytes()).unwrap();
        }
        for (image, want) in [
            ("r.io/a/app", "1063"),
            ("r.io/b/app:v1", "2063"),
            ("r.io/c", "063"),
            ("other.io/a", "3"),
            ("r.io:5000/a", "4"),
            ("ab-yz.r.io/a", "5"),
            ("abyz.r.io/a", ""),
            ("r.io.evil.com/a", ""),
        ] {
            assert_eq!(logins(&credentials, image).concat().replace(" p", ""), want, "{image}");
        }
    }

    #[test]
    fn all_names_of_docker_hub_are_one_registry() {
        let names = ["docker.io", "index.docker.io", "registry-1.docker.io"];
        for server in names {
            let mut credentials = Credentials::default();
            let json = serde_json::json!({server: {"username": "u", "password": "p"}});
            credentials.add_dockercfg("s", json.to_string().as_bytes()).unwrap();
            for host in names {
                assert_eq!(logins(&credentials, &format!("{host}/me/app")), ["u p"], "{server} for {host}");
            }
        }
    }

    #[test]
    fn an_invalid_entry_does_not_affect_the_others() {
        let mut credentials = Credentials::default();
        let json = br#"{"auths": {"a.io": {"auth": "?"}, "b.io": {"username": "u", "password": "p"}}}"#;
        assert!(credentials.add_docker_config("s", json).is_err());
        assert_eq!(logins(&credentials, "b.io/app"), ["u p"]);
    }

    #[test]
    fn reads_both_forms_of_an_entry() {
        let mut credentials = Credentials::default();
        let json = br#"{"auths": {"ghcr.io": {"username": "u", "password": "p"},
                                  "https://index.docker.io/v1/": {"auth": "YTpiOmM="}}}"#;
        credentials.add_docker_config("s", json).unwrap();
        assert_eq!(logins(&credentials, "ghcr.io/app"), ["u p"]);
        assert_eq!(logins(&credentials, "nginx"), ["a b:c"]);
        assert!(logins(&credentials, "quay.io/app").is_empty());
        assert_eq!(format!("{credentials:?}"), r#"{"ghcr.io", "docker.io"}"#, "no password is shown");
    }

    #[test]
    fn an_invalid_secret_is_reported_without_its_content() {
        let mut credentials = Credentials::default();
        let json = br#"{"auths": {"x": {"auth": "c2VjcmV0"}}}"#;
        let error = credentials.add_docker_config("s", json).unwrap_err();
        assert_eq!(error.to_string(), "the pull secret's entry for x has an invalid auth field");
        assert!(credentials.add_docker_config("s", b"secret").is_err());
    }
}
