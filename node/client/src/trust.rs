//! Verifies peers against the cluster's CA certificates, which a rotation replaces at run time.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::{TlsError, roots};

/// The standard verifiers for one set of CA certificates.
#[derive(Debug)]
pub(crate) struct Verifiers {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Verifiers {
    pub(crate) fn new(authority_pem: &str) -> Result<Arc<Verifiers>, TlsError> {
        let (roots, provider) = (Arc::new(roots(authority_pem)?), isopod_tls::provider());
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        Ok(Arc::new(Verifiers {
            servers: servers.map_err(TlsError::Verifier)?,
            clients: clients.map_err(TlsError::Verifier)?,
        }))
    }
}

/// Verifies servers, or clients, which must present a certificate.
#[derive(Debug)]
pub struct Trust {
    /// `None` if there were no certificates; then no peer is trusted.
    pub(crate) configured: Option<Arc<Verifiers>>,
    pub(crate) rotated: Arc<ArcSwapOption<Verifiers>>,
}

impl Trust {
    fn current(&self) -> Result<Arc<Verifiers>, Error> {
        let current = self.rotated.load_full().or_else(|| self.configured.clone());
        current.ok_or(Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer))
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.current()?.servers.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    isopod_tls::verify_signatures!();
}

impl ClientCertVerifier for Trust {
    /// A node's clients have one certificate each, and need no hint.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.current()?.clients.verify_client_cert(end_entity, intermediates, now)
    }

    isopod_tls::verify_signatures!();
}
