//! Reads certificates and keys from PEM, with any line endings and with byte order marks.

use rustls::pki_types::pem::{Error, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The keys that TLS can sign with, for error messages.
pub const SUPPORTED_KEYS: &str =
    "RSA with 2048 to 4096 bits, ECDSA on P-256 or P-384 that includes its public key, or Ed25519";

/// The remedy for a certificate for which [`is_before_version_3`] holds.
pub const NEEDS_VERSION_3: &str =
    "is not X.509 version 3, which is required: issue it with a subjectAltName extension";

/// The text without byte order marks, of which concatenated files have several, and with line feeds as line endings.
pub fn normalize(pem: &[u8]) -> String {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").replace("\r\n", "\n")
}

/// All certificates, in order. Text without any gives an empty list.
pub fn certificates(pem: impl AsRef<[u8]>) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(normalize(pem.as_ref()).as_bytes()).collect()
}

/// The certificates of a bundle, without its malformed blocks, which Go and OpenSSL also skip.
pub fn readable_certificates(pem: impl AsRef<[u8]>) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(normalize(pem.as_ref()).as_bytes()).flatten().collect()
}

/// The first certificate.
pub fn certificate(pem: impl AsRef<[u8]>) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(normalize(pem.as_ref()).as_bytes())
}

/// The first unencrypted private key.
pub fn private_key(pem: impl AsRef<[u8]>) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(normalize(pem.as_ref()).as_bytes())
}

/// Whether this is a certificate without extensions, as `openssl x509 -req` makes before OpenSSL 3.2.
pub fn is_before_version_3(certificate: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.version().0 < 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenated_windows_files_are_read_whole() {
        let issued = rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap();
        let windows = |pem: String| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
        let file =
            [issued.cert.pem(), issued.cert.pem(), issued.signing_key.serialize_pem()].map(windows).concat();
        assert_eq!(certificates(&file).unwrap(), [issued.cert.der().clone(), issued.cert.der().clone()]);
        assert_eq!(private_key(&file).unwrap().secret_der(), issued.signing_key.serialize_der());
    }
}
