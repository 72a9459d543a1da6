//! Reads and writes `node.json`: the node's name, address, certificates and known members.

use std::fs::{File, TryLockError};
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, bail};
use isopod_control::membership::protocol::NodeResponse;
use isopod_control::security::ca::write_private;
use isopod_node_client::persist::PersistedState;
use serde::{Deserialize, Serialize};

/// Holds private keys, so only its owner may read it.
const FILE: &str = "node.json";
/// The format that is written, and the newest that is read.
const VERSION: u32 = 1;

/// A node that joined a cluster.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Identity {
    version: u32,
    pub(super) name: String,
    pub(super) address: IpAddr,
    #[serde(flatten)]
    pub(super) grant: NodeResponse,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl Identity {
    pub(super) fn new(name: String, address: IpAddr, grant: NodeResponse) -> Identity {
        Identity { version: VERSION, name, address, grant }
    }
}

/// Creates the directory if it is missing, and locks it against other processes until the returned file is closed.
pub(super) fn lock(data_dir: &Path) -> anyhow::Result<File> {
    let directory = isopod_fs::create_private_directory(data_dir).and_then(|()| File::open(data_dir));
    let directory =
        directory.with_context(|| format!("cannot create the data directory {}", data_dir.display()))?;
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => {
            bail!("{} is in use by another process: stop that node first", data_dir.display())
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", data_dir.display()))
        }
    }
}

pub(super) fn write(data_dir: &Path, joined: &Identity) -> anyhow::Result<()> {
    Ok(write_private(&data_dir.join(FILE), &serde_json::to_vec_pretty(joined)?)?)
}

/// Rewrites the file with renewed certificates and the current members.
pub(super) fn update(data_dir: &Path, mut joined: Identity, state: &PersistedState) -> anyhow::Result<()> {
    let servers = state.servers.iter().map(|server| server.trim_start_matches("https://").to_owned());
    let grant = &mut joined.grant;
    if !state.servers.is_empty() {
        grant.servers = servers.collect();
    }
    grant.client_certificate_pem.clone_from(&state.client.certificate_pem);
    grant.client_key_pem.clone_from(&state.client.key_pem);
    grant.server_certificate_pem.clone_from(&state.server.certificate_pem);
    grant.server_key_pem.clone_from(&state.server.key_pem);
    write(data_dir, &joined)
}

pub(super) fn read(data_dir: &Path) -> anyhow::Result<Option<Identity>> {
    let path = data_dir.join(FILE);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let text = text.strip_prefix(isopod_fs::BOM).unwrap_or(&text);
    let damaged =
        || format!("{} is damaged: restore it from a backup, or remove it and join again", path.display());
    // Check the version first, because a later format may have different fields.
    let Versioned { version } = serde_json::from_slice(text).with_context(damaged)?;
    if version > VERSION {
        bail!(
            "{} has format {version}; this release reads formats up to {VERSION}: run a newer release",
            path.display()
        );
    }
    serde_json::from_slice(text).map(Some).with_context(damaged)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_directory_that_cannot_be_used_is_named() {
        let directory = std::env::temp_dir().join(format!("isopod-node-{}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a temporary directory");
        assert!(read(&directory).expect("an empty directory is sound").is_none());
        let path = directory.join(FILE);
        let error = |text: &str| {
            std::fs::write(&path, text).expect("it can be written");
            read(&directory).err().expect("refused").to_string()
        };
        assert!(error("{").contains("node.json is damaged"));
        let later = json!({"version": VERSION + 1, "shape": "other"});
        assert!(error(&later.to_string()).contains("has format 2"));
        std::fs::remove_dir_all(&directory).expect("it can be removed");
    }
}
