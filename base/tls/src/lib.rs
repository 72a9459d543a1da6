//! The start of every TLS configuration, the verification of servers, and PEM reading.
#![doc(hidden)]
#![expect(clippy::disallowed_methods, reason = "the one implementation")]

pub mod pem;
mod trust;

use std::sync::{Arc, LazyLock};

use rustls::client::WantsClientCert;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, ServerConfig, WantsVerifier};

pub use self::trust::{NoCertificate, Trust};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| rustls::crypto::ring::default_provider().into());

/// The cryptography of all connections.
pub fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// A client for TLS 1.2 and 1.3.
pub fn client(verifier: Arc<dyn ServerCertVerifier>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.expect("ring has the default versions").dangerous().with_custom_certificate_verifier(verifier)
}

/// A server for TLS 1.2 and 1.3.
pub fn server() -> ConfigBuilder<ServerConfig, WantsVerifier> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    builder.expect("ring has the default versions")
}

/// Implements the methods of rustls' two verifier traits that check the handshake's signature.
#[macro_export]
macro_rules! verify_signatures {
    () => {
        $crate::verify_signatures!(verify_tls12_signature);
        $crate::verify_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::provider().signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = $crate::provider().signature_verification_algorithms;
            rustls::crypto::$method(message, certificate, signature, &algorithms)
        }
    };
}
