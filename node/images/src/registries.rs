//! Reads the node's settings for external registries: mirrors, CA, plain HTTP and credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use isopod_http_proxy::Proxies;
use isopod_tls::Trust;
use serde::Deserialize;
use thiserror::Error;
use tokio::io::AsyncWriteExt;

use crate::credentials::{Login, canonical_host};
use crate::{CLUSTER_REGISTRY, reference};

const MIRRORS_MAX: usize = 8;
const HELPER_TIMEOUT: Duration = Duration::from_secs(20);

/// How a node reaches external registries. The default has no settings, and the proxies of the environment.
#[derive(Clone)]
pub struct Registries {
    by_host: Arc<BTreeMap<String, Settings>>,
    pub(crate) proxies: Proxies,
}

/// The file is invalid or unreadable. The message never contains its passwords.
#[derive(Debug, Error)]
#[error("cannot use the registries file {path}: {reason}")]
pub struct RegistriesError {
    path: PathBuf,
    reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    registry: BTreeMap<String, Settings>,
}

/// The settings of one host.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Settings {
    /// As `host[:port][/prefix]`, in the order in which they are tried before the registry itself.
    pub(crate) mirrors: Vec<String>,
    ca: Option<PathBuf>,
    pub(crate) plain_http: Option<bool>,
    /// It may redirect to private networks.
    pub(crate) private_redirects: bool,
    username: Option<String>,
    password: Option<String>,
    credential_helper: Option<PathBuf>,
    /// Trusts `ca`.
    #[serde(skip)]
    pub(crate) trust: Option<Trust>,
}

impl Default for Registries {
    fn default() -> Self {
        Self { by_host: Arc::default(), proxies: isopod_http::proxies() }
    }
}

impl std::fmt::Debug for Registries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.by_host.keys()).finish()
    }
}

impl Registries {
    /// Reads a TOML file, and the certificates that it names relative to its directory. Blocks on the disk.
    pub fn read(path: &Path) -> Result<Self, RegistriesError> {
        let text = isopod_fs::read_text(path).map_err(|error| error.to_string());
        let parsed = text.and_then(|text| Self::parse(&text, path.parent().unwrap_or(path)));
        parsed.map_err(|reason| RegistriesError { path: path.to_owned(), reason })
    }

    pub(crate) fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        let file: File = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            // The parser's message would quote the value.
            let message = if error.message().starts_with("invalid type") {
                "the value has the wrong type"
            } else {
                error.message()
            };
            format!("line {}: {message}", before.matches('\n').count() + 1)
        })?;
        let mut by_host = BTreeMap::new();
        for (host, mut settings) in file.registry {
            settings.prepare(&host, directory).map_err(|reason| format!("registry {host:?}: {reason}"))?;
            if by_host.insert(canonical_host(&host).to_ascii_lowercase(), settings).is_some() {
                return Err(format!("registry {host:?} is configured twice"));
            }
        }
        Ok(Self { by_host: Arc::new(by_host), ..Self::default() })
    }

    pub(crate) fn of(&self, host: &str) -> Settings {
        self.by_host.get(&canonical_host(host).to_ascii_lowercase()).cloned().unwrap_or_default()
    }
}

impl Settings {
    fn prepare(&mut self, host: &str, directory: &Path) -> Result<(), String> {
        if host == CLUSTER_REGISTRY {
            return Err("the cluster's own registry takes no settings".to_owned());
        }
        if !reference::is_host(host) {
            return Err("expected a host name with an optional port, without a scheme or a path".to_owned());
        }
        if let Some(mirror) = self.mirrors.iter().find(|mirror| !reference::is_host_and_prefix(mirror)) {
            return Err(format!(
                "mirror {mirror:?} is not HOST[:PORT][/PREFIX]; for plain HTTP, set plain-http in the mirror's own table"
            ));
        }
        let conflict = if self.mirrors.len() > MIRRORS_MAX {
            Some(format!("it has more than {MIRRORS_MAX} mirrors"))
        } else if self.username.is_some() != self.password.is_some() {
            Some("username and password must be set together".to_owned())
        } else if self.username.is_some() && self.credential_helper.is_some() {
            Some("set either a password or a credential-helper".to_owned())
        } else {
            (self.ca.is_some() && self.plain_http == Some(true))
                .then(|| "ca has no effect with plain-http".to_owned())
        };
        conflict.map_or(Ok(()), Err)?;
        if let Some(path) = self.ca.as_ref().map(|ca| directory.join(ca)) {
            // The hosts of blobs and tokens may need the system's CAs.
            let trust = std::fs::read(&path)
                .and_then(|pem| Trust::bundle_and_system(&pem).map_err(std::io::Error::other));
            self.trust =
                Some(trust.map_err(|error| format!("cannot use the CA {}: {error}", path.display()))?);
        }
        Ok(())
    }

    /// Whether reaching this registry needs settings that only the node has, and a Docker daemon lacks.
    pub(crate) fn changes_route(&self) -> bool {
        !self.mirrors.is_empty() || self.ca.is_some() || self.plain_http.is_some()
    }

    /// The node's own login for `host`. `None` if the helper fails, since the image may not need one.
    pub(crate) async fn login(&self, host: &str) -> Option<Login> {
        let Some(helper) = &self.credential_helper else {
            return Some(Login::of_node(self.username.clone()?, self.password.clone()?));
        };
        let outcome = tokio::time::timeout(HELPER_TIMEOUT, run_helper(helper, host)).await;
        let failed = |error: &std::io::Error| tracing::warn!(helper = %helper.display(), host, %error, "the credential helper failed");
        outcome.map_err(std::io::Error::from).flatten().inspect_err(failed).ok()
    }
}

/// Docker's credential helper protocol.
async fn run_helper(helper: &Path, host: &str) -> std::io::Result<Login> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Output {
        username: String,
        secret: String,
    }
    let mut command = tokio::process::Command::new(helper);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let server = if canonical_host(host) == "docker.io" { "https://index.docker.io/v1/" } else { host };
    if let Some(mut input) = child.stdin.take() {
        // Ignore write errors: a helper need not read its input.
        input.write_all(server.as_bytes()).await.ok();
    }
    let output = child.wait_with_output().await?;
    let parsed = serde_json::from_slice::<Output>(&output.stdout).ok().filter(|_| output.status.success());
    let parsed = parsed
        .ok_or_else(|| std::io::Error::other(format!("it printed no credentials ({})", output.status)))?;
    Ok(Login::of_node(parsed.username, parsed.secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named_without_showing_passwords() {
        for (text, expected) in [
            ("[registry.a]\nmirror = []", "line 2: unknown field `mirror`"),
            ("[registries.a]", "line 1: unknown field `registries`"),
            ("[registry.a]\npassword = 31337", "line 2: the value has the wrong type"),
            ("[registry.a]\npassword = \"31337", "line 2: "),
            ("[registry.'https://a']", "without a scheme"),
            ("[registry.'registry.local']", "takes no settings"),
            ("[registry.a]\nmirrors = ['http://m']", "set plain-http"),
            ("[registry.a]\nusername = 'u'", "must be set together"),
            ("[registry.a]\nca = 'x'\nplain-http = true", "no effect"),
            ("[registry.a]\nca = 'absent.pem'", "cannot use the CA /etc/absent.pem"),
            ("[registry.'docker.io']\n[registry.'index.docker.io']", "configured twice"),
        ] {
            let error = Registries::parse(text, Path::new("/etc")).unwrap_err();
            assert!(error.contains(expected) && !error.contains("31337"), "{error}");
        }
    }
}
