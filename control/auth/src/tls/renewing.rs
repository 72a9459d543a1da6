//! A certificate that renews itself well before it expires.
//!
//! A member may outlive its certificate, or start before its clock is set. A handshake that finds the certificate old
//! or not yet valid, or the CA rotated, reissues it from the local CA, so no timer or restart is needed.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use isopod_tls::provider;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use super::Error;
use crate::ca::{self, CertificateAuthority, IssuedCertificate};

/// Issues a new certificate for the same names.
type Issue = dyn Fn() -> Result<IssuedCertificate, ca::Error> + Send + Sync;

/// How far the clock may go back before the certificate is reissued. It is backdated further, so it stays valid
/// meanwhile.
const SET_BACK: Duration = Duration::from_secs(300);

/// A certificate that is reissued before it expires.
pub struct RenewingCertificate {
    held: ArcSwap<Held>,
    issue: Box<Issue>,
    /// The CA whose rotations replace it.
    authority: Option<CertificateAuthority>,
    /// Whether that CA's own certificates end the chain.
    sends_roots: bool,
    renew_after: Duration,
}

struct Held {
    key: Arc<CertifiedKey>,
    made_at: SystemTime,
    /// The version of the CA when it was issued.
    version: usize,
}

impl RenewingCertificate {
    /// Issues a certificate with `issue`. It is valid for `life`, and reissued after two thirds of that.
    ///
    /// # Errors
    /// The first certificate cannot be issued or used.
    pub fn new(
        life: Duration,
        issue: impl Fn() -> Result<IssuedCertificate, ca::Error> + Send + Sync + 'static,
    ) -> Result<RenewingCertificate, Error> {
        let renew_after = life / 3 * 2;
        let held = ArcSwap::from_pointee(Held::new(&issue()?, &[], 0)?);
        Ok(RenewingCertificate {
            held,
            issue: Box::new(issue),
            authority: None,
            sends_roots: false,
            renew_after,
        })
    }

    /// Also reissues the certificate after each rotation of `authority`.
    #[must_use]
    pub fn following(mut self, authority: &CertificateAuthority) -> RenewingCertificate {
        self.authority = Some(authority.clone());
        self
    }

    /// As [`Self::following`], and the authority's own certificates end the chain.
    pub(super) fn followed_by(
        mut self,
        authority: &CertificateAuthority,
    ) -> Result<RenewingCertificate, Error> {
        (self.authority, self.sends_roots) = (Some(authority.clone()), true);
        self.renew()?;
        Ok(self)
    }

    fn version(&self) -> usize {
        self.authority.as_ref().map_or(0, CertificateAuthority::version)
    }

    fn renew(&self) -> Result<(), Error> {
        let version = self.version();
        let roots = self.authority.as_ref().filter(|_| self.sends_roots).map(CertificateAuthority::trusted);
        let held = Held::new(&(self.issue)()?, roots.unwrap_or_default(), version)?;
        self.held.store(Arc::new(held));
        Ok(())
    }

    fn current(&self) -> Arc<CertifiedKey> {
        // Concurrent handshakes may each issue a certificate; both are valid.
        let (now, made_at) = (SystemTime::now(), self.held.load().made_at);
        if now >= made_at + self.renew_after
            || now + SET_BACK < made_at
            || self.held.load().version != self.version()
        {
            match self.renew() {
                Ok(()) => tracing::info!("renewed this process's certificate"),
                Err(error) => tracing::error!(%error, "failed to renew this process's certificate"),
            }
        }
        self.held.load().key.clone()
    }
}

impl Held {
    fn new(
        issued: &IssuedCertificate,
        roots: &[CertificateDer<'static>],
        version: usize,
    ) -> Result<Held, Error> {
        let mut shown = isopod_tls::pem::readable_certificates(&issued.certificate_pem);
        shown.extend_from_slice(roots);
        let key = CertifiedKey::from_der(shown, issued.key_der(), &provider()).map_err(Error::Certificate)?;
        Ok(Held { key: Arc::new(key), made_at: SystemTime::now(), version })
    }
}

impl std::fmt::Debug for RenewingCertificate {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Own").field("made_at", &self.held.load().made_at).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for RenewingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for RenewingCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::{LIFE, Subject};

    fn own(life: Duration) -> RenewingCertificate {
        let authority = CertificateAuthority::generate().expect("an authority");
        RenewingCertificate::new(life, move || authority.issue_client(&Subject::member()))
            .expect("a certificate")
    }

    #[test]
    fn a_certificate_that_has_grown_old_is_followed_by_a_new_one() {
        let certificate = |own: &RenewingCertificate| own.current().cert[0].clone();
        let young = own(LIFE);
        assert_eq!(certificate(&young), certificate(&young));
        let old = own(Duration::ZERO);
        assert_ne!(certificate(&old), certificate(&old));
    }

    #[test]
    fn a_certificate_of_a_time_to_come_is_replaced_when_the_clock_is_right() {
        let own = own(LIFE);
        let made = own.current();
        let soon = SystemTime::now() + SET_BACK / 2;
        own.held.store(Arc::new(Held { key: made.clone(), made_at: soon, version: 0 }));
        assert!(Arc::ptr_eq(&own.current(), &made), "others take it already");
        own.held.store(Arc::new(Held { key: made.clone(), made_at: soon + SET_BACK, version: 0 }));
        assert!(!Arc::ptr_eq(&own.current(), &made));
    }

    #[test]
    fn what_follows_the_certificate_follows_the_new_one_too() {
        let authority = CertificateAuthority::generate().expect("an authority");
        let own = own(Duration::ZERO).followed_by(&authority).expect("sound");
        for _ in 0..2 {
            let shown = own.current();
            assert_eq!(shown.cert.len(), 2);
            assert_eq!(shown.cert[1], authority.certificate_der());
        }
    }
}
