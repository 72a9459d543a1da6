//! Mutual TLS between nodes. Both ends are identified by node name, never by address.

use std::sync::Arc;

use isopod_node_client::TlsError;
use rustls::client::Resumption;
use rustls::{ClientConfig, ServerConfig, ServerConnection};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::protocol::{ALPN, SEND_BUFFER};
use crate::Network;

/// How much rustls encrypts for one write to the socket.
pub(super) const BUFFER_LIMIT: Option<usize> = Some(SEND_BUFFER);

/// Both ends' settings. They follow renewals of the certificates and rotations of the CA.
#[expect(clippy::disallowed_methods, reason = "the link allows only TLS 1.3")]
pub(crate) fn configure(network: &Network) -> Result<(TlsConnector, TlsAcceptor), TlsError> {
    let provider = isopod_tls::provider();
    let trust = network.client.trust(&network.authority_pem)?;
    let unusable = |source| TlsError::Unusable { what: "the certificates of the link", source };
    let mut client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(trust.clone())
        .with_client_cert_resolver(network.client.clone());
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(trust)
        .with_cert_resolver(network.server.clone());
    client.alpn_protocols = vec![ALPN.to_vec()];
    server.alpn_protocols = vec![ALPN.to_vec()];
    // A resumed session would outlive the certificate that it began with.
    client.resumption = Resumption::disabled();
    server.send_tls13_tickets = 0;
    Ok((Arc::new(client).into(), Arc::new(server).into()))
}

/// The node that a verified client certificate names; None for a user or a member.
pub(super) fn client_node(connection: &ServerConnection) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(connection.peer_certificates()?.first()?).ok()?;
    let subject = certificate.subject();
    subject.iter_organization().find(|group| group.as_str().is_ok_and(|name| name == "system:nodes"))?;
    let user = subject.iter_common_name().next()?.as_str().ok()?;
    user.strip_prefix("system:node:").map(str::to_owned)
}
