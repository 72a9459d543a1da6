//! Finds a member's data directory and settings for the commands that work on its files.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use toml::Table;

use super::config_file;
use crate::paths::{self, SERVICE_DATA_DIR};

/// The configuration file of the packaged `isopod-server` unit.
const SERVICE_CONFIG: &str = "/etc/isopod/server.toml";

/// Flags that name a member on this machine.
#[derive(clap::Args)]
pub(super) struct MemberDir {
    /// Data directory of the member [default: data-dir in --config, or that of the isopod-server service]
    #[arg(long, env = "ISOPOD_DATA_DIR", value_name = "DIR", global = true)]
    data_dir: Option<PathBuf>,
    /// Configuration file of the member [default: that of the isopod-server service, for its directory]
    #[arg(long, env = "ISOPOD_CONFIG", value_name = "FILE", global = true)]
    config: Option<PathBuf>,
}

impl MemberDir {
    /// Without flags, prefers the member of `isopod dev`.
    pub(super) fn or_dev(mut self) -> Self {
        let dev = paths::data_dir();
        if self.config.is_none() && (dev.join("store").exists() || !Path::new(SERVICE_CONFIG).exists()) {
            self.data_dir.get_or_insert(dev);
        }
        self
    }

    /// The data directory, which need not exist.
    pub(super) fn path(&self) -> anyhow::Result<PathBuf> {
        let is_service = self.config_file() == Some(Path::new(SERVICE_CONFIG));
        let configured = if self.data_dir.is_some() { None } else { self.setting("data-dir")? };
        let path = match (self.data_dir.clone(), configured) {
            (None, Some(other)) if is_service && other != Path::new(SERVICE_DATA_DIR) => bail!(
                "{SERVICE_CONFIG} names {}, but the packaged unit passes {SERVICE_DATA_DIR}: choose with --data-dir",
                other.display()
            ),
            (Some(path), _) | (None, Some(path)) => path,
            (None, None) if is_service => SERVICE_DATA_DIR.into(),
            (None, None) => bail!("name the member's directory with --data-dir"),
        };
        check_is_no_parent(&path)?;
        Ok(path)
    }

    /// A path that the member's configuration file sets.
    pub(super) fn setting(&self, key: &str) -> anyhow::Result<Option<PathBuf>> {
        let Some(file) = self.config_file() else { return Ok(None) };
        let failed = || format!("cannot use the configuration file {}", file.display());
        let settings: Table = config_file::read(file).with_context(failed)?;
        let path = |value: &toml::Value| value.as_str().map(PathBuf::from);
        let value =
            settings.get(key).map(|value| path(value).with_context(|| format!("{key:?} is not a string")));
        value.transpose().with_context(failed)
    }

    fn config_file(&self) -> Option<&Path> {
        let is_service = self.data_dir.as_deref().is_none_or(|path| path == Path::new(SERVICE_DATA_DIR));
        self.config.as_deref().or(Some(Path::new(SERVICE_CONFIG)).filter(|file| is_service && file.exists()))
    }
}

/// Rejects the parent of a data directory, such as `/var/lib/isopod` in place of `/var/lib/isopod/server`.
pub(super) fn check_is_no_parent(data_dir: &Path) -> anyhow::Result<()> {
    let (child, has) = (data_dir.join("server"), |directory: &Path, name| directory.join(name).exists());
    ensure!(
        has(data_dir, "store")
            || has(data_dir, "member.json")
            || !(has(&child, "member.json") || has(&child, "node")),
        "{} is not a member's directory: use --data-dir {}",
        data_dir.display(),
        child.display()
    );
    Ok(())
}

/// The command that starts the member in this directory.
pub(super) fn start_command(data_dir: &Path) -> String {
    if data_dir == Path::new(SERVICE_DATA_DIR) && Path::new(SERVICE_CONFIG).exists() {
        return "sudo systemctl enable --now isopod-server".to_owned();
    }
    format!(
        "isopod server --data-dir {} --listen ADDRESS:6443 --peer-listen ADDRESS:6444",
        data_dir.display()
    )
}
