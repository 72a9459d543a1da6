//! The string formats that are validated; others are only informational.
//!
//! The list is that of `pkg/apiserver/validation/formats.go`. Number formats are not validated.

use std::net::{IpAddr, Ipv6Addr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::civil::Date;

use crate::duration::duration_nanos;
use crate::meta;

/// Whether `text` matches the format; true for unknown formats.
pub(in super::super) fn matches(format: &str, text: &str) -> bool {
    match format {
        "date-time" | "datetime" => is_date_time(text),
        "date" => text.len() == 10 && text.parse::<Date>().is_ok(),
        "ipv4" => text.contains('.') && without_zeros(text).parse::<IpAddr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => crate::cidr::parse(&without_zeros(text)).is_some(),
        "mac" => is_mac(text),
        "uuid" => is_uuid(text, None),
        "uuid3" => is_uuid(text, Some('3')),
        "uuid4" => is_uuid(text, Some('4')),
        "uuid5" => is_uuid(text, Some('5')),
        "byte" => STANDARD.decode(text).is_ok(),
        "uri" => is_uri(text),
        "email" => is_email(text),
        "hostname" => meta::dns_1123_subdomain_faults(&text.to_lowercase()).is_empty(),
        "duration" => duration_nanos(text).is_some(),
        "hexcolor" => is_hex_color(text),
        "k8s-short-name" => meta::dns_1123_label_faults(text).is_empty(),
        "k8s-long-name" => meta::dns_1123_subdomain_faults(text).is_empty(),
        _ => true,
    }
}

/// RFC 3339 §5.6 without leap seconds, as Go parses it.
fn is_date_time(text: &str) -> bool {
    let Some((date, time)) = text.split_once(['T', 't']) else { return false };
    let Some((time, offset)) = time.find(['Z', 'z', '+', '-']).map(|at| time.split_at(at)) else {
        return false;
    };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_clock = |text: &str, ends: &[&str]| {
        let is_below = |(part, end): (&str, &&str)| part.len() == 2 && is_digits(part) && part < *end;
        text.split(':').count() == ends.len() && text.split(':').zip(ends).all(is_below)
    };
    matches("date", date)
        && is_clock(time, &["24", "60", "60"])
        && is_digits(fraction)
        && offset.strip_prefix(['+', '-']).map_or(offset.len() == 1, |offset| is_clock(offset, &["24", "60"]))
}

/// Strips leading zeros from the dotted numbers of an address.
fn without_zeros(text: &str) -> String {
    let numbers = text.split('.').map(|mut number| {
        while let [b'0', b'0'..=b'9', ..] = number.as_bytes() {
            number = &number[1..];
        }
        number
    });
    numbers.collect::<Vec<_>>().join(".")
}

fn is_mac(text: &str) -> bool {
    let separator = if text.contains('-') { '-' } else { ':' };
    let mut parts = text.split(separator);
    let is_byte = |part: &str| part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    parts.clone().count() == 6 && parts.all(is_byte)
}

fn is_uuid(text: &str, version: Option<char>) -> bool {
    let has_version = version.is_none_or(|version| text.chars().nth(14) == Some(version));
    matches!(text.len(), 32 | 36) && has_version && uuid::Uuid::try_parse(text).is_ok()
}

/// A scheme and something after it.
fn is_uri(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return text.starts_with('/') };
    let mut letters = scheme.chars();
    letters.next().is_some_and(|first| first.is_ascii_alphabetic())
        && letters.all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter))
        && !rest.is_empty()
        && !rest.contains(char::is_whitespace)
}

/// An address, or a name and an address in angle brackets.
fn is_email(text: &str) -> bool {
    let text = text.strip_suffix('>').and_then(|named| named.rsplit_once('<')).map_or(text, |(_, own)| own);
    let Some((user, host)) = text.rsplit_once('@') else { return false };
    !user.is_empty() && !user.contains(char::is_whitespace) && !host.is_empty() && !host.contains([' ', '@'])
}

fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_of_a_format_or_not() {
        for (format, good, bad) in [
            ("date-time", "2026-01-01T00:00:00Z", "2026-01-01"),
            ("date-time", "9999-12-31T23:59:59.5+01:00", "2026-01-01 00:00:00Z"),
            ("date-time", "2026-01-01t00:00:00z", "2026-01-01T00:00Z"),
            ("date-time", "2026-01-01T00:00:00-00:30", "2026-01-01T00:00:00+0100"),
            ("date-time", "2026-01-01T23:59:59Z", "2026-01-01T23:59:60Z"),
            ("date", "2026-01-01", "2026-13-01"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("ipv4", "01.2.3.004", "01.2.3"),
            ("ipv4", "::ffff:1.2.3.4", "::1"),
            ("cidr", "01.2.3.0/8", "01.2.3.0"),
            ("email", "A B <a@b.c>", "A <b.c>"),
            ("ipv6", "fe80::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("mac", "00:1b:44:11:3a:b7", "00:1b:44:11:3a"),
            ("uuid", "6ba7b810-9dad-11d1-80b4-00c04fd430c8", "6ba7b810"),
            ("uuid4", "9b2f1d0e-8f5a-4c1c-9b7e-2f3c1d0e8f5a", "6ba7b810-9dad-11d1-80b4-00c04fd430c8"),
            ("byte", "aGVsbG8=", "a"),
            ("uri", "https://example.com/a", "example com"),
            ("email", "a@example.com", "example.com"),
            ("hostname", "a.example.com", "a_b"),
            ("duration", "1h30m0.5s", "1 year"),
            ("duration", "3 weeks 2d", "d"),
            ("hexcolor", "#a0b1c2", "#a0b1c"),
            ("k8s-short-name", "a-b", "a.b"),
        ] {
            assert!(matches(format, good), "{format}: {good}");
            assert!(!matches(format, bad), "{format}: {bad}");
        }
        assert!(matches("password", "anything"));
        assert_eq!(duration_nanos("1h30m"), Some(5_400_000_000_000));
        assert_eq!(duration_nanos("-1.5ms"), Some(-1_500_000));
        for text in ["", "-", "1", "h", "1h2"] {
            assert_eq!(duration_nanos(text), None, "{text}");
        }
    }
}
