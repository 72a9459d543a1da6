//! CertificateSigningRequest: a request for a certificate, and its outcome.
//!
//! Rules: `pkg/apis/certificates/validation`, `pkg/registry/certificates/certificates`; columns:
//! `pkg/printers/internalversion`.

use std::borrow::Cow;

use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use k8s_openapi::jiff::Timestamp;

use crate::core::workload::{SPEC, STATUS};
use crate::field_error::{FieldErrors, Shown};
use crate::resource::{Declaration, Resource, Subresource, Target};
use crate::table::{Cell, Column, age, human_duration};

/// The signer of API client certificates.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// The conditions that only an approver can set.
const DECISIONS: [&str; 2] = ["Approved", "Denied"];
const SECONDS_MIN: i32 = 600;
const PEM_BEGIN: &[u8] = b"-----BEGIN CERTIFICATE REQUEST-----";

/// True when the request has the condition.
pub fn has_condition(request: &CertificateSigningRequest, kind: &str) -> bool {
    conditions(request).any(|own| own.type_ == kind)
}

fn conditions(
    request: &CertificateSigningRequest,
) -> impl Iterator<Item = &CertificateSigningRequestCondition> {
    request.status.iter().flat_map(|status| status.conditions.iter().flatten())
}

fn is_decision(condition: &CertificateSigningRequestCondition) -> bool {
    DECISIONS.contains(&condition.type_.as_str())
}

impl Resource for CertificateSigningRequest {
    const SELECTABLE: &'static [&'static str] = &["spec.signerName"];

    fn declaration() -> Declaration {
        Declaration::of::<Self>("certificatesigningrequest")
            .short_names(&["csr"])
            .subresources(&[Subresource::APPROVAL, Subresource::STATUS])
    }

    fn prepare_create(&mut self) {
        self.status = None;
    }

    /// The spec is immutable. Decisions are written through `/approval`, the certificate through `/status`, and other
    /// conditions through either.
    fn prepare_update(&mut self, old: &Self, target: Target) {
        self.spec.clone_from(&old.spec);
        let given = self.status.take().unwrap_or_default();
        let mut status = old.status.clone().unwrap_or_default();
        match target {
            Target::Approval => status.conditions = given.conditions,
            Target::Status => {
                status.certificate = given.certificate;
                let decisions = status.conditions.into_iter().flatten().filter(is_decision);
                let others = given.conditions.into_iter().flatten().filter(|own| !is_decision(own));
                let all: Vec<_> = decisions.chain(others).collect();
                status.conditions = (!all.is_empty()).then_some(all);
            }
            _ => return self.status.clone_from(&old.status),
        }
        self.status = Some(status);
    }

    fn validate(&self, errors: &mut FieldErrors) {
        let (spec, path) = (&self.spec, SPEC);
        if !spec.request.0.trim_ascii_start().starts_with(PEM_BEGIN) {
            let detail = "PEM block type must be CERTIFICATE REQUEST";
            errors.invalid(&path.child("request"), Shown::json(&spec.request), detail);
        }
        if spec.usages.as_ref().is_none_or(Vec::is_empty) {
            errors.required(&path.child("usages"), "usages must be provided");
        }
        let signer = path.child("signerName");
        match spec.signer_name.split_once('/') {
            _ if spec.signer_name.is_empty() => errors.required(&signer, ""),
            Some((domain, name)) if domain.contains('.') && !name.is_empty() => {}
            _ => {
                let detail =
                    "must be a fully qualified domain and path of the form 'example.com/signer-name'";
                errors.invalid(&signer, &spec.signer_name, detail);
            }
        }
        if let Some(seconds) = spec.expiration_seconds.filter(|seconds| *seconds < SECONDS_MIN) {
            let detail = format!("may not specify a duration less than {SECONDS_MIN} seconds (10 minutes)");
            errors.invalid(&path.child("expirationSeconds"), seconds, &detail);
        }
    }

    fn validate_update(&self, old: &Self, _target: Target, errors: &mut FieldErrors) {
        let path = STATUS.child("conditions");
        if DECISIONS.iter().all(|decision| has_condition(self, decision)) {
            errors.invalid(&path, "Denied", "Approved and Denied conditions are mutually exclusive");
        }
        for (index, condition) in conditions(self).enumerate() {
            if (is_decision(condition) || condition.type_ == "Failed") && condition.status != "True" {
                errors.not_supported(&path.index(index).child("status"), &condition.status, &["True"]);
            }
        }
        let certificate = |request: &Self| request.status.as_ref()?.certificate.clone();
        if certificate(old).is_some_and(|issued| !issued.0.is_empty() && Some(issued) != certificate(self)) {
            errors.forbidden(
                &STATUS.child("certificate"),
                "updates may not modify existing certificate content",
            );
        }
        for decision in DECISIONS {
            if has_condition(old, decision) && !has_condition(self, decision) {
                let detail = format!("updates may not remove a condition of type {decision:?}");
                errors.forbidden(&path, &detail);
            }
        }
    }

    fn columns() -> Vec<Column> {
        vec![
            Column::NAME,
            Column::AGE,
            Column::text("SignerName", "The requested signer."),
            Column::text("Requestor", "The requesting user."),
            Column::text("RequestedDuration", "The requested duration."),
            Column::text("Condition", "Approval and issuance status."),
        ]
    }

    fn cells(&self, now: Timestamp) -> Vec<Cell> {
        let duration =
            self.spec.expiration_seconds.map_or("<none>".to_owned(), |own| human_duration(own.into()));
        let decision = DECISIONS.into_iter().rev().find(|decision| has_condition(self, decision));
        let certificate = self.status.as_ref().and_then(|status| status.certificate.as_ref());
        let mut words = vec![decision.unwrap_or("Pending")];
        words.extend(has_condition(self, "Failed").then_some("Failed"));
        words.extend(certificate.is_some_and(|own| !own.0.is_empty()).then_some("Issued"));
        vec![
            Cell::from(self.metadata.name.as_deref()),
            Cell::from(age(self.metadata.creation_timestamp.as_ref(), now)),
            Cell::from(self.spec.signer_name.as_str()),
            Cell::from(self.spec.username.as_deref()),
            Cell::from(duration),
            Cell::from(words.join(",")),
        ]
    }

    fn field(&self, _label: &str) -> Cow<'_, str> {
        self.spec.signer_name.as_str().into()
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing::{check_invalid, check_row, create, stored, update};

    /// `-----BEGIN CERTIFICATE REQUEST-----`, in base64.
    const REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0=";

    fn request(more: &str) -> String {
        format!(
            "{{metadata: {{name: jane}}, spec: {{request: {REQUEST}, usages: [client auth], \
             signerName: kubernetes.io/kube-apiserver-client, username: jane}}{more}}}"
        )
    }

    #[test]
    fn a_request_names_a_signer_and_a_use() {
        check_invalid::<CertificateSigningRequest>(
            "{metadata: {name: a}, spec: {request: AAAA, signerName: mine, expirationSeconds: 60}}",
            expect![[r#"
                spec.request: Invalid value: "AAAA": PEM block type must be CERTIFICATE REQUEST
                spec.usages: Required value: usages must be provided
                spec.signerName: Invalid value: "mine": must be a fully qualified domain and path of the form 'example.com/signer-name'
                spec.expirationSeconds: Invalid value: 60: may not specify a duration less than 600 seconds (10 minutes)"#]],
        );
        let object = create::<CertificateSigningRequest>(&request("")).unwrap();
        check_row::<CertificateSigningRequest>(
            object.as_ref(),
            expect![[r#"
                Name: "jane"
                Age: "0s"
                SignerName: "kubernetes.io/kube-apiserver-client"
                Requestor: "jane"
                RequestedDuration: "<none>"
                Condition: "Pending""#]],
        );
        assert_eq!(object.field("spec.signerName").as_deref(), Some("kubernetes.io/kube-apiserver-client"));
    }

    #[test]
    fn each_path_writes_its_own_part_of_the_status() {
        let change = request(
            ", status: {certificate: AAAA, conditions: [{type: Approved, status: 'True'}, {type: Failed, status: 'True'}]}",
        );
        let written = |target| {
            let object = update::<CertificateSigningRequest>(&request(""), &change, target).unwrap();
            stored(object.as_ref()).split_once("status:").map(|(_, status)| status.to_owned())
        };
        assert_eq!(written(Target::Main), None);
        let approved = written(Target::Approval).unwrap();
        assert!(approved.contains("Approved") && approved.contains("Failed") && !approved.contains("AAAA"));
        let signed = written(Target::Status).unwrap();
        assert!(!signed.contains("Approved") && signed.contains("Failed") && signed.contains("AAAA"));
    }

    #[test]
    fn a_decision_that_is_not_true_is_none() {
        let change = request(", status: {conditions: [{type: Approved, status: 'False'}]}");
        let refused =
            update::<CertificateSigningRequest>(&request(""), &change, Target::Approval).err().unwrap();
        assert!(refused.to_string().contains("status.conditions[0].status: Unsupported value"), "{refused}");
    }
}
