//! The rules of `allowed_outbound_hosts`.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::IpNet;

/// The host by which a component sends requests to its own application's routes.
pub const SELF: &str = "self.alt";
/// The host suffix, after a component's ID, by which other components call it.
pub const INTERNAL: &str = ".spin.internal";

/// `SCHEME://HOST[:PORT]`, where each part may be `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    scheme: String,
    /// `*`, `*.domain`, a name, an address or a range of addresses.
    host: String,
    /// `None`: the default port of the request's scheme.
    ports: Option<RangeInclusive<u16>>,
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("{text:?} in allowed_outbound_hosts must have the form SCHEME://HOST[:PORT]");
        let (scheme, rest) = text.trim().split_once("://").ok_or_else(invalid)?;
        let rest = rest.trim_end_matches('/');
        // The colons of an IPv6 address or range do not start a port.
        let split = rest.rsplit_once(':').filter(|(_, port)| !port.contains([']', '/']));
        let (host, port) = split.map_or((rest, None), |(host, port)| (host, Some(port)));
        let ports = port.map(|port| parse_ports(port).ok_or_else(invalid)).transpose()?;
        let host = host.replace(['[', ']'], "").to_ascii_lowercase();
        let is_name = |name: &str| !name.is_empty() && !name.contains(['*', '/', ' ', ',', '{']);
        let is_host =
            host == "*" || is_name(host.strip_prefix("*.").unwrap_or(&host)) || host.parse::<IpNet>().is_ok();
        if !is_host || (ports.is_none() && scheme != "*" && default_port(scheme).is_none()) {
            return Err(invalid());
        }
        let host = if host == "self" { SELF.to_owned() } else { host };
        Ok(Self { scheme: scheme.to_ascii_lowercase(), host, ports })
    }
}

fn parse_ports(text: &str) -> Option<RangeInclusive<u16>> {
    match text.split_once("..") {
        _ if text == "*" => Some(0..=u16::MAX),
        Some((first, end)) => Some(first.parse().ok()?..=end.parse::<u16>().ok()?.checked_sub(1)?),
        None => text.parse().ok().map(|port| port..=port),
    }
}

/// The port that a URL of this scheme means when it names none.
pub fn default_port(scheme: &str) -> Option<u16> {
    Some(match scheme {
        "http" => 80,
        "https" => 443,
        "redis" | "rediss" => 6379,
        "postgres" => 5432,
        "mysql" => 3306,
        "mqtt" => 1883,
        _ => return None,
    })
}

impl Rule {
    /// Whether it allows a connection. `host` has no brackets.
    pub fn allows(&self, scheme: &str, host: &str, port: u16) -> bool {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        // Calls inside the application have no transport, so neither scheme nor port.
        if host == SELF || host.ends_with(INTERNAL) {
            return self.allows_host(&host);
        }
        (self.scheme == "*" || self.scheme == scheme)
            && self.allows_port(scheme, port)
            && self.allows_host(&host)
    }

    /// Whether it allows a connection to `port` of some host by another protocol than HTTP.
    pub fn allows_socket(&self, port: u16) -> bool {
        let schemes = [self.scheme.as_str(), "redis", "postgres"];
        !self.scheme.starts_with("http")
            && !self.is_internal()
            && schemes[..if self.scheme == "*" { 3 } else { 1 }]
                .iter()
                .any(|scheme| self.allows_port(scheme, port))
    }

    /// The rule of the annotation `isopod.dev/egress` that this one needs, if one is needed and can express it.
    pub fn egress_rule(&self) -> Option<String> {
        if self.is_internal() || self.host.contains('/') {
            return None;
        }
        let port = match &self.ports {
            Some(ports) => (ports.start() == ports.end()).then(|| *ports.start()),
            None => default_port(&self.scheme),
        };
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        Some(port.map_or_else(|| host.clone(), |port| format!("{host}:{port}")))
    }

    fn is_internal(&self) -> bool {
        self.host == SELF || self.host.ends_with(INTERNAL)
    }

    fn allows_port(&self, scheme: &str, port: u16) -> bool {
        self.ports.as_ref().map_or_else(|| default_port(scheme) == Some(port), |ports| ports.contains(&port))
    }

    fn allows_host(&self, host: &str) -> bool {
        if let (Ok(range), Ok(address)) = (self.host.parse::<IpNet>(), host.parse::<IpAddr>()) {
            return range.contains(&address);
        }
        self.host.strip_prefix('*').map_or(self.host == host, |suffix| host.ends_with(suffix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_allows_only_what_it_names() {
        for (rule, scheme, host, port, expected) in [
            ("https://example.com", "https", "Example.com", 443, true),
            ("https://example.com", "http", "example.com", 443, false),
            ("https://example.com", "https", "example.com", 8443, false),
            ("https://example.com", "https", "a.example.com", 443, false),
            ("https://*.example.com", "https", "a.example.com", 443, true),
            ("https://*.example.com", "https", "badexample.com", 443, false),
            ("*://example.com", "redis", "example.com", 6379, true),
            ("*://*:*", "postgres", "db", 1, true),
            ("*://192.0.2.0/24:80..82", "tcp", "192.0.2.7", 81, true),
            ("*://192.0.2.0/24:80..82", "tcp", "192.0.2.7", 82, false),
            ("http://[2001:db8::1]", "http", "2001:db8::1", 80, true),
            ("http://self", "https", SELF, 443, true),
            ("http://*.spin.internal", "http", "cart.spin.internal", 80, true),
            ("http://cart.spin.internal", "http", "admin.spin.internal", 80, false),
        ] {
            assert_eq!(
                rule.parse::<Rule>().unwrap().allows(scheme, host, port),
                expected,
                "{rule} {host}:{port}"
            );
        }
        for invalid in ["example.com", "https://", "https://a/path", "https://a:b", "tcp://a", "https://a*b"]
        {
            assert!(invalid.parse::<Rule>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn rules_translate_to_egress_rules_and_sockets() {
        let rule = |text: &str| text.parse::<Rule>().unwrap();
        assert_eq!(rule("https://*.example.com").egress_rule().unwrap(), "*.example.com:443");
        assert_eq!(rule("*://*:*").egress_rule().unwrap(), "*");
        assert_eq!(rule("http://self").egress_rule(), None);
        assert!(rule("redis://cache").allows_socket(6379) && !rule("redis://cache").allows_socket(22));
        assert!(!rule("https://*:*").allows_socket(443));
    }
}
