//! Runs on every member: follows CA rotations, renews the administrator's kubeconfig and reports expiry.

use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use isopod_auth::ca::{self, CertificateAuthority, Subject};
use isopod_auth::kubeconfig::CONTEXT;
use isopod_raft_store::{Snapshot, Store};
use jiff::Timestamp;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use crate::expiry::ca_warning;
use crate::kubeconfig::Entry;
use crate::rotation::Rotation;

/// How often the clock is read, since it may be set, and a failed step is repeated.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The log warns daily once the CA expires sooner than the certificates that it issues.
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const WARNING_DAYS: i32 = 365;
/// The certificate is renewed after a third of its life, so that a copy of the file lasts at least eight months.
const RENEW_AFTER_SECONDS: i64 = ca::LIFE.as_secs() as i64 / 3;
/// It is also renewed if the clock was set back by more than this.
const SET_BACK_SECONDS: i64 = 300;

/// Keeps a member's CA and kubeconfig current.
#[derive(Clone)]
pub struct Keeper {
    store: Store,
    authority: CertificateAuthority,
    data_dir: PathBuf,
    kubeconfig: PathBuf,
    server: String,
    /// When the kubeconfig was written, and for which version of the CA.
    written: Option<(Timestamp, usize)>,
    expiry: Family<[(&'static str, &'static str); 1], Gauge>,
}

impl Keeper {
    /// Writes the kubeconfig, named `file_name` in `data_dir`, for the API at `address` (`host:port`). Blocks.
    pub fn new(
        store: Store,
        authority: &CertificateAuthority,
        data_dir: &Path,
        file_name: &str,
        address: &str,
    ) -> Result<Keeper, ca::Error> {
        let mut keeper = Keeper {
            store,
            authority: authority.clone(),
            data_dir: data_dir.to_owned(),
            kubeconfig: data_dir.join(file_name),
            server: format!("https://{address}"),
            written: None,
            expiry: Family::default(),
        };
        match keeper.write_kubeconfig() {
            // A member on a full disk serves reads, and continues when there is space.
            Err(ca::Error::Io { source, .. })
                if matches!(source.kind(), StorageFull | QuotaExceeded) && keeper.kubeconfig.exists() =>
            {
                tracing::warn!(path = %keeper.kubeconfig.display(), "the disk is full; keeping the previous kubeconfig");
            }
            written => written?,
        }
        keeper.set_expiry("ca", keeper.authority.expires_at());
        Ok(keeper)
    }

    /// Adds the expiry metric.
    pub fn register(&self, registry: &mut Registry) {
        let help = "When a certificate expires, in seconds since 1970";
        registry.register("isopod_certificate_expiration_timestamp_seconds", help, self.expiry.clone());
    }

    /// Runs until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut warned_at: Option<Instant> = None;
        while !shutdown.is_cancelled() {
            let state = self.store.snapshot();
            if self.has_work(&state) {
                let (mut keeper, state) = (self.clone(), state.clone());
                let updating = tokio::task::spawn_blocking(move || (keeper.update(&state), keeper.written));
                let Ok((updated, written)) = updating.await else { return };
                self.written = written;
                if let Err(error) = updated {
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "failed to update the certificates"
                    );
                }
            }
            if let Some(warning) = ca_warning(self.authority.expires_at(), Timestamp::now(), WARNING_DAYS)
                && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
            {
                tracing::warn!("{warning}");
                warned_at = Some(Instant::now());
            }
            shutdown
                .run_until_cancelled(tokio::time::timeout(CHECK_INTERVAL, self.await_change(&state)))
                .await;
        }
    }

    /// Acknowledges a rotation that this member has followed, and waits for the record to change.
    async fn await_change(&self, state: &Snapshot) {
        let rotation = Rotation::read(state, &self.authority).filter(|_| !self.has_work(state));
        let who = format!("member/{}", self.store.id());
        if let Some(txn) = rotation.and_then(|(rotation, at)| rotation.acknowledge(state, at, &who))
            && let Err(error) = self.store.propose(txn).await
        {
            tracing::debug!(%error, "failed to acknowledge the new CA; retrying");
        }
        if let Ok(mut changes) = self.store.watch(Rotation::range(), state.revision())
            && changes.next().await.is_ok()
        {
            return;
        }
        // The state was replaced, or the store is closed.
        tokio::time::sleep(CHECK_INTERVAL / 10).await;
    }

    /// The CA's new material, if it must change.
    fn next_material(&self, state: &Snapshot) -> Option<ca::Material> {
        let (rotation, _) = Rotation::read(state, &self.authority)?;
        Some(rotation.material(&self.authority)).filter(|wanted| wanted != self.authority.material())
    }

    fn has_work(&self, state: &Snapshot) -> bool {
        let is_current = self.written.is_some_and(|(at, version)| {
            let age = Timestamp::now().as_second() - at.as_second();
            version == self.authority.version() && (-SET_BACK_SECONDS..RENEW_AFTER_SECONDS).contains(&age)
        });
        !is_current || self.next_material(state).is_some()
    }

    fn update(&mut self, state: &Snapshot) -> Result<(), ca::Error> {
        if let Some(material) = self.next_material(state) {
            self.authority.replace(material, &self.data_dir)?;
            self.set_expiry("ca", self.authority.expires_at());
            tracing::info!(trusted = self.authority.trusted().len(), "updated the cluster's CA");
        }
        self.write_kubeconfig()
    }

    fn write_kubeconfig(&mut self) -> Result<(), ca::Error> {
        let (now, version) = (Timestamp::now(), self.authority.version());
        let client = self.authority.issue_client(&Subject::admin())?;
        let ca_pem = self.authority.certificate_pem();
        let entry = Entry { name: CONTEXT, server: &self.server, ca_pem, client: &client };
        let existing = std::fs::read(&self.kubeconfig).unwrap_or_default();
        let content = match entry.merge_into(&String::from_utf8_lossy(&existing)) {
            Ok(content) => content,
            Err(error) => {
                let copy = self.kubeconfig.with_added_extension("invalid");
                tracing::warn!(%error, copy = %copy.display(), "replacing the administrator's kubeconfig");
                ca::write_private(&copy, &existing)?;
                isopod_auth::kubeconfig::render(&self.server, ca_pem, &client)
            }
        };
        ca::write_private(&self.kubeconfig, content.as_bytes())?;
        self.written = Some((now, version));
        self.set_expiry("admin", now + ca::LIFE);
        Ok(())
    }

    fn set_expiry(&self, certificate: &'static str, at: Timestamp) {
        self.expiry.get_or_create(&[("certificate", certificate)]).set(at.as_second());
    }
}
