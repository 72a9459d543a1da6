//! `node.json`: a node's name, address and certificates, and what it knows of its cluster.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, bail};
use isopod_control::membership::protocol::NodeAnswer;
use isopod_control::security::ca::write_private;
use isopod_node::known::Known;
use serde::{Deserialize, Serialize};

/// What the data folder says of its node: its identity too, so nobody else may read it.
const FILE: &str = "node.json";
/// The format that is written, and the newest that is read.
const VERSION: u32 = 1;

/// A node that joined a cluster.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Joined {
    version: u32,
    pub(super) name: String,
    pub(super) address: IpAddr,
    #[serde(flatten)]
    pub(super) given: NodeAnswer,
}

impl Joined {
    pub(super) fn new(name: String, address: IpAddr, given: NodeAnswer) -> Joined {
        Joined { version: VERSION, name, address, given }
    }
}

pub(super) fn write(data_dir: &Path, joined: &Joined) -> anyhow::Result<()> {
    std::fs::create_dir_all(data_dir)
        .with_context(|| format!("cannot make the data folder {}", data_dir.display()))?;
    Ok(write_private(&data_dir.join(FILE), &serde_json::to_vec_pretty(joined)?)?)
}

/// Writes the file again with what the node has learned.
pub(super) fn keep(data_dir: &Path, mut joined: Joined, known: &Known) -> anyhow::Result<()> {
    let servers = known.servers.iter().map(|server| server.trim_start_matches("https://").to_owned());
    let given = &mut joined.given;
    if !known.servers.is_empty() {
        given.servers = servers.collect();
    }
    given.client_certificate_pem.clone_from(&known.client.certificate_pem);
    given.client_key_pem.clone_from(&known.client.key_pem);
    given.server_certificate_pem.clone_from(&known.server.certificate_pem);
    given.server_key_pem.clone_from(&known.server.key_pem);
    write(data_dir, &joined)
}

pub(super) fn read(data_dir: &Path) -> anyhow::Result<Option<Joined>> {
    let path = data_dir.join(FILE);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let joined: Joined = serde_json::from_slice(&text).with_context(|| {
        format!("{} is damaged: put it back from a backup, or remove it and join again", path.display())
    })?;
    if joined.version > VERSION {
        bail!("{} has format {}, this release knows formats up to {VERSION}", path.display(), joined.version);
    }
    Ok(Some(joined))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_folder_that_cannot_be_used_is_named() {
        let folder = std::env::temp_dir().join(format!("isopod-node-{}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a temporary folder");
        assert!(read(&folder).expect("an empty folder is sound").is_none());
        let path = folder.join(FILE);
        let error = |text: &str| {
            std::fs::write(&path, text).expect("it can be written");
            read(&folder).err().expect("refused").to_string()
        };
        assert!(error("{").contains("node.json is damaged"));
        let later = json!({
            "version": VERSION + 1, "name": "n", "address": "127.0.0.1", "authorityPem": "",
            "clientCertificatePem": "", "clientKeyPem": "", "serverCertificatePem": "", "serverKeyPem": "",
            "podCidr": "", "serviceCidr": "", "servers": [],
        });
        assert!(error(&later.to_string()).contains("has format 2"));
        std::fs::remove_dir_all(&folder).expect("it can be removed");
    }
}
