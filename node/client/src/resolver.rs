//! A TLS certificate resolver whose certificate and trusted CAs can be replaced at run time, for new connections.

use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use isopod_tls::provider;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::trust::{Trust, Verifiers};
use crate::{Identity, TlsError, roots};

/// The certificate that one side of a connection presents.
#[derive(Debug)]
pub struct CertResolver {
    key: ArcSwap<CertifiedKey>,
    /// Replaces the CAs that its connections were configured with.
    rotated: Arc<ArcSwapOption<Verifiers>>,
    /// Names the certificate in error messages.
    what: &'static str,
}

impl CertResolver {
    /// Presents `identity`. `what` names it in errors.
    pub fn new(identity: &Identity, what: &'static str) -> Result<CertResolver, TlsError> {
        Ok(CertResolver {
            key: ArcSwap::from_pointee(certified(identity, what)?),
            rotated: Arc::default(),
            what,
        })
    }

    /// Presents `identity` on new connections.
    pub fn set(&self, identity: &Identity) -> Result<(), TlsError> {
        self.key.store(Arc::new(certified(identity, self.what)?));
        Ok(())
    }

    /// A verifier of peers that trusts `authority_pem`, or the CAs of a later rotation.
    pub fn trust(&self, authority_pem: &str) -> Result<Arc<Trust>, TlsError> {
        let configured =
            (!roots(authority_pem)?.is_empty()).then(|| Verifiers::new(authority_pem)).transpose()?;
        Ok(Arc::new(Trust { configured, rotated: Arc::clone(&self.rotated) }))
    }

    pub(crate) fn set_authority(&self, authority_pem: &str) -> Result<(), TlsError> {
        self.rotated.store(Some(Verifiers::new(authority_pem)?));
        Ok(())
    }
}

fn certified(identity: &Identity, what: &'static str) -> Result<CertifiedKey, TlsError> {
    let key = CertifiedKey::from_der(identity.certificates(what)?, identity.key(what)?, &provider());
    key.map_err(|source| TlsError::Unusable { what, source })
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.key.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.key.load_full())
    }
}
