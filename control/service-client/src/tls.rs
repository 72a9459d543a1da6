//! Verifies servers by a CA bundle, by the system's roots, or not at all.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::ResolvesClientCert;

/// How a server is authenticated.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// By these PEM certificates.
    Bundle(&'a [u8]),
    /// By the roots of the member's operating system.
    System,
    /// A pod gets plain HTTP from its own node, which the cluster's CA authenticates. Anything else as [`Trust::System`].
    Cluster,
    /// Not at all.
    Insecure,
}

pub(crate) fn config(
    trust: Trust<'_>,
    certificate: Option<Arc<dyn ResolvesClientCert>>,
) -> Result<ClientConfig, &'static str> {
    let trust = match trust {
        Trust::Bundle(pem) => isopod_tls::Trust::bundle(pem)
            .map_err(|_| "unable to load root certificates: caBundle holds no PEM certificate")?,
        Trust::System | Trust::Cluster => isopod_tls::Trust::system(),
        Trust::Insecure => isopod_tls::Trust::insecure(),
    };
    Ok(match certificate {
        Some(certificate) => isopod_tls::client(trust.verifier()).with_client_cert_resolver(certificate),
        None => trust.config(),
    })
}
