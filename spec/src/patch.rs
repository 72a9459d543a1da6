//! JSON patch, merge patch and strategic merge patch.
//!
//! Patches are untrusted input: their number of operations, their depth, and the size of the result are bounded.
//! Server-side apply is handled separately.

mod json;
mod merge;
mod strategic;
#[cfg(test)]
mod tests;

use thiserror::Error;

use crate::decode::cursor::{Cursor, Start};
use crate::managed::level::members;
use crate::schema::MessageRef;
pub use strategic::since;

/// The type of a patch, from its media type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    /// `application/json-patch+json`: a list of operations (RFC 6902).
    Json,
    /// `application/merge-patch+json`: the changed fields (RFC 7396).
    Merge,
    /// `application/strategic-merge-patch+json`: as a merge patch, with lists merged as the schema says.
    Strategic,
}

/// Why a patch was not applied.
#[derive(Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum PatchError {
    /// The patch itself is malformed (400).
    #[error("{0}")]
    Malformed(String),
    /// The patch does not apply to the object: a failed `test`, or a missing path (422).
    #[error("the server rejected our request due to an error in our request: {0}")]
    Rejected(String),
    /// Too many operations, or the object would grow too large (413).
    #[error("{0}")]
    TooLarge(String),
    /// Strategic merge of a kind without a schema (415).
    #[error("strategic merge patch is not supported for this kind")]
    Unsupported,
}

/// Applies a patch to an object, which must be JSON that this program wrote, and returns the patched JSON. `schema` is
/// the object's type, which only a strategic merge needs.
///
/// # Errors
/// See [`PatchError`].
pub fn apply(
    kind: PatchType,
    schema: Option<MessageRef<'_>>,
    current: &str,
    patch: &[u8],
) -> Result<String, PatchError> {
    let text = parse(kind, patch)?;
    let read = |error: serde_json::Error| malformed(&error);
    match kind {
        PatchType::Merge => Ok(merge::apply(current, text)),
        PatchType::Strategic => {
            let schema = schema.ok_or(PatchError::Unsupported)?;
            strategic::apply(schema, current, serde_json::from_str(text).map_err(read)?)
        }
        PatchType::Json => {
            let object = serde_json::from_str(current).expect("the object is JSON");
            let patched = json::apply(object, serde_json::from_str(text).map_err(read)?)?;
            Ok(patched.to_string())
        }
    }
}

/// Whether the patch changes only the object's metadata. False if that cannot easily be determined.
pub fn is_about_metadata(kind: PatchType, patch: &[u8]) -> bool {
    let text = std::str::from_utf8(patch).unwrap_or_default();
    let mut members = members(text).into_iter().peekable();
    kind != PatchType::Json && members.peek().is_some() && members.all(|member| member.name == "metadata")
}

/// Reads the patch, which is a list for JSON patch and an object otherwise.
fn parse(kind: PatchType, patch: &[u8]) -> Result<&str, PatchError> {
    let text = std::str::from_utf8(patch).map_err(|_| malformed(&"invalid UTF-8"))?;
    let mut cursor = Cursor::new(text);
    let start = cursor.start();
    let read = start.and_then(|_| cursor.skip(0)).and_then(|()| cursor.end());
    read.map_err(|fault| malformed(&cursor.describe(fault)))?;
    let (wanted, go_type) = match kind {
        PatchType::Json => (Start::Array, "jsonpatch.Patch"),
        PatchType::Merge | PatchType::Strategic => (Start::Object, "map[string]interface {}"),
    };
    if start != Ok(wanted) {
        let word = start.map_or("null", Start::word);
        return Err(malformed(&format!("json: cannot unmarshal {word} into Go value of type {go_type}")));
    }
    Ok(text)
}

fn malformed(why: &dyn std::fmt::Display) -> PatchError {
    PatchError::Malformed(format!("error decoding patch: {why}"))
}
