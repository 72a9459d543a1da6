//! One state of the CA, parsed for signing and verifying.
//!
//! Versions form a list that only grows, by two per rotation, so references to one stay valid while the CA is replaced.

use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use rcgen::Error::CouldNotParseCertificate as Invalid;
use rcgen::{Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::Material;

pub(crate) struct Version {
    pub(super) material: Material,
    pub(super) issuer: Issuer<'static, KeyPair>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) expires_at: Timestamp,
    pub(crate) servers: Arc<WebPkiServerVerifier>,
    pub(crate) clients: Arc<dyn ClientCertVerifier>,
    next: OnceLock<Box<Version>>,
}

impl Version {
    pub(super) fn new(material: Material) -> Result<Version, rcgen::Error> {
        let trusted = isopod_tls::pem::certificates(&material.certificate_pem).map_err(|_| Invalid)?;
        let signer = trusted.first().ok_or(Invalid)?;
        let issuer = Issuer::from_ca_cert_der(signer, KeyPair::from_pem(&material.key_pem)?)?;
        let not_after = X509Certificate::from_der(signer).map_err(|_| Invalid)?.1.validity().not_after;
        let mut roots = RootCertStore::empty();
        trusted.iter().try_for_each(|certificate| roots.add(certificate.clone())).map_err(|_| Invalid)?;
        let (roots, provider) = (Arc::new(roots), isopod_tls::provider());
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        Ok(Version {
            material,
            issuer,
            trusted,
            expires_at: Timestamp::from_second(not_after.timestamp()).unwrap_or(Timestamp::MAX),
            servers: servers.map_err(|_| Invalid)?,
            clients: clients.map_err(|_| Invalid)?,
            next: OnceLock::new(),
        })
    }

    pub(super) fn last(&self) -> &Version {
        self.next.get().map_or(self, |next| next.last())
    }

    /// The caller serializes appends, and calls this on the last version.
    pub(super) fn append(&self, version: Version) {
        self.next.get_or_init(|| Box::new(version));
    }
}
