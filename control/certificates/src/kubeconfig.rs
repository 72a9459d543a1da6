//! Merges generated credentials into a kubeconfig, keeping everything else in it.

use isopod_auth::IssuedCertificate;
use isopod_auth::kubeconfig::{CONTEXT, render};
use isopod_spec::decode::yaml::yaml_to_json;
use serde_json::{Value, json};

/// The three lists of a kubeconfig, with the field that holds an entry's settings.
const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];

/// A text that is not a kubeconfig. The parser's message is withheld, because it would quote private keys.
#[derive(Debug, thiserror::Error)]
#[error("it is not a valid kubeconfig; `kubectl config view` shows why")]
pub struct Invalid;

/// One cluster, user and context of the same name.
pub struct Entry<'a> {
    /// Their name.
    pub name: &'a str,
    /// The API's URL.
    pub server: &'a str,
    /// The certificates to trust.
    pub ca_pem: &'a str,
    /// The user's certificate.
    pub client: &'a IssuedCertificate,
}

impl Entry<'_> {
    /// `existing`, which may be empty, with this entry. The user is replaced, the cluster keeps its other settings,
    /// and an existing context and current context stay as they are.
    pub fn merge_into(&self, existing: &str) -> Result<String, Invalid> {
        let rendered = render(self.server, self.ca_pem, self.client);
        let (fresh, mut config) = (parse(&rendered)?, parse(existing)?);
        for (list, field) in LISTS {
            let mut settings = fresh[list][0][field].clone();
            if config[list].is_null() {
                config[list] = json!([]);
            }
            let entries = config[list].as_array_mut().ok_or(Invalid)?;
            let position = entries.iter().position(|entry| entry["name"] == self.name);
            let old = position.and_then(|at| entries[at][field].as_object().cloned());
            match (field, old) {
                ("context", Some(_)) => continue,
                ("context", None) => {
                    (settings["cluster"], settings["user"]) = (self.name.into(), self.name.into())
                }
                ("cluster", Some(mut old)) => {
                    // kubectl refuses these together with inline certificates.
                    old.retain(|key, _| key != "certificate-authority" && key != "insecure-skip-tls-verify");
                    old.extend(settings.as_object().cloned().unwrap_or_default());
                    settings = Value::Object(old);
                }
                _ => {}
            }
            let entry = json!({"name": self.name, field: settings});
            match position {
                Some(at) => entries[at] = entry,
                None => entries.push(entry),
            }
        }
        for (key, value) in [("apiVersion", "v1"), ("kind", "Config"), ("current-context", self.name)] {
            if config[key].as_str().is_none_or(str::is_empty) {
                config[key] = value.into();
            }
        }
        if config == fresh { Ok(rendered) } else { serde_saphyr::to_string(&config).map_err(|_| Invalid) }
    }
}

/// The URL of the cluster that a member maintains in its kubeconfig.
pub fn server(kubeconfig: &str) -> Option<String> {
    let config = parse(kubeconfig).ok()?;
    let cluster = config["clusters"].as_array()?.iter().find(|entry| entry["name"] == CONTEXT)?;
    cluster["cluster"]["server"].as_str().map(str::to_owned)
}

fn parse(text: &str) -> Result<Value, Invalid> {
    if text.trim().is_empty() {
        return Ok(json!({}));
    }
    let json = yaml_to_json(text.as_bytes()).map_err(|_| Invalid)?;
    let config: Value = serde_json::from_slice(&json).map_err(|_| Invalid)?;
    let is_config = config.is_object() && config["kind"].as_str().is_none_or(|kind| kind == "Config");
    is_config.then_some(config).ok_or(Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_replaces_the_credentials_and_keeps_the_rest() {
        let client = IssuedCertificate { certificate_pem: "new".into(), key_pem: "key".into() };
        let entry = Entry { name: CONTEXT, server: "https://new:6443", ca_pem: "ca", client: &client };
        assert_eq!(entry.merge_into("").unwrap(), render(entry.server, "ca", &client));
        let existing = "
current-context: jane
clusters: [{name: isopod, cluster: {server: 'https://old', proxy-url: 'http://proxy', certificate-authority: f}}]
users: [{name: jane, user: {token: '0123'}}, {name: isopod, user: {client-certificate: f}}]
contexts: [{name: isopod, context: {cluster: isopod, user: isopod, namespace: team}}]
";
        let merged = parse(&entry.merge_into(existing).unwrap()).unwrap();
        let cluster = json!({"server": entry.server, "proxy-url": "http://proxy", "certificate-authority-data": "Y2E="});
        assert_eq!(merged["clusters"][0]["cluster"], cluster);
        assert_eq!(merged["users"][0]["user"]["token"], "0123");
        assert_eq!(
            merged["users"][1]["user"],
            json!({"client-certificate-data": "bmV3", "client-key-data": "a2V5"})
        );
        assert_eq!(merged["contexts"][0]["context"]["namespace"], "team");
        assert_eq!(merged["current-context"], "jane");
        for invalid in ["{", "text", "users: 1", "kind: Pod"] {
            assert!(entry.merge_into(invalid).is_err(), "{invalid}");
        }
    }
}
