//! Verifies a server by the CA hash in a join token.
//!
//! The server sends the CA certificate in its chain. If the hash matches, the server's certificate is verified against
//! that CA, under a name that only members have.

use std::io;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, OtherError, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::ca::AuthorityHash;

/// Why a server failed verification, worded for the user who is joining.
#[derive(Debug, thiserror::Error)]
enum VerifyError {
    #[error("its CA does not match the hash in the token")]
    OtherCluster,
    #[error(
        "its certificate is expired or not yet valid by this machine's clock: synchronize the clocks (for example with NTP) and try again"
    )]
    Clock,
}

impl From<VerifyError> for rustls::Error {
    fn from(distrust: VerifyError) -> rustls::Error {
        rustls::Error::Other(OtherError(Arc::new(distrust)))
    }
}

/// Whether a handshake failed because of a certificate's validity period. Certificates are renewed long before they
/// expire, so this indicates a wrong clock.
pub fn blames_clock(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause.is_some_and(is_outside_validity)
}

fn is_outside_validity(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
                | CertificateError::Expired
                | CertificateError::ExpiredContext { .. },
        )
    )
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) authority: AuthorityHash,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let authority = intermediates.iter().find(|sent| AuthorityHash::of(sent) == self.authority);
        let authority = authority.ok_or(VerifyError::OtherCluster)?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), isopod_tls::provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        usual.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now).map_err(
            |error| match error {
                error if is_outside_validity(&error) => VerifyError::Clock.into(),
                rustls::Error::InvalidCertificate(
                    CertificateError::UnknownIssuer
                    | CertificateError::BadSignature
                    | CertificateError::NotValidForName
                    | CertificateError::NotValidForNameContext { .. },
                ) => VerifyError::OtherCluster.into(),
                other => other,
            },
        )
    }

    isopod_tls::verify_signatures!();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::CertificateAuthority;
    use crate::tls::API_NAME;

    fn verify(
        pinned: &CertificateAuthority,
        server: &CertificateAuthority,
        names: &[&str],
        now: UnixTime,
    ) -> Result<ServerCertVerified, String> {
        let hash = AuthorityHash::of(&pinned.certificate_der());
        let verifier = Verifier { authority: hash };
        let own = server.issue_server("api", &[], names).expect("issued");
        let name = ServerName::try_from(API_NAME).expect("a name");
        let sent = [server.certificate_der(), pinned.certificate_der()];
        verifier
            .verify_server_cert(&own.certificate_der(), &sent, &name, &[], now)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_member_of_the_tokens_cluster_is_trusted_and_nobody_else() {
        let [ours, theirs] = [(); 2].map(|()| CertificateAuthority::generate().expect("a fresh key"));
        verify(&ours, &ours, &[API_NAME], UnixTime::now()).expect("it is one of the cluster");
        // The server sends our CA certificate, but its own certificate is from another CA.
        let error = verify(&ours, &theirs, &[API_NAME], UnixTime::now()).expect_err("another cluster");
        assert!(error.contains("does not match the hash"), "{error}");
        // A node's certificate does not pass as a member's.
        let error = verify(&ours, &ours, &["n1"], UnixTime::now()).expect_err("a node");
        assert!(error.contains("does not match the hash"), "{error}");
    }

    #[test]
    fn a_clock_an_hour_behind_is_what_the_error_is_about() {
        let ours = CertificateAuthority::generate().expect("a fresh key");
        let hour_ago = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() - 3600));
        let error = verify(&ours, &ours, &[API_NAME], hour_ago).expect_err("not valid yet");
        assert!(error.contains("clock"), "{error}");
    }
}
