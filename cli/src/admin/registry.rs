//! Flags of the cluster's registry, and of a node's access to other registries.

use std::path::PathBuf;
use std::time::Duration;

use isopod_control::registry::Settings;
use isopod_node::run::Registries;
use isopod_spec::quantity::Amount;

use crate::duration;

/// Flags of a member.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct MemberArgs {
    /// Time after which a displaced image that no workload or rollout history names is deleted
    #[arg(long, env = "ISOPOD_REGISTRY_RETENTION", value_name = "DURATION", default_value = "7d", value_parser = duration::POSITIVE.whole_seconds())]
    registry_retention: Duration,
    /// Disk space that the registry and key-value data leave free, besides twice the store's size [default: a tenth of the disk, from 64Mi to 4Gi]
    #[arg(long, env = "ISOPOD_REGISTRY_DISK_RESERVE", value_name = "SIZE", value_parser = size)]
    registry_disk_reserve: Option<u64>,
}

impl MemberArgs {
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = Settings::default();
        settings.retention = self.registry_retention;
        settings.disk_reserve = self.registry_disk_reserve;
        settings
    }
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = Amount::parse(text).ok().and_then(|amount| u64::try_from(amount.value()).ok());
    bytes.ok_or_else(|| "expected a size such as 512Mi or 10Gi".to_owned())
}

/// Flags of a node.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct NodeArgs {
    /// TOML file with the mirrors, CA, plain HTTP and credentials of external registries
    #[arg(long, env = "ISOPOD_REGISTRIES", value_name = "FILE")]
    registries: Option<PathBuf>,
}

impl NodeArgs {
    pub(crate) fn read(&self) -> anyhow::Result<Registries> {
        Ok(self.registries.as_deref().map(Registries::read).transpose()?.unwrap_or_default())
    }
}
