//! A member's settings for encryption, auditing, OpenID Connect and certificates, and the tasks behind them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use isopod_audit::AuditLog;
use isopod_auth::oidc;
use isopod_cluster::membership::data_dir::DataDir;
use isopod_cluster::membership::record::MemberStore;
use isopod_cluster::membership::version::{self, ClusterVersion};
use isopod_cluster::peers::Peers;
use isopod_encryption::{EncryptedDisk, KeyFiles, Keyring};
use isopod_raft_store::{MemberId, Store};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::{Config, SetupError, StartMode};

/// How often the key file and the cluster version are read, and the pause after a failure.
const KEY_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The security settings of a member.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Security {
    /// The key of the store's files; `None` keeps one in the data directory.
    pub encryption_key_file: Option<PathBuf>,
    /// The audit log, if enabled.
    pub audit: Option<isopod_audit::Config>,
    /// The provider whose tokens are accepted, if any.
    pub oidc: Option<oidc::Config>,
    /// Further DNS names and IP addresses for the API's certificate.
    pub tls_sans: Vec<String>,
    /// Where to look first for other members, by name or ID, if their recorded addresses are outdated.
    pub peer_addresses: Vec<(String, String)>,
}

impl Security {
    /// Opens the files that the settings name, as a start does.
    pub fn check(&self) -> Result<(), SetupError> {
        Secured::open(Some(self)).map(drop)
    }
}

/// Why the security settings cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecurityError {
    /// The key file does not fit the store.
    #[error(transparent)]
    Encryption(isopod_encryption::Error),
    /// The audit log or its policy cannot be opened.
    #[error(transparent)]
    Audit(isopod_audit::Error),
    /// The OpenID Connect settings are invalid.
    #[error(transparent)]
    Oidc(oidc::InvalidConfig),
    /// None of the given peer addresses belongs to a member.
    #[error("--peer names no member of this cluster; its members are {0}")]
    UnknownPeers(String),
}

fn encryption_failed(error: isopod_encryption::Error) -> SetupError {
    match error {
        isopod_encryption::Error::Store(error) => error.into(),
        error => SecurityError::Encryption(error).into(),
    }
}

/// The settings with their files opened.
pub(super) struct Secured {
    pub(super) settings: Security,
    pub(super) audit: Option<AuditLog>,
    pub(super) oidc: Option<Arc<oidc::Authenticator>>,
}

impl Secured {
    /// Runs before the data directory is touched, so that a mistake in a setting changes nothing.
    pub(super) fn open(settings: Option<&Security>) -> Result<Secured, SetupError> {
        let settings = settings.cloned().unwrap_or_default();
        settings.encryption_key_file.as_deref().map(Keyring::read).transpose().map_err(encryption_failed)?;
        let oidc =
            settings.oidc.clone().map(oidc::Authenticator::new).transpose().map_err(SecurityError::Oidc)?;
        let audit = settings.audit.as_ref().map(AuditLog::open).transpose().map_err(SecurityError::Audit)?;
        Ok(Secured { settings, audit, oidc: oidc.map(Arc::new) })
    }

    /// Locks the store's directory. A new one is encrypted from the start, unless the cluster version is held back.
    pub(super) fn encryption(&self, config: &Config) -> Result<Encryption, SetupError> {
        let (data_dir, reseed) = (&config.data_dir, config.beginning == StartMode::Reseed);
        let key_files = KeyFiles::new(data_dir, self.settings.encryption_key_file.clone());
        let disk =
            EncryptedDisk::open(&data_dir.join("store"), key_files, reseed).map_err(encryption_failed)?;
        let is_new = disk.is_empty().map_err(encryption_failed)?;
        if is_new && version::recorded(data_dir) >= ClusterVersion::ENCRYPTION {
            disk.enable();
        }
        Ok(Encryption { disk: Arc::new(disk), pending: Gauge::default() })
    }

    /// Points `peers` at the given addresses. They hold until a member's record changes or it announces another one.
    pub(super) fn redirect(
        &self,
        peers: &Peers,
        store: &Store,
        directory: &DataDir,
    ) -> Result<(), SetupError> {
        if self.settings.peer_addresses.is_empty() {
            return Ok(());
        }
        let records = MemberStore::of(store).all(&store.snapshot());
        let mut recorded: BTreeMap<MemberId, String> = directory.introduced.clone();
        recorded.extend(records.iter().map(|(id, record)| (*id, record.peer_address.clone())));
        peers.set_addresses(&recorded);
        let mut matched = false;
        for (name, address) in &self.settings.peer_addresses {
            let is_named = |id: &&MemberId| {
                id.to_string() == *name || records.get(*id).is_some_and(|own| own.name == *name)
            };
            let Some(id) = recorded.keys().find(is_named) else {
                tracing::warn!(name, "ignoring a --peer that is not a member");
                continue;
            };
            matched = true;
            if *id != directory.member {
                peers.heard_from(*id, address);
            }
        }
        let name = |id: &MemberId| records.get(id).map_or_else(|| id.to_string(), |own| own.name.clone());
        let names: Vec<_> = recorded.keys().map(name).collect();
        if matched { Ok(()) } else { Err(SecurityError::UnknownPeers(names.join(", ")).into()) }
    }
}

/// Keeps the store's files encrypted with the first key of the key file.
pub(super) struct Encryption {
    pub(super) disk: Arc<EncryptedDisk>,
    pending: Gauge,
}

impl Encryption {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Files of the store that are plaintext or have an older key";
        registry.register("isopod_store_encryption_pending_files", help, self.pending.clone());
    }

    /// Runs until `shutdown`.
    pub(super) async fn run(self, store: Store, shutdown: CancellationToken) {
        let mut is_done = false;
        loop {
            let (disk, pending, stop) = (Arc::clone(&self.disk), self.pending.clone(), shutdown.clone());
            if !disk.is_enabled() && version::current(&store.snapshot()) >= ClusterVersion::ENCRYPTION {
                disk.enable();
                is_done = false;
            }
            // Awaited even at shutdown, since it holds the directory's lock.
            let step = tokio::task::spawn_blocking(move || step(&disk, is_done, &pending, &stop)).await;
            let Ok(outcome) = step else { return };
            is_done = outcome.is_ok();
            if let Err(error) = outcome {
                tracing::error!(
                    error = &error as &dyn std::error::Error,
                    "failed to update the store's encryption"
                );
            }
            let pause = tokio::time::sleep(if is_done { KEY_INTERVAL } else { RETRY_INTERVAL });
            if shutdown.run_until_cancelled(pause).await.is_none() {
                return;
            }
        }
    }
}

fn step(
    disk: &EncryptedDisk,
    is_done: bool,
    pending: &Gauge,
    stop: &CancellationToken,
) -> Result<(), isopod_encryption::Error> {
    if !disk.reload_keys()? && is_done {
        return Ok(());
    }
    let files = disk.pending()?.len();
    pending.set(files as i64);
    disk.reencrypt(&|| stop.is_cancelled())?;
    pending.set(disk.pending()?.len() as i64);
    if files > 0 && pending.get() == 0 {
        tracing::info!(files, "encrypted the store's files with the current key");
    }
    Ok(())
}
