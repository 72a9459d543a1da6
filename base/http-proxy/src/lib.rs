//! Chooses the proxy for a URL from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, by the rules of Go's `net/http`, which
//! kubectl and Docker follow.

use std::net::IpAddr;

use ipnet::IpNet;

/// The proxy settings of an environment.
#[derive(Clone, Default)]
pub struct Proxies {
    https: Option<String>,
    http: Option<String>,
    no_proxy: String,
}

impl Proxies {
    /// Reads the variables through `variable`. The upper-case name wins, and an empty value counts as unset.
    pub fn new(variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let read = |name: &str| {
            [name, &name.to_ascii_lowercase()]
                .into_iter()
                .find_map(|name| variable(name).filter(|value| !value.is_empty()))
        };
        let url =
            |name| read(name).map(|url| if url.contains("://") { url } else { format!("http://{url}") });
        Proxies {
            https: url("HTTPS_PROXY"),
            http: url("HTTP_PROXY"),
            no_proxy: read("NO_PROXY").unwrap_or_default().to_ascii_lowercase(),
        }
    }

    /// The URLs of the configured proxies. They may contain passwords.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.https.iter().chain(&self.http).map(String::as_str)
    }

    /// The proxy's URL for a request, or `None` for a direct connection. Loopback is always reached directly.
    pub fn select(&self, scheme: &str, host: &str, port: Option<u16>) -> Option<&str> {
        let (proxy, default_port) = match scheme {
            "https" => (self.https.as_deref()?, 443),
            "http" => (self.http.as_deref()?, 80),
            _ => return None,
        };
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        let mut entries = self.no_proxy.split(',').map(str::trim);
        let is_exempt = entries.any(|entry| exempts(entry, &host, address, port.unwrap_or(default_port)));
        (!is_local && !is_exempt).then_some(proxy)
    }
}

/// Whether an entry of `NO_PROXY` matches. One that is malformed matches nothing.
fn exempts(entry: &str, host: &str, address: Option<IpAddr>, port: u16) -> bool {
    if let Ok(range) = entry.parse::<IpNet>() {
        return address.is_some_and(|address| range.contains(&address));
    }
    let name = match entry.rsplit_once(':') {
        Some((name, own_port)) if entry.parse::<IpAddr>().is_err() => {
            if own_port.parse() != Ok(port) {
                return false;
            }
            name.trim_matches(['[', ']'])
        }
        _ => entry,
    };
    if let Ok(own) = name.parse::<IpAddr>() {
        return address == Some(own.to_canonical());
    }
    let matches_name = match name.strip_prefix("*.").or(name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => !name.is_empty() && (host == name || host.ends_with(&format!(".{name}"))),
    };
    entry == "*" || (address.is_none() && matches_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(variables: &[(&str, &str)]) -> Proxies {
        Proxies::new(|name| {
            variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn no_proxy_and_loopback_go_directly() {
        for (no_proxy, host, is_direct) in [
            ("", "api.example", false),
            ("", "LOCALHOST", true),
            ("", "127.0.0.9", true),
            ("", "[::1]", true),
            ("*", "10.0.0.1", true),
            ("x, Example", "api.example", true),
            ("example", "badexample", false),
            ("api.example", "api.example", true),
            (".api.example", "api.example", false),
            ("*.example", "api.example", true),
            ("api.example:6443", "api.example", true),
            ("api.example:443", "api.example", false),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("10.0.0.0/8", "11.1.2.3", false),
            ("10.1.2.3:6443", "10.1.2.3", true),
            ("2.3", "10.1.2.3", false),
            ("fd00::1", "[fd00::1]", true),
            ("[fd00::1]:6443", "[fd00::1]", true),
            (",:,/,<local>", "api.example", false),
        ] {
            let proxies = proxies(&[("HTTPS_PROXY", "http://p:1"), ("no_proxy", no_proxy)]);
            assert_eq!(
                proxies.select("https", host, Some(6443)).is_none(),
                is_direct,
                "{host} with {no_proxy}"
            );
        }
    }

    #[test]
    fn each_scheme_has_its_variable() {
        let proxies = proxies(&[("HTTPS_PROXY", ""), ("https_proxy", "p:1"), ("ALL_PROXY", "q:1")]);
        assert_eq!(proxies.select("https", "a", None), Some("http://p:1"));
        assert_eq!(proxies.select("http", "a", None), None);
    }
}
