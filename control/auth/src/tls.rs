//! TLS configurations for the cluster's listeners and clients.

mod current;
mod pinned;
mod renewing;

use std::sync::Arc;

use isopod_tls::Trust;
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};

pub use self::pinned::blames_clock;
pub use self::renewing::RenewingCertificate;
use crate::ca::{self, AuthorityHash, CertificateAuthority};

/// Why TLS could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The authority's certificate is invalid.
    #[error("the certificate authority cannot be used as a trust root")]
    Root(#[source] rustls::Error),
    /// The authority cannot sign.
    #[error("failed to create a certificate")]
    Issue(#[from] ca::Error),
    /// The client verifier could not be built.
    #[error("client certificates cannot be verified with this authority")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    /// The certificate and key do not match, or are of an unsupported type.
    #[error("invalid certificate or key")]
    Certificate(#[source] rustls::Error),
}

/// Application protocols of the API, preferred first.
const ALPN: &[&[u8]] = &[b"h2", b"http/1.1"];

/// TLS for the API's listener. A client certificate is verified against the authority if presented; without one the
/// caller is anonymous.
pub fn server(
    authority: &CertificateAuthority,
    own: RenewingCertificate,
) -> Result<Arc<ServerConfig>, Error> {
    let mut config = isopod_tls::server()
        .with_client_cert_verifier(verifier(authority, true))
        // The chain includes the CA certificate for joining machines, which know only its hash.
        .with_cert_resolver(Arc::new(own.followed_by(authority)?));
    config.alpn_protocols = ALPN.iter().map(|protocol| protocol.to_vec()).collect();
    never_resume(&mut config);
    Ok(Arc::new(config))
}

/// A resumed session would keep its original client certificate, even after that expires.
fn never_resume(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

/// A client that trusts only the certificates in `authority_pem`, and presents `own`.
pub fn client(authority_pem: &str, own: RenewingCertificate) -> Result<ClientConfig, Error> {
    let trust = Trust::bundle(authority_pem.as_bytes());
    let trust = trust.map_err(|_| Error::Root(rustls::Error::General("not a PEM certificate".into())))?;
    Ok(isopod_tls::client(trust.verifier()).with_client_cert_resolver(Arc::new(own)))
}

/// As [`client`], for a member: its trust and its certificate follow rotations of `authority`.
pub fn member_client(
    authority: &CertificateAuthority,
    own: RenewingCertificate,
) -> Result<ClientConfig, Error> {
    Ok(client_of(authority, Arc::new(own.following(authority))))
}

fn client_of(authority: &CertificateAuthority, own: Arc<RenewingCertificate>) -> ClientConfig {
    let mut config = isopod_tls::client(verifier(authority, false)).with_client_cert_resolver(own);
    // A resumed session would skip verification after a rotation.
    config.resumption = Resumption::disabled();
    config
}

fn verifier(authority: &CertificateAuthority, allows_anonymous: bool) -> Arc<current::Verifier> {
    Arc::new(current::Verifier { authority: authority.clone(), allows_anonymous })
}

/// Both ends of the connections between members.
#[derive(Clone)]
pub struct PeerTls {
    /// Accepts connections only from members of this cluster.
    pub server: Arc<ServerConfig>,
    /// Connects to members of this cluster only.
    pub client: Arc<ClientConfig>,
}

/// TLS between members: both sides must present a certificate from the authority; `own` is this member's.
pub fn peers(authority: &CertificateAuthority, own: RenewingCertificate) -> Result<PeerTls, Error> {
    let own = Arc::new(own.following(authority));
    let mut server = isopod_tls::server()
        .with_client_cert_verifier(verifier(authority, false))
        .with_cert_resolver(own.clone());
    let mut client = client_of(authority, own);
    never_resume(&mut server);
    server.alpn_protocols = vec![b"h2".to_vec()];
    client.alpn_protocols = vec![b"h2".to_vec()];
    Ok(PeerTls { server: Arc::new(server), client: Arc::new(client) })
}

/// Names by which clients reach the API inside the cluster and on a member's machine.
pub const API_NAMES: &[&str] = &[
    "localhost",
    "kubernetes",
    "kubernetes.default",
    API_NAME,
    "kubernetes.default.svc.cluster.local",
    "registry.local",
];

/// The name under which a joining machine verifies the API, whatever the address. Every member's certificate has it,
/// and no node's.
pub const API_NAME: &str = "kubernetes.default.svc";

/// A client that presents no certificate and trusts the authority whose certificate has this hash.
pub fn pinned_client(authority: AuthorityHash) -> Result<ClientConfig, Error> {
    Ok(isopod_tls::client(Arc::new(pinned::Verifier { authority })).with_no_client_auth())
}

// Alias for API compatibility.
#[doc(hidden)]
pub use self::RenewingCertificate as Own;
