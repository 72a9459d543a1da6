//! Reads the certificate chain and the key of a TLS Secret.

use k8s_openapi::api::core::v1::Secret;
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};

/// The Secret's key of the certificate chain.
pub const CHAIN: &str = "tls.crt";
/// The Secret's key of the private key.
pub const KEY: &str = "tls.key";

/// The chain and the key; `Err` says what is wrong with them.
pub fn load(secret: &Secret) -> Result<CertifiedKey, String> {
    let data = |name: &str| {
        let value = secret.data.as_ref().and_then(|data| data.get(name)).filter(|value| !value.0.is_empty());
        value.map(|value| value.0.as_slice()).ok_or_else(|| format!("it has no {name}"))
    };
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(data(CHAIN)?).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| format!("{CHAIN} is not a PEM certificate chain"))?;
    let key = PrivateKeyDer::from_pem_slice(data(KEY)?)
        .map_err(|_| format!("{KEY} is not an unencrypted PEM private key"))?;
    let provider = rustls::crypto::ring::default_provider();
    CertifiedKey::from_der(chain, key, &provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            format!("{KEY} does not match the first certificate in {CHAIN}")
        }
        error => format!("its certificate or key is not supported: {error}"),
    })
}

/// Whether the certificate is valid for this host name.
pub fn covers(certificate: &CertifiedKey, host: &str) -> bool {
    let leaf = certificate.cert.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.zip(ServerName::try_from(host).ok())
        .is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
}
