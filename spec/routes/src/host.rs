//! Host names, and the keys under which the table holds them.
//!
//! The key of `*.example.com` is `.example.com` and the key of any host is empty, so every key that matches a host is a
//! suffix of it, and a lookup allocates nothing.

use std::borrow::Cow;

/// The key of a host pattern.
pub(crate) fn key(pattern: &str) -> &str {
    pattern.strip_prefix('*').unwrap_or(pattern)
}

/// The pattern of a key.
pub(crate) fn pattern(key: &str) -> String {
    if is_exact(key) { key.to_owned() } else { format!("*{key}") }
}

pub(crate) fn is_exact(key: &str) -> bool {
    !key.is_empty() && !key.starts_with('.')
}

/// Whether every host that `inner` matches is also matched by `outer`.
pub(crate) fn covers(outer: &str, inner: &str) -> bool {
    outer == inner || (!is_exact(outer) && inner.ends_with(outer))
}

/// The keys that match a host, most specific first. `true` marks a wildcard that stands for several labels.
pub(crate) fn keys(host: &str) -> impl Iterator<Item = (&str, bool)> {
    let wildcards = host.match_indices('.').enumerate().map(move |(depth, (at, _))| (&host[at..], depth > 0));
    std::iter::once((host, false)).chain(wildcards).chain([("", false)])
}

/// Splits `host[:port]` of a request. The host is in lower case, without a final dot. `None` if it is malformed.
pub fn split(authority: &str) -> Option<(Cow<'_, str>, Option<u16>)> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, "")) => (host, None),
        Some((host, port)) if !port.ends_with(']') => (host, Some(port.parse().ok()?)),
        _ => (authority, None),
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_valid = match host.strip_prefix('[') {
        Some(address) => address.strip_suffix(']')?.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            is_exact(host)
                && host.len() <= 253
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
        }
    };
    let has_upper_case = host.bytes().any(|byte| byte.is_ascii_uppercase());
    is_valid.then(|| (if has_upper_case { host.to_ascii_lowercase().into() } else { host.into() }, port))
}

/// The patterns, in lower case, of a list that reserves hosts for a namespace.
#[doc(hidden)]
pub fn parse_reservation(list: &str) -> Result<Vec<String>, String> {
    let patterns = list.split(',').map(str::trim).filter(|pattern| !pattern.is_empty());
    let patterns: Vec<String> = patterns.map(str::to_ascii_lowercase).collect();
    patterns.iter().filter(|pattern| *pattern != "*").try_for_each(|pattern| check(pattern))?;
    if patterns.is_empty() {
        Err("expected host names, separated by commas".to_owned())
    } else {
        Ok(patterns)
    }
}

/// Checks a host pattern of a manifest or a flag.
pub fn check(pattern: &str) -> Result<(), String> {
    let name = pattern.strip_prefix("*.").unwrap_or(pattern);
    let is_name = isopod_spec::meta::dns_1123_subdomain_faults(name).is_empty();
    if is_name && name.parse::<std::net::IpAddr>().is_err() {
        return Ok(());
    }
    Err(format!("{pattern:?} is not a lower-case host name such as shop.example.com or *.example.com"))
}
