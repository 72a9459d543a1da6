//! Reads the settings of a backend, from a Secret or from a guest.

use std::collections::BTreeMap;

/// The data of a Secret.
pub type SecretData = BTreeMap<String, Vec<u8>>;

/// The setting that the user must correct. No error contains a value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidSetting {
    /// A key of the Secret, and the rule that it breaks.
    #[error("key {0:?} {1}")]
    Key(&'static str, String),
    #[error("the certificate authority is not a certificate in PEM format")]
    Authority,
    #[error("the URL must have the form redis[s]://[USER:PASSWORD@]HOST[:PORT][/DATABASE]")]
    RedisUrl,
    #[error(
        "the address must have the form postgres://USER:PASSWORD@HOST[:PORT]/DATABASE or \
         \"host=HOST user=USER password=PASSWORD dbname=DATABASE\", with one host"
    )]
    PostgresAddress,
}

impl From<InvalidSetting> for String {
    fn from(error: InvalidSetting) -> Self {
        error.to_string()
    }
}

pub(crate) fn invalid_key(key: &'static str, rule: &str) -> InvalidSetting {
    InvalidSetting::Key(key, rule.to_owned())
}

/// Removes the byte order mark and the final line ending of a value that was read from a file.
pub(crate) fn trim(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n'])
}

/// The trimmed text of `key`, unless that is empty.
pub(crate) fn optional<'a>(
    data: &'a SecretData,
    key: &'static str,
) -> Result<Option<&'a str>, InvalidSetting> {
    let Some(value) = data.get(key) else { return Ok(None) };
    let text = str::from_utf8(value).map_err(|_| invalid_key(key, "is not UTF-8 text"))?;
    Ok(Some(trim(text)).filter(|text| !text.is_empty()))
}

pub(crate) fn required<'a>(data: &'a SecretData, key: &'static str) -> Result<&'a str, InvalidSetting> {
    optional(data, key)?.ok_or_else(|| invalid_key(key, "is missing"))
}
