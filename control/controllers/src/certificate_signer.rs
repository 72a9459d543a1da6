//! Signs approved client CertificateSigningRequests and deletes old ones.
//!
//! Implements the `kubernetes.io/kube-apiserver-client` signer, but refuses names that start with `system:`.

use std::sync::Arc;
use std::time::Duration;

use isopod_auth::CertificateAuthority;
use isopod_auth::ca::LIFE;
use isopod_raft_store::Store;
use isopod_reconcile::cache::{Batch, Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::certificates::certificate_signing_request::{CLIENT_SIGNER, has_condition};
use isopod_spec::status::Status;
use isopod_spec::{helpers, registry};
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestCondition as Condition,
};

/// How long an issued, denied or failed request is retained.
const DECIDED_RETENTION: Duration = Duration::from_secs(3600);
/// How long an undecided request is retained.
const PENDING_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// How often an unchanged request is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(600);
/// Key usages that this signer allows; the last one is required.
const USAGES: [&str; 3] = ["digital signature", "key encipherment", "client auth"];

/// Signs requests with the cluster's CA.
pub(crate) struct CertificateSigner {
    authority: Arc<CertificateAuthority>,
    /// Used to check whether a request still exists.
    store: Store,
}

/// A request to check.
pub(crate) struct Check {
    name: String,
    authority: Arc<CertificateAuthority>,
}

/// The next step for a request.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Do nothing until it changes or expires.
    Waits,
    /// Sign it, or record why it was refused.
    Sign,
    /// It has expired.
    Delete,
}

impl CertificateSigner {
    pub(crate) fn new(authority: Arc<CertificateAuthority>, store: Store) -> CertificateSigner {
        CertificateSigner { authority, store }
    }
}

impl Controller for CertificateSigner {
    const NAME: &'static str = "certificate-controller";
    type Plan = Check;

    fn observe(&mut self, batch: &Batch, wake: &mut dyn FnMut(ObjectKey)) {
        batch.touched::<CertificateSigningRequest>().into_iter().for_each(wake);
    }

    fn wakes(&mut self, _change: &Change, _view: &View, _wake: &mut dyn FnMut(ObjectKey)) {}

    /// Requests are few and not cached, so the decision is made in `apply`, which reads the request.
    fn plan(&mut self, key: &ObjectKey, _view: &View, _now: Timestamp) -> Planned<Check> {
        let stored = registry::kind_of::<CertificateSigningRequest>().key("", key.name());
        if self.store.snapshot().get(&stored).is_none() {
            return Planned { plan: None, again_after: None };
        }
        let check = Check { name: key.name().to_owned(), authority: Arc::clone(&self.authority) };
        Planned { plan: Some(check), again_after: Some(POLL_INTERVAL) }
    }

    async fn apply(context: Context, check: Check) -> Result<(), Status> {
        let found = context.objects.get::<CertificateSigningRequest>("", &check.name).await?;
        let Some(mut request) = found else { return Ok(()) };
        let written = match step(&request, Timestamp::now()) {
            Step::Waits => Ok(()),
            Step::Sign => {
                sign(&mut request, &check.authority);
                context.objects.update_status(&request).await.map(drop)
            }
            Step::Delete => {
                let options = DeleteOptions { uid: request.metadata.uid.clone(), ..DeleteOptions::default() };
                context.objects.delete::<CertificateSigningRequest>("", &check.name, &options).await
            }
        };
        outcome::settled(written)
    }
}

fn step(request: &CertificateSigningRequest, now: Timestamp) -> Step {
    let has = |condition| has_condition(request, condition);
    let is_issued = request.status.as_ref().is_some_and(|status| status.certificate.is_some());
    if has("Approved")
        && !has("Denied")
        && !has("Failed")
        && !is_issued
        && request.spec.signer_name == CLIENT_SIGNER
    {
        return Step::Sign;
    }
    let conditions = request.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let decided = conditions.filter_map(|condition| condition.last_update_time.as_ref()).max();
    // A decision without a timestamp is treated as pending.
    let (since, life) = match decided.filter(|_| is_issued || has("Denied") || has("Failed")) {
        Some(decided) => (Some(decided), DECIDED_RETENTION),
        None => (request.metadata.creation_timestamp.as_ref(), PENDING_RETENTION),
    };
    match since.is_some_and(|since| helpers::remaining(since, life, now).is_none()) {
        true => Step::Delete,
        false => Step::Waits,
    }
}

/// Writes the certificate to the status, or the reason for refusing it.
fn sign(request: &mut CertificateSigningRequest, authority: &CertificateAuthority) {
    let signed = signed(request, authority);
    let status = request.status.get_or_insert_default();
    match signed {
        Ok(certificate) => status.certificate = Some(ByteString(certificate.into_bytes())),
        Err(why) => status.conditions.get_or_insert_default().push(Condition {
            type_: "Failed".to_owned(),
            status: "True".to_owned(),
            reason: Some("SignerValidationFailure".to_owned()),
            message: Some(why),
            last_update_time: Some(helpers::stamp(Timestamp::now())),
            last_transition_time: Some(helpers::stamp(Timestamp::now())),
        }),
    }
}

fn signed(request: &CertificateSigningRequest, authority: &CertificateAuthority) -> Result<String, String> {
    let usages = request.spec.usages.as_deref().unwrap_or_default();
    if let Some(other) = usages.iter().find(|usage| !USAGES.contains(&usage.as_str())) {
        return Err(format!("usage {other:?} is not supported by this signer"));
    }
    if !usages.iter().any(|usage| usage == USAGES[2]) {
        return Err("usages must contain \"client auth\"".to_owned());
    }
    let life = request.spec.expiration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let life = life.map_or(LIFE, Duration::from_secs).min(LIFE);
    let pem =
        std::str::from_utf8(&request.spec.request.0).map_err(|_| "the request is not PEM".to_owned())?;
    authority.sign_client_request(pem, life).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use isopod_auth::Identity;
    use serde_json::json;

    use super::*;

    /// A signing request with a new key.
    fn request_pem(common_name: &str, groups: &[&str]) -> String {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, common_name);
        for group in groups {
            params.distinguished_name.push(rcgen::DnType::OrganizationName, *group);
        }
        params.serialize_request(&rcgen::KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    }

    fn request(common_name: &str, groups: &[&str], conditions: &[&str]) -> CertificateSigningRequest {
        let conditions: Vec<_> = conditions
            .iter()
            .map(|own| json!({"type": own, "status": "True", "lastUpdateTime": "2026-01-01T02:00:00Z"}))
            .collect();
        let mut request: CertificateSigningRequest = serde_json::from_value(json!({
            "metadata": {"name": "a", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"request": "", "signerName": CLIENT_SIGNER, "usages": ["client auth"]},
            "status": {"conditions": conditions},
        }))
        .expect("a request");
        request.spec.request = ByteString(request_pem(common_name, groups).into_bytes());
        request
    }

    #[test]
    fn approved_requests_are_signed_and_all_go_in_time() {
        for (conditions, hours, expected) in [
            (&[][..], 0, Step::Waits),
            (&[], 24, Step::Delete),
            (&["Approved"], 0, Step::Sign),
            (&["Denied"], 2, Step::Waits),
            (&["Denied"], 3, Step::Delete),
            (&["Approved", "Failed"], 3, Step::Delete),
        ] {
            let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
            let now = now + jiff::SignedDuration::from_hours(hours);
            assert_eq!(step(&request("jane", &[], conditions), now), expected, "{conditions:?} {hours}");
        }
    }

    #[test]
    fn a_certificate_names_who_asked_unless_the_name_is_the_clusters() {
        let authority = CertificateAuthority::generate().expect("a fresh key");
        let outcome = |mut request: CertificateSigningRequest| {
            sign(&mut request, &authority);
            let status = request.status.expect("a status");
            let failed = status.conditions.unwrap_or_default().into_iter().find(|own| own.type_ == "Failed");
            status.certificate.ok_or_else(|| failed.and_then(|own| own.message).unwrap_or_default())
        };
        let certificate = outcome(request("jane", &["dev"], &["Approved"])).expect("signed");
        let certificate = pem_der(&certificate.0);
        let identity = Identity::from_certificate(&certificate);
        assert_eq!((identity.user.as_str(), identity.is_in("dev")), ("jane", true));
        for (name, groups, words) in [
            ("jane", &["system:masters"][..], "begin with \"system:\""),
            ("system:node:a", &["dev"], "begin with \"system:\""),
            ("", &["dev"], "no common name"),
        ] {
            let why = outcome(request(name, groups, &["Approved"])).expect_err("refused");
            assert!(why.contains(words), "{why}");
        }
        let mut other = request("jane", &[], &["Approved"]);
        other.spec.usages = Some(vec!["server auth".to_owned()]);
        assert!(outcome(other).expect_err("refused").contains("server auth"));
    }

    fn pem_der(pem: &[u8]) -> rustls_pki_types::CertificateDer<'static> {
        isopod_tls::pem::certificate(pem).expect("PEM")
    }
}
