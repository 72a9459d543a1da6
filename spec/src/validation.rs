//! Checks that many kinds share: ranges, enum values, addresses, ports.
//!
//! Wording follows `k8s.io/apimachinery/pkg/util/validation`.

use std::collections::HashSet;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::field_error::{FieldErrors, Path, Shown};
use crate::meta;

/// Transport protocols a port can have.
pub(crate) const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Reports a negative number.
pub(crate) fn nonnegative(path: &Path<'_>, value: Option<i64>, errors: &mut FieldErrors) {
    if let Some(value) = value.filter(|value| *value < 0) {
        errors.invalid(path, value, "must be greater than or equal to 0");
    }
}

/// Reports a number outside `min..=max`.
pub(crate) fn within(path: &Path<'_>, value: i64, min: i64, max: i64, errors: &mut FieldErrors) {
    if !(min..=max).contains(&value) {
        errors.invalid(path, value, &format!("must be between {min} and {max}, inclusive"));
    }
}

/// A port number, 1 to 65535.
pub(crate) fn port(path: &Path<'_>, number: i32, errors: &mut FieldErrors) {
    within(path, number.into(), 1, 65535, errors);
}

/// A port by number or by name.
pub(crate) fn port_or_name(path: &Path<'_>, port_or_name: &IntOrString, errors: &mut FieldErrors) {
    match port_or_name {
        IntOrString::Int(number) => port(path, *number, errors),
        IntOrString::String(name) => {
            for fault in meta::port_name_faults(name) {
                errors.invalid(path, name, &fault);
            }
        }
    }
}

/// A required value that must be one of `known`.
pub(crate) fn required_word(
    path: &Path<'_>,
    value: Option<&String>,
    known: &[&str],
    errors: &mut FieldErrors,
) {
    match value.map(String::as_str).unwrap_or_default() {
        "" => errors.required(path, ""),
        _ => optional_word(path, value, known, errors),
    }
}

/// An optional value that must be one of `known`.
pub(crate) fn optional_word(
    path: &Path<'_>,
    value: Option<&String>,
    known: &[&str],
    errors: &mut FieldErrors,
) {
    if let Some(value) = value.filter(|value| !value.is_empty() && !known.contains(&value.as_str())) {
        errors.not_supported(path, value, known);
    }
}

/// An IP address, v4 or v6.
pub(crate) fn ip_address(path: &Path<'_>, value: &str, errors: &mut FieldErrors) {
    if value.parse::<IpAddr>().is_err() {
        errors.invalid(path, value, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)");
    }
}

/// An endpoint's address must not be unspecified or link-local, where cloud metadata services expose credentials.
/// Unlike upstream, loopback is allowed, because pods use it. A value that is not an IP address is skipped.
pub(crate) fn endpoint_address(path: &Path<'_>, value: &str, errors: &mut FieldErrors) {
    let Ok(address) = value.parse::<IpAddr>().map(|address| address.to_canonical()) else { return };
    let is_of_link = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if address.is_unspecified() {
        errors.invalid(path, value, &format!("may not be unspecified ({address})"));
    } else if is_of_link {
        errors.invalid(path, value, "may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    }
}

/// A range of IP addresses, v4 or v6.
pub(crate) fn cidr(path: &Path<'_>, value: &str, errors: &mut FieldErrors) {
    if value.is_empty() {
        errors.required(path, "");
    } else if crate::cidr::parse(value).is_none() {
        errors.invalid(path, value, "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)");
    }
}

/// Checks a string against one of the syntaxes of [`crate::meta`].
pub(crate) fn syntax(
    path: &Path<'_>,
    value: &str,
    faults: fn(&str) -> Vec<String>,
    errors: &mut FieldErrors,
) {
    for fault in faults(value) {
        errors.invalid(path, value, &fault);
    }
}

/// The same for a required string.
pub(crate) fn required_syntax(
    path: &Path<'_>,
    value: &str,
    faults: fn(&str) -> Vec<String>,
    errors: &mut FieldErrors,
) {
    match value {
        "" => errors.required(path, ""),
        value => syntax(path, value, faults, errors),
    }
}

/// The same for a string that may be absent or empty.
pub(crate) fn optional_syntax(
    path: &Path<'_>,
    value: Option<&String>,
    faults: fn(&str) -> Vec<String>,
    errors: &mut FieldErrors,
) {
    if let Some(value) = value.filter(|value| !value.is_empty()) {
        syntax(path, value, faults, errors);
    }
}

/// The name of a controller, such as `acme.io/foo`.
pub(crate) fn domain_prefixed_path(path: &Path<'_>, value: &str, bytes_max: usize, errors: &mut FieldErrors) {
    if value.len() > bytes_max {
        errors.too_long(path, bytes_max);
    }
    match value.split_once('/').filter(|(domain, rest)| !domain.is_empty() && !rest.is_empty()) {
        Some((domain, _)) => syntax(path, domain, meta::dns_1123_subdomain_faults, errors),
        None if value.is_empty() => errors.required(path, ""),
        None => errors.invalid(path, value, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
    }
}

/// The `apiGroup`, `kind` and `name` by which an object refers to another.
pub(crate) fn reference(
    path: &Path<'_>,
    group: Option<&String>,
    kind: &str,
    name: &str,
    errors: &mut FieldErrors,
) {
    optional_syntax(&path.child("apiGroup"), group, meta::dns_1123_subdomain_faults, errors);
    required_syntax(&path.child("kind"), kind, meta::path_segment_faults, errors);
    required_syntax(&path.child("name"), name, meta::path_segment_faults, errors);
}

/// The URL of an admission or conversion webhook.
pub(crate) fn webhook_url(path: &Path<'_>, url: &str, errors: &mut FieldErrors) {
    let authority = url.parse::<http::Uri>().ok().and_then(|uri| uri.authority().cloned());
    let detail = match authority {
        _ if !url.starts_with("https://") => "'https' is the only allowed URL scheme",
        None => "url must be a valid URL",
        Some(authority) if authority.host().is_empty() => "host must be specified",
        Some(authority) if authority.as_str().contains('@') => "user information is not permitted in the URL",
        _ if url.contains('#') => "fragments are not permitted in the URL",
        _ if url.contains('?') => "query parameters are not permitted in the URL",
        _ => return,
    };
    errors.invalid(path, url, &format!("{detail}; desired format: https://host[/path]"));
}

/// Detects duplicate names in a list.
#[derive(Default)]
pub(crate) struct Unique<'a>(HashSet<&'a str>);

impl<'a> Unique<'a> {
    /// Reports the name if it has been seen before.
    pub(crate) fn note(&mut self, path: &Path<'_>, name: &'a str, errors: &mut FieldErrors) {
        if !name.is_empty() && !self.0.insert(name) {
            errors.duplicate(path, name);
        }
    }
}

/// Reports a percentage above 100.
pub(crate) fn at_most_100_percent(path: &Path<'_>, value: &IntOrString, errors: &mut FieldErrors) {
    if let IntOrString::String(text) = value
        && percent(text).is_some_and(|percent| percent > 100)
    {
        errors.invalid(path, text, "must not be greater than 100%");
    }
}

/// A non-negative number, or a percentage.
pub(crate) fn nonnegative_or_percent(path: &Path<'_>, value: &IntOrString, errors: &mut FieldErrors) {
    match value {
        IntOrString::Int(number) => nonnegative(path, Some((*number).into()), errors),
        IntOrString::String(text) if percent(text).is_none() => errors.invalid(
            path,
            text,
            "a valid percent string must be a numeric value followed by an ending '%' (e.g. '1%',  or '93%', \
             regex used for validation is '[0-9]+%')",
        ),
        IntOrString::String(_) => {}
    }
}

/// The number of a percentage: 25 for `25%`.
pub(crate) fn percent(text: &str) -> Option<u32> {
    text.strip_suffix('%').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
}

/// The number, or that of the percentage; 0 for anything else.
pub(crate) fn count_or_percent(value: &IntOrString) -> i64 {
    match value {
        IntOrString::Int(number) => (*number).into(),
        IntOrString::String(text) => percent(text).map_or(0, i64::from),
    }
}

/// An int-or-string value as shown in an error.
pub(crate) fn shown_port(value: &IntOrString) -> Shown {
    match value {
        IntOrString::Int(number) => Shown::from(*number),
        IntOrString::String(text) => Shown::from(text),
    }
}
