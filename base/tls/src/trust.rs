//! Verifies servers by a CA bundle, by the system's CAs, or not at all.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::pem;

/// The system's CAs are read again after this time, so that a new one needs no restart.
const SYSTEM_CACHE_TIME: Duration = Duration::from_secs(60);

/// A CA bundle without a usable certificate.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct NoCertificate;

impl fmt::Display for NoCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it has no PEM certificate")
    }
}

impl std::error::Error for NoCertificate {}

/// The servers that a client accepts.
#[derive(Clone, Debug)]
pub struct Trust(Arc<dyn ServerCertVerifier>);

impl Trust {
    /// Those that a CA of the operating system has signed. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace the system's CAs.
    pub fn system() -> Trust {
        Trust(Arc::new(Roots { store: RootCertStore::empty(), bundle: Vec::new(), has_system: true }))
    }

    /// Those whose certificate is in this PEM bundle, or is signed by one that is.
    pub fn bundle(pem: &[u8]) -> Result<Trust, NoCertificate> {
        Roots::parse(pem, false)
    }

    /// Both [`Trust::bundle`] and [`Trust::system`], for registries. A certificate that is itself in the
    /// bundle is accepted even after it expires.
    pub fn bundle_and_system(pem: &[u8]) -> Result<Trust, NoCertificate> {
        Roots::parse(pem, true)
    }

    /// Any server, without verification.
    pub fn insecure() -> Trust {
        Trust(Arc::new(Insecure))
    }

    /// For [`crate::client`].
    pub fn verifier(&self) -> Arc<dyn ServerCertVerifier> {
        self.0.clone()
    }

    /// A client without a certificate of its own.
    pub fn config(&self) -> ClientConfig {
        crate::client(self.verifier()).with_no_client_auth()
    }
}

#[derive(Debug)]
struct Roots {
    store: RootCertStore,
    bundle: Vec<CertificateDer<'static>>,
    has_system: bool,
}

impl Roots {
    fn parse(pem: &[u8], has_system: bool) -> Result<Trust, NoCertificate> {
        let (bundle, mut store) = (pem::readable_certificates(pem), RootCertStore::empty());
        store.add_parsable_certificates(bundle.iter().cloned());
        if store.is_empty() {
            Err(NoCertificate)
        } else {
            Ok(Trust(Arc::new(Roots { store, bundle, has_system })))
        }
    }
}

impl ServerCertVerifier for Roots {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity).map_err(|error| {
            let remedy = || Error::General(format!("the server's certificate {}", pem::NEEDS_VERSION_3));
            if pem::is_before_version_3(end_entity) { remedy() } else { error }
        })?;
        let algorithms = crate::provider().signature_verification_algorithms.all;
        let verify = |roots: &RootCertStore| {
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
        };
        // `openssl req -x509` marks a certificate as a CA. webpki refuses that for a server; Go and OpenSSL accept it.
        if self.bundle.iter().any(|trusted| trusted[..] == end_entity[..]) {
            if !self.has_system {
                check_validity(end_entity, now)?;
            }
        } else {
            match verify(&self.store) {
                // Any error may be that of a path which the system's CAs do not need, such as an expired cross-signature.
                Err(own) if self.has_system => {
                    let system = system_roots();
                    if system.is_empty() && self.bundle.is_empty() {
                        let remedy =
                            "this machine has no CA certificates: install the package ca-certificates";
                        return Err(Error::General(remedy.to_owned()));
                    }
                    let is_unknown = self.bundle.is_empty() || own == CertificateError::UnknownIssuer.into();
                    verify(&system).map_err(|of_system| if is_unknown { of_system } else { own })?;
                }
                verified => verified?,
            }
        }
        verify_server_name(&parsed, server).map(|()| ServerCertVerified::assertion())
    }

    crate::verify_signatures!();
}

fn system_roots() -> Arc<RootCertStore> {
    static CACHE: Mutex<Option<(Instant, Arc<RootCertStore>)>> = Mutex::new(None);
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, roots)) = cache.as_ref().filter(|(read, _)| read.elapsed() < SYSTEM_CACHE_TIME) {
        return roots.clone();
    }
    let (loaded, mut roots) = (rustls_native_certs::load_native_certs(), RootCertStore::empty());
    roots.add_parsable_certificates(loaded.certs);
    // A read that fails, for example for lack of file descriptors, does not replace one that succeeded.
    let previous = cache.take().filter(|_| roots.is_empty() && !loaded.errors.is_empty());
    let roots = previous.map_or_else(|| Arc::new(roots), |(_, roots)| roots);
    cache.insert((Instant::now(), roots)).1.clone()
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let (validity, now) = (parsed.validity(), now.as_secs().cast_signed());
    if now < validity.not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now > validity.not_after.timestamp() {
        Err(CertificateError::Expired)
    } else {
        Ok(())
    }
}

/// Does not even parse the certificate, so it also accepts the versions and keys that webpki does not.
#[derive(Debug)]
struct Insecure;

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for Insecure {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    fn params(is_ca: IsCa, last_year: i32) -> CertificateParams {
        let mut params = CertificateParams::new(["db.test".to_owned()]).unwrap();
        (params.is_ca, params.not_after) = (is_ca, rcgen::date_time_ymd(last_year, 1, 1));
        params
    }

    fn authority(last_year: i32) -> CertifiedIssuer<'static, KeyPair> {
        let params = params(IsCa::Ca(BasicConstraints::Unconstrained), last_year);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    #[test]
    fn a_server_is_in_the_bundle_or_signed_by_it_and_has_a_valid_name_and_date() {
        let (own, expired, other) = (authority(4000), authority(2000), authority(4000));
        let signed = params(IsCa::NoCa, 4000).signed_by(&KeyPair::generate().unwrap(), &own).unwrap();
        let pem = format!("\u{feff}{}{}", own.pem(), expired.pem());
        for (trust, takes_expired) in
            [(Trust::bundle(pem.as_bytes()), false), (Trust::bundle_and_system(pem.as_bytes()), true)]
        {
            let verifier = trust.unwrap().verifier();
            for (certificate, name, is_accepted) in [
                (own.der(), "db.test", true),
                (signed.der(), "db.test", true),
                (own.der(), "other.test", false),
                (signed.der(), "other.test", false),
                (expired.der(), "db.test", takes_expired),
                (other.der(), "db.test", false),
            ] {
                let name = name.try_into().unwrap();
                let verified = verifier.verify_server_cert(certificate, &[], &name, &[], UnixTime::now());
                assert_eq!(verified.is_ok(), is_accepted, "{name:?} {verified:?}");
            }
        }
        assert!(Trust::bundle(b"no certificate").is_err());
    }
}
