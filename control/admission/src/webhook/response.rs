//! Checks the response of an admission webhook, and turns a denial into a status.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_spec::status::{Cause, Reason, Status};
use isopod_storage::admission::Notes;
use serde::Deserialize;
use serde_json::Value;

/// A denial's message is truncated to this length, and to this many causes.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
const CAUSES_MAX: usize = 100;

/// The reasons that a denial can pass on.
const REASONS: [Reason; 14] = [
    Reason::AlreadyExists,
    Reason::BadRequest,
    Reason::Conflict,
    Reason::Forbidden,
    Reason::Gone,
    Reason::InternalError,
    Reason::Invalid,
    Reason::MethodNotAllowed,
    Reason::NotFound,
    Reason::RequestEntityTooLarge,
    Reason::ServiceUnavailable,
    Reason::Timeout,
    Reason::TooManyRequests,
    Reason::Unauthorized,
];

/// The `AdmissionReview` that a webhook returns.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reply {
    api_version: Option<String>,
    kind: Option<String>,
    response: Option<Response>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    uid: Option<String>,
    allowed: Option<bool>,
    #[serde(default)]
    status: Value,
    patch: Option<String>,
    patch_type: Option<String>,
    warnings: Option<Vec<String>>,
    audit_annotations: Option<BTreeMap<String, String>>,
}

/// A well-formed response.
pub(super) struct Verdict {
    response: Response,
    /// A JSON patch with at least one operation.
    patch: Option<Vec<u8>>,
}

impl Reply {
    pub(super) fn verify(self, api_version: &str, uid: &str, mutates: bool) -> Result<Verdict, String> {
        let invalid = |why: String| format!("received invalid webhook response: {why}");
        let response = self.response.ok_or_else(|| invalid("webhook response was absent".to_owned()))?;
        let patch = response.patch.as_deref().filter(|patch| !patch.is_empty());
        let (got_uid, patch_type) =
            (response.uid.as_deref().unwrap_or_default(), response.patch_type.as_deref());
        let (got_version, got_kind) = (self.api_version.unwrap_or_default(), self.kind.unwrap_or_default());
        let fault = match (patch, patch_type) {
            // That version requires none of this.
            _ if api_version.ends_with("v1beta1") => None,
            _ if got_uid != uid => Some(format!("expected response.uid={uid:?}, got {got_uid:?}")),
            _ if got_version != api_version || got_kind != "AdmissionReview" => Some(format!(
                "expected webhook response of {api_version}, Kind=AdmissionReview, got {got_version}, Kind={got_kind}"
            )),
            (Some(_), _) if !mutates => Some("validating webhook may not return response.patch".to_owned()),
            (None, Some(_)) if !mutates => {
                Some("validating webhook may not return response.patchType".to_owned())
            }
            (Some(_), None) => Some("webhook returned response.patch but not response.patchType".to_owned()),
            (None, Some(_)) => Some("webhook returned response.patchType but not response.patch".to_owned()),
            (Some(_), Some(other)) if other != "JSONPatch" => {
                Some(format!("unsupported patch type {other:?}"))
            }
            _ => None,
        };
        if let Some(fault) = fault {
            return Err(invalid(fault));
        }
        let patch = patch.filter(|_| mutates && response.allowed == Some(true)).map(decode).transpose();
        let patch = patch.map_err(|why| format!("received undecodable patch in webhook response: {why}"))?;
        Ok(Verdict { response, patch: patch.flatten() })
    }
}

fn decode(patch: &str) -> Result<Option<Vec<u8>>, String> {
    let patch = STANDARD.decode(patch).map_err(|error| error.to_string())?;
    let operations: Option<Vec<Value>> = serde_json::from_slice(&patch).map_err(|error| error.to_string())?;
    Ok(operations.is_some_and(|operations| !operations.is_empty()).then_some(patch))
}

impl Verdict {
    /// Reports warnings and audit annotations, and returns the patch or the denial.
    pub(super) fn apply(self, webhook: &str, notes: &Notes) -> Result<Option<Vec<u8>>, Status> {
        let Response { allowed, status, warnings, audit_annotations, .. } = self.response;
        for warning in warnings.into_iter().flatten() {
            notes.warn(warning);
        }
        for (key, value) in audit_annotations.into_iter().flatten() {
            notes.annotate(&format!("{webhook}/{key}"), value);
        }
        if allowed == Some(true) { Ok(self.patch) } else { Err(denial(webhook, &status)) }
    }
}

fn denial(webhook: &str, given: &Value) -> Status {
    let text = |value: &Value| {
        let text = value.as_str().unwrap_or_default();
        text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned()
    };
    let message = match [text(&given["message"]), text(&given["reason"])].iter().find(|why| !why.is_empty()) {
        Some(why) => format!("admission webhook {webhook:?} denied the request: {why}"),
        None => format!("admission webhook {webhook:?} denied the request without explanation"),
    };
    let code = given["code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let reason = REASONS.into_iter().find(|reason| given["reason"] == reason.as_str());
    let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);
    let mut status = Status { code, reason: reason.unwrap_or(Reason::Unknown), message, details: None };
    if let Some(details) = given.get("details").filter(|details| details.is_object()) {
        let own = status.details_mut();
        (own.name, own.group, own.kind) =
            (text(&details["name"]), text(&details["group"]), text(&details["kind"]));
        for cause in details["causes"].as_array().into_iter().flatten().take(CAUSES_MAX) {
            own.causes.push(Cause {
                reason: text(&cause["reason"]),
                message: text(&cause["message"]),
                field: text(&cause["field"]),
            });
        }
    }
    status
}
