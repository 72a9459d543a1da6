//! Rules for the hosts outside the cluster that pods may reach. The default is to deny.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

/// The name by which a pod reaches 127.0.0.1 of its node's machine. Only a rule with this exact name allows it.
pub const NODE_HOST: &str = "host.isopod.internal";

/// What [`NODE_HOST`] resolves to for pods. The proxy translates it; no interface has it.
pub const NODE_HOST_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 1);

/// Whether a host, as in a URI, is [`NODE_HOST`] or its address.
pub fn is_node_host(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    host.eq_ignore_ascii_case(NODE_HOST) || host.parse() == Ok(NODE_HOST_ADDRESS)
}

/// The hosts outside the cluster that pods may reach.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Egress {
    rules: Vec<EgressRule>,
}

/// A host pattern and an optional port: `api.example.com`, `*.example.com:443`, `192.0.2.7:8080`, `[2001:db8::1]`, `*`.
///
/// A name rule never allows a loopback, link-local or unspecified address, whatever the name resolves to. Such an
/// address must be listed explicitly.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EgressRule {
    host: Hosts,
    /// `None` allows any port.
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Hosts {
    Any,
    /// Names that end in this suffix, which includes the leading dot.
    Below(String),
    Name(String),
    Addr(IpAddr),
}

/// A string that is not a valid egress rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an egress rule like api.example.com:443, *.example.com or 192.0.2.7:8080")]
pub struct InvalidEgressRule {
    text: String,
}

impl Egress {
    /// Allows whatever any of these rules allows.
    pub fn new(rules: Vec<EgressRule>) -> Egress {
        Egress { rules }
    }

    /// The rules, in the order in which they were written.
    pub fn rules(&self) -> &[EgressRule] {
        &self.rules
    }

    /// Whether nothing is allowed.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether a connection to this host and port is allowed. The host is as in a URI, without brackets.
    pub fn allows(&self, host: &str, port: u16) -> bool {
        self.rules
            .iter()
            .any(|rule| rule.port.is_none_or(|allowed| allowed == port) && rule.host.matches(host))
    }

    /// Whether some port of this host may be reached.
    pub fn knows(&self, host: &str) -> bool {
        self.rules.iter().any(|rule| rule.host.matches(host))
    }

    /// A warning for each rule that names localhost, which in a pod is the pod itself.
    pub fn warnings(&self) -> Vec<String> {
        let is_localhost = |rule: &&EgressRule| match &rule.host {
            Hosts::Addr(addr) => *addr == Ipv4Addr::LOCALHOST || (addr.is_ipv6() && addr.is_loopback()),
            Hosts::Name(name) => name.eq_ignore_ascii_case("localhost"),
            Hosts::Any | Hosts::Below(_) => false,
        };
        let warning = |rule: &EgressRule| {
            let instead = EgressRule { host: Hosts::Name(NODE_HOST.to_owned()), port: rule.port };
            format!(
                "the egress rule {rule} has no effect, because in a pod that host is the pod itself; to reach the \
                 node's machine, allow and connect to {instead}"
            )
        };
        self.rules.iter().filter(is_localhost).map(warning).collect()
    }

    /// Whether a connection to this address may be made for an allowed name.
    pub fn allows_resolved(addr: IpAddr) -> bool {
        is_outside(addr)
    }
}

impl EgressRule {
    /// The rule without its port: a name, an address without brackets, `*.example.com` or `*`.
    pub fn host(&self) -> String {
        EgressRule { host: self.host.clone(), port: None }.to_string()
    }

    /// The port; `None` allows all.
    pub fn port(&self) -> Option<u16> {
        self.port
    }
}

impl Hosts {
    fn matches(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        if is_node_host(host) {
            return matches!(self, Hosts::Name(name) if is_node_host(name));
        }
        match (self, host.parse::<IpAddr>()) {
            (Hosts::Addr(allowed), Ok(addr)) => *allowed == addr,
            (Hosts::Any, Ok(addr)) => is_outside(addr),
            (Hosts::Any, Err(_)) => true,
            (Hosts::Name(name), Err(_)) => name.eq_ignore_ascii_case(host),
            (Hosts::Below(domain), Err(_)) => {
                host.len() > domain.len()
                    && host
                        .get(host.len() - domain.len()..)
                        .is_some_and(|end| end.eq_ignore_ascii_case(domain))
            }
            (Hosts::Name(_) | Hosts::Below(_), Ok(_)) | (Hosts::Addr(_), Err(_)) => false,
        }
    }
}

/// Whether the address is neither local to this host nor link-local (where cloud metadata services are).
fn is_outside(addr: IpAddr) -> bool {
    match addr.to_canonical() {
        IpAddr::V4(addr) => {
            !(addr.is_loopback() || addr.is_link_local() || addr.is_unspecified() || addr.is_broadcast())
        }
        IpAddr::V6(addr) => !(addr.is_loopback() || addr.is_unicast_link_local() || addr.is_unspecified()),
    }
}

/// Parses comma-separated rules, ignoring the spaces around them.
impl FromStr for Egress {
    type Err = InvalidEgressRule;

    fn from_str(text: &str) -> Result<Egress, InvalidEgressRule> {
        let rules = text.split(',').map(|rule| rule.trim().parse());
        Ok(Egress { rules: rules.collect::<Result<_, _>>()? })
    }
}

impl FromStr for EgressRule {
    type Err = InvalidEgressRule;

    fn from_str(text: &str) -> Result<EgressRule, InvalidEgressRule> {
        parse(text).ok_or_else(|| InvalidEgressRule { text: text.to_owned() })
    }
}

fn parse(text: &str) -> Option<EgressRule> {
    let (host, port) = match text.parse::<IpAddr>() {
        Ok(_) => (text, None),
        Err(_) => match text.rsplit_once(':') {
            Some((host, port)) if !host.ends_with(':') && !port.ends_with(']') => {
                (host, Some(port.parse().ok().filter(|port| *port != 0)?))
            }
            _ => (text, None),
        },
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_name = |name: &str| {
        !name.is_empty()
            && name.split('.').all(|label| {
                !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            })
    };
    let host = match (host, host.strip_prefix("*.")) {
        ("*", _) => Hosts::Any,
        (_, Some(domain)) if is_name(domain) => Hosts::Below(format!(".{domain}")),
        (host, None) => match host.parse() {
            Ok(addr) => Hosts::Addr(addr),
            Err(_) if is_name(host) => Hosts::Name(host.to_owned()),
            Err(_) => return None,
        },
        _ => return None,
    };
    Some(EgressRule { host, port })
}

impl fmt::Display for EgressRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Hosts::Any => write!(f, "*")?,
            Hosts::Below(domain) => write!(f, "*{domain}")?,
            Hosts::Name(name) => write!(f, "{name}")?,
            Hosts::Addr(IpAddr::V6(addr)) if self.port.is_some() => write!(f, "[{addr}]")?,
            Hosts::Addr(addr) => write!(f, "{addr}")?,
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_allow_what_they_name_and_nothing_else() {
        let table = [
            ("api.example.com", "api.example.com", 80, true),
            ("api.example.com", "API.example.com.", 443, true),
            ("api.example.com", "www.example.com", 80, false),
            ("api.example.com:443", "api.example.com", 80, false),
            ("*.example.com", "api.example.com", 80, true),
            ("*.example.com", "a.b.example.com", 80, true),
            ("*.example.com", "example.com", 80, false),
            ("*.example.com", "badexample.com", 80, false),
            ("*", "api.example.com", 80, true),
            ("*", "192.0.2.7", 80, true),
            ("192.0.2.7:8080", "192.0.2.7", 8080, true),
            ("192.0.2.7:8080", "192.0.2.8", 8080, false),
            ("2001:db8::1", "2001:db8::1", 80, true),
            ("[2001:db8::1]:80", "2001:db8::1", 80, true),
            // Loopback and link-local addresses must be listed explicitly.
            ("*", "127.0.0.1", 80, false),
            ("*", "169.254.169.254", 80, false),
            ("*", "::1", 80, false),
            ("*", "::ffff:127.0.0.1", 80, false),
            ("*", "0.0.0.0", 80, false),
            ("127.0.0.1:9000", "127.0.0.1", 9000, true),
            ("*", NODE_HOST, 80, false),
            ("*", "169.254.77.1", 80, false),
            ("*.isopod.internal", "HOST.isopod.internal.", 80, false),
            ("host.isopod.internal:5432", "HOST.isopod.internal.", 5432, true),
            ("host.isopod.internal:5432", "169.254.77.1", 5432, true),
            ("host.isopod.internal:5432", NODE_HOST, 22, false),
        ];
        for (rule, host, port, expected) in table {
            let parsed: EgressRule = rule.parse().unwrap();
            assert_eq!(parsed.to_string(), rule);
            assert_eq!(Egress::new(vec![parsed]).allows(host, port), expected, "{rule}: {host}:{port}");
        }
        assert!(!Egress::default().allows("api.example.com", 80));
    }

    #[test]
    fn several_rules_are_separated_by_commas() {
        let egress: Egress = "api.example.com:443, 192.0.2.7".parse().unwrap();
        assert!(egress.allows("api.example.com", 443) && egress.allows("192.0.2.7", 1));
        assert!(egress.knows("api.example.com") && !egress.knows("example.com"));
        assert!("a,,b".parse::<Egress>().is_err() && "".parse::<Egress>().is_err());
    }

    #[test]
    fn what_is_no_rule_is_refused() {
        for text in ["", "http://a", "a b", "a:0", "a:70000", "*.", "a..b", "*.*.a", "a/b", "[a]b"] {
            assert!(text.parse::<EgressRule>().is_err(), "{text}");
        }
    }
}
