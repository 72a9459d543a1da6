//! The patch verb: JSON patch, merge patch and strategic merge patch, retried on conflict. See [`super::apply`] for
//! server-side apply.

use bytes::Bytes;
use http::header;
use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::patch::{self, PatchError, PatchType};
use isopod_spec::resource::{self, Kind, Target};
use isopod_spec::schema::MessageRef;
use isopod_spec::status::{GroupKind, Reason, Status};
use isopod_storage::objects::{Change, Current, Reach};

use super::body::{self, Decoded};
use super::call::{Call, FieldValidation};
use super::create::{view, written_reply};
use super::reply::Reply;
use super::{Api, ObjectRef, apply};

const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// Supported patch types, as listed in a 415 response.
const PATCH_TYPES: [&str; 4] = [JSON_PATCH, MERGE_PATCH, STRATEGIC_PATCH, APPLY_PATCH];

/// A parsed patch that is not yet applied.
pub(crate) struct Patch {
    kind: PatchType,
    bytes: Bytes,
}

/// Patches the `target` part of an object.
pub(crate) async fn patch(
    api: &Api,
    on: &ObjectRef<'_>,
    target: Target,
    call: &mut Call,
) -> Result<Reply, Status> {
    if is_apply(call) {
        return apply::apply(api, on, target, call).await;
    }
    let (commit, view, validation) = (call.commit()?, view(on.kind, call)?, call.field_validation()?);
    let patch = read(call).await?;
    let change = Change { kind: on.kind, namespace: on.namespace, name: on.name, target, commit };
    let (caller, mut warnings) = (api.caller(call), Vec::new());
    let objects = api.writer(call)?;
    let reach = patch.reach(on.kind);
    let written = objects
        .update_owned(&change, reach, &mut |current| {
            let Decoded { object, warnings: found } = patch.object(on.kind, current, reach, validation)?;
            caller.may_replace((on.kind, target), current.object, object.as_ref())?;
            warnings = found;
            Ok(object.into())
        })
        .await?;
    Ok(written_reply(api, &view, &written)?.warn(warnings))
}

/// Reads the patch in the body; `Content-Type` determines its type.
pub(crate) async fn read(call: &mut Call) -> Result<Patch, Status> {
    let kind = match content_type(call) {
        JSON_PATCH => PatchType::Json,
        MERGE_PATCH => PatchType::Merge,
        STRATEGIC_PATCH => PatchType::Strategic,
        _ => return Err(Status::unsupported_media_type(&PATCH_TYPES)),
    };
    if call.query.text("force").is_some() {
        let mut errors = FieldErrors::new();
        errors.forbidden(&Path::new("force"), "may not be specified for non-apply patch");
        return Err(Status::invalid(GroupKind { group: "meta.k8s.io", kind: "PatchOptions" }, "", &errors));
    }
    Ok(Patch { kind, bytes: call.read_body().await? })
}

/// Whether the request is a server-side apply.
pub(crate) fn is_apply(call: &Call) -> bool {
    content_type(call) == APPLY_PATCH
}

fn content_type(call: &Call) -> &str {
    let text = call.header(&header::CONTENT_TYPE).unwrap_or_default();
    text.split(';').next().unwrap_or_default().trim()
}

impl Patch {
    fn reach(&self, kind: &Kind) -> Reach {
        match kind.is_served_as_stored() && patch::is_about_metadata(self.kind, &self.bytes) {
            true => Reach::Metadata,
            false => Reach::Whole,
        }
    }

    /// Reports duplicate fields as warnings, or as an error under `Strict`.
    pub(crate) fn check(&self, validation: FieldValidation) -> Result<Vec<String>, Status> {
        body::check_patch(&self.bytes, validation)
    }

    /// The patched object.
    fn object(
        &self,
        kind: &Kind,
        current: &Current<'_>,
        reach: Reach,
        validation: FieldValidation,
    ) -> Result<Decoded, Status> {
        let mut warnings = self.check(validation)?;
        // Few patches touch managed fields, and parsing them takes as long as the rest of the object.
        let stored = if self.reaches_managed_fields() { &current.entry.value[..] } else { current.plain };
        let mut read = |stored: &[u8]| {
            let whole = kind.object_json(stored, current.entry.modified.0);
            let whole = std::str::from_utf8(&whole).expect("stored objects are JSON that this program wrote");
            let patched = self.apply(kind.strategic(), whole)?;
            let checked = body::check_fields(kind, patched.as_bytes(), validation)?;
            warnings.extend(checked.warnings);
            kind.decode(&checked.json)
        };
        let object = if reach == Reach::Metadata {
            // Most patches change only labels, annotations or finalizers. The rest is reused as decoded; its warnings
            // were reported when it was written.
            let metadata = [b"{\"metadata\":", resource::metadata(stored), b"}"].concat();
            let mut object = current.object.boxed_clone();
            *object.meta_mut() = std::mem::take(read(&metadata)?.meta_mut());
            object
        } else {
            let object = read(stored)?;
            warnings.extend(object.warnings());
            object
        };
        warnings.extend(kind.inert.map(str::to_owned));
        Ok(Decoded { object, warnings })
    }

    /// Whether the patch may access managed fields; false only if it certainly does not.
    fn reaches_managed_fields(&self) -> bool {
        let has = |text: &[u8]| self.bytes.windows(text.len()).any(|window| window == text);
        let names_them = has(b"managedFields") || has(b"\\u");
        names_them || self.kind == PatchType::Json && (has(b"\"/metadata\"") || has(b"\"\"") || has(b"~"))
    }

    /// Applies the patch to the JSON of an object of any type.
    pub(crate) fn apply(&self, schema: Option<MessageRef<'_>>, current: &str) -> Result<String, Status> {
        patch::apply(self.kind, schema, current, &self.bytes).map_err(|error| {
            let message = error.to_string();
            match error {
                PatchError::Rejected(_) => {
                    Status { code: 422, reason: Reason::Invalid, message, details: None }
                }
                PatchError::TooLarge(_) => Status { message, ..Status::too_large(0) },
                PatchError::Unsupported => Status { message, ..Status::unsupported_media_type(&PATCH_TYPES) },
                _ => Status::bad_request(message),
            }
        })
    }
}
