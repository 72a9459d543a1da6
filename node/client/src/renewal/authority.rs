//! Follows rotations of the cluster's CA: fetches the trusted CAs from a member, and renews certificates of an older
//! CA.
//!
//! The fetched CAs are stored in a separate file, which applies only on top of the CA that the node was started with. A
//! node that joins another cluster with the same directory therefore ignores it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::Request;
use isopod_retry::chain;
use rustls_pki_types::CertificateDer;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::Renewal;
use crate::CertResolver;

const FILE: &str = "rotated-ca.crt";
const POLL_INTERVAL: Duration = Duration::from_secs(15);
const POLL_INTERVAL_ROTATING: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type UpdateError = Box<dyn std::error::Error + Send + Sync>;

/// The CA certificates that the node trusts.
pub struct Authority {
    path: PathBuf,
    /// The file's first line, which names the CA that the node was started with.
    header: String,
    pem: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    authority_pem: String,
}

impl Authority {
    /// Loads the CAs that an earlier run with the same `configured_pem` stored. Blocks briefly.
    pub fn load(data_dir: &Path, configured_pem: &str) -> Authority {
        let (path, header) =
            (data_dir.join(FILE), format!("# replaces {}\n", sha256(configured_pem.as_bytes())));
        let stored = fs::read_to_string(&path).unwrap_or_default();
        let pem = stored.strip_prefix(&header).unwrap_or(configured_pem).to_owned();
        Authority { path, header, pem }
    }

    /// Makes the connections of `resolver` trust these certificates.
    pub fn apply(&self, resolver: &CertResolver) {
        if let Err(error) = resolver.set_authority(&self.pem) {
            tracing::warn!(path = %self.path.display(), %error, "ignoring invalid CA certificates");
        }
    }

    /// Never returns.
    pub(super) async fn follow(mut self, renewal: &Renewal) {
        loop {
            let is_rotating = certificates(&self.pem).count() > 1;
            tokio::time::sleep(if is_rotating { POLL_INTERVAL_ROTATING } else { POLL_INTERVAL }).await;
            // Members of earlier releases refuse the request, and other tasks report an unreachable API.
            let Ok(Some(pem)) = tokio::time::timeout(REQUEST_TIMEOUT, self.fetch(renewal)).await else {
                continue;
            };
            if let Err(error) = self.update(pem, renewal).await {
                tracing::warn!(error = chain(&*error), "failed to follow the rotation of the cluster's CA");
            }
        }
    }

    /// Also reports to the member whether the node's certificates are from the current signing CA.
    async fn fetch(&self, renewal: &Renewal) -> Option<String> {
        let issuer = self.issuer_of(renewal).unwrap_or_default();
        let request = Request::post(format!("/isopod/v1/nodes/{}/authority?issuer={issuer}", renewal.name));
        let response: Response = renewal.client.request(request.body(Vec::new()).ok()?).await.ok()?;
        Some(response.authority_pem)
    }

    async fn update(&mut self, pem: String, renewal: &Renewal) -> Result<(), UpdateError> {
        if pem != self.pem {
            renewal.to_api.set_authority(&pem)?;
            renewal.to_members.set_authority(&pem)?;
            let (path, text) = (self.path.clone(), format!("{}{pem}", self.header));
            tokio::task::spawn_blocking(move || isopod_fs::replace(&path, text.as_bytes(), 0o666)).await??;
            tracing::info!(trusted = certificates(&pem).count(), "updated the cluster's CA");
            self.pem = pem;
        }
        if certificates(&self.pem).count() > 1 && self.issuer_of(renewal).is_none() {
            renewal.renew(None).await?;
        }
        Ok(())
    }

    /// The fingerprint of the first trusted CA, if that has issued the node's certificates.
    fn issuer_of(&self, renewal: &Renewal) -> Option<String> {
        let own = certificates(&renewal.known.borrow().client.certificate_pem).next()?;
        let signer = certificates(&self.pem).next()?;
        let (_, parsed_own) = X509Certificate::from_der(&own).ok()?;
        let (_, parsed_signer) = X509Certificate::from_der(&signer).ok()?;
        (parsed_own.issuer().as_raw() == parsed_signer.subject().as_raw()).then(|| sha256(&signer))
    }
}

fn certificates(pem: &str) -> impl Iterator<Item = CertificateDer<'static>> {
    isopod_tls::pem::readable_certificates(pem).into_iter()
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
