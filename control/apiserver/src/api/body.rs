//! Decodes request bodies. JSON, YAML and Kubernetes protobuf are converted to JSON and decoded once.

use std::borrow::Cow;

use bytes::Bytes;
use isopod_spec::decode::protobuf::protobuf_to_json;
use isopod_spec::decode::strict::{Finding, Findings, duplicate_check, strict_check};
use isopod_spec::decode::yaml::yaml_to_json;
use isopod_spec::resource::{Kind, Object};
use isopod_spec::schema;
use isopod_spec::status::Status;
use k8s_openapi::Resource;
use serde::de::DeserializeOwned;

use super::call::{Call, FieldValidation};
use super::negotiate::MediaType;

/// An object decoded from a request body.
pub(crate) struct Decoded {
    pub(crate) object: Box<dyn Object>,
    /// Warnings for the client.
    pub(crate) warnings: Vec<String>,
}

/// Reads the object in the body of `call`.
pub(crate) async fn object(call: &mut Call, kind: &Kind) -> Result<Decoded, Status> {
    let validation = call.field_validation()?;
    let json = json(call, &kind.kind).await?;
    decode(kind, &json, validation)
}

/// Checks an object's fields against the schema, then decodes it into its type.
pub(crate) fn decode(kind: &Kind, json: &[u8], validation: FieldValidation) -> Result<Decoded, Status> {
    let Checked { json, mut warnings } =
        check_fields(kind, json, validation).map_err(|status| naming(&kind.kind, &kind.version, status))?;
    let object = kind.decode(&json)?;
    warnings.extend(object.warnings());
    warnings.extend(kind.inert.map(str::to_owned));
    Ok(Decoded { object, warnings })
}

/// Adds the expected kind and version to a strict decoding error.
fn naming(kind: &str, version: &str, mut status: Status) -> Status {
    if status.message.starts_with("strict decoding error") {
        let what = format!("{kind} in version {version:?} cannot be handled as a {kind}");
        status.message = format!("{what}: {}", status.message);
    }
    status
}

/// Reads a body that is not a stored object (`Scale`, `Binding`); `None` if there is no body. Its fields are checked
/// like an object's, and warnings are added to `call`.
pub(crate) async fn other<T: Resource + DeserializeOwned>(call: &mut Call) -> Result<Option<T>, Status> {
    other_as::<T, T>(call).await
}

/// Like [`other`], but decodes a body of kind `T` into the type `As`.
pub(crate) async fn other_as<T: Resource, As: DeserializeOwned>(
    call: &mut Call,
) -> Result<Option<As>, Status> {
    let validation = call.field_validation()?;
    let json = json(call, T::KIND).await?;
    if !json.is_empty() {
        let checked = check_other::<T>(&json, validation);
        call.warnings.extend(checked.map_err(|status| naming(T::KIND, T::VERSION, status))?);
    }
    parse(&json, T::KIND)
}

/// Reads options, for which there is no `fieldValidation`; `None` when there is no body.
pub(crate) async fn options<T: DeserializeOwned>(call: &mut Call, what: &str) -> Result<Option<T>, Status> {
    parse(&json(call, what).await?, what)
}

fn parse<T: DeserializeOwned>(json: &[u8], what: &str) -> Result<Option<T>, Status> {
    if json.is_empty() {
        return Ok(None);
    }
    serde_json::from_slice(json).map(Some).map_err(|error| unrecognized(what, &error))
}

/// The error for a body that is not a valid `what`.
pub(crate) fn unrecognized(what: &str, error: &serde_json::Error) -> Status {
    Status::bad_request(format!("the object provided is unrecognized (must be of type {what}): {error}"))
}

/// The body as JSON; `expected` names the kind in errors.
async fn json(call: &mut Call, expected: &str) -> Result<Bytes, Status> {
    let media_type = call.media_type()?;
    let bytes = call.read_body().await?;
    let converted = match media_type {
        _ if bytes.is_empty() => return Ok(bytes),
        MediaType::Json => return Ok(bytes),
        MediaType::Yaml => yaml_to_json(&bytes),
        MediaType::Protobuf => protobuf_to_json(&bytes).map(|decoded| decoded.json),
    };
    converted.map(Bytes::from).map_err(|error| Status::bad_request(error.message(expected, None, &bytes)))
}

/// A body whose fields were checked.
pub(crate) struct Checked<'j> {
    /// The body to decode: unchanged, unless it had to be repaired.
    pub(crate) json: Cow<'j, [u8]>,
    /// Unknown and duplicate fields.
    pub(crate) warnings: Vec<String>,
}

/// Checks that values have the types of their fields. Unknown and duplicate fields are warnings, or under `Strict`
/// an error.
pub(crate) fn check_fields<'j>(
    kind: &Kind,
    json: &'j [u8],
    validation: FieldValidation,
) -> Result<Checked<'j>, Status> {
    let findings = kind.findings(json).map_err(|error| {
        Status::bad_request(error.message(&kind.kind, Some((&kind.kind, &kind.version)), json))
    })?;
    let Some(findings) = findings else {
        return Ok(Checked { json: Cow::Borrowed(json), warnings: Vec::new() });
    };
    let warnings = report(&findings, validation)?;
    let json = findings.repaired.map_or(Cow::Borrowed(json), Cow::Owned);
    Ok(Checked { json, warnings })
}

/// Like [`check_fields`], for a body that is not a stored object. Returns the warnings.
pub(crate) fn check_other<T: Resource>(
    json: &[u8],
    validation: FieldValidation,
) -> Result<Vec<String>, Status> {
    let Some(message) = schema::message(T::GROUP, T::VERSION, T::KIND) else { return Ok(Vec::new()) };
    let findings = strict_check(json, message)
        .map_err(|error| Status::bad_request(error.message(T::KIND, Some((T::KIND, T::VERSION)), json)))?;
    report(&findings, validation)
}

/// Reports duplicate fields of a patch as warnings, or as an error under `Strict`.
pub(crate) fn check_patch(patch: &[u8], validation: FieldValidation) -> Result<Vec<String>, Status> {
    let findings = duplicate_check(patch)
        .map_err(|error| Status::bad_request(format!("error decoding patch: {}", error.detail())))?;
    report(&findings, validation)
}

fn report(findings: &Findings, validation: FieldValidation) -> Result<Vec<String>, Status> {
    match (validation, findings.strict_error()) {
        (FieldValidation::Ignore, _) => Ok(Vec::new()),
        (FieldValidation::Strict, Some(error)) => Err(Status::bad_request(error)),
        _ => Ok(findings.fields.iter().map(Finding::to_string).collect()),
    }
}
