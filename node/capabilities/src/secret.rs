//! Reads the keys of a Secret that describes a backend. No error contains a value.

use std::collections::BTreeMap;

/// The data of a Secret.
pub type SecretData = BTreeMap<String, Vec<u8>>;

/// The text of `key`, without the newline that a value read from a file ends with.
pub(crate) fn optional(data: &SecretData, key: &str) -> Result<Option<String>, String> {
    let Some(value) = data.get(key) else { return Ok(None) };
    let text = str::from_utf8(value).map_err(|_| format!("key {key:?} is not UTF-8 text"))?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()).filter(|text| !text.is_empty()))
}

pub(crate) fn required(data: &SecretData, key: &str) -> Result<String, String> {
    optional(data, key)?.ok_or_else(|| format!("key {key:?} is missing"))
}
