//! Removes hop-by-hop headers (RFC 9110 §7.6) and the caller's credentials from proxied messages.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// The original request path, which Kubernetes passes to pods.
pub(super) const X_FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// Hop-by-hop headers, in addition to those that `Connection` lists.
const HOP_BY_HOP: [HeaderName; 9] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Prefixes of the headers that assert or impersonate an identity.
const IDENTITY_PREFIXES: [&str; 2] = ["impersonate-", "x-remote-"];

/// The headers of a request that a pod may see.
pub(super) fn for_pod(headers: &HeaderMap, upgrades: bool) -> HeaderMap {
    let mut out = headers.clone();
    remove_hop_by_hop(&mut out);
    // This server reads the body, so it has already sent `100 Continue`.
    for name in [header::AUTHORIZATION, header::EXPECT] {
        out.remove(name);
    }
    let of_identity: Vec<HeaderName> = out
        .keys()
        .filter(|name| IDENTITY_PREFIXES.iter().any(|own| name.as_str().starts_with(own)))
        .cloned()
        .collect();
    for name in of_identity {
        out.remove(name);
    }
    // HTML must be uncompressed, so that its links can be rewritten.
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("text/html")) {
        out.remove(header::ACCEPT_ENCODING);
    }
    if let Some(upgrade) = headers.get(header::UPGRADE).filter(|_| upgrades) {
        out.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        out.insert(header::UPGRADE, upgrade.clone());
    }
    out
}

/// Removes hop-by-hop headers.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named: Vec<HeaderName> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    for name in named.iter().chain(&HOP_BY_HOP) {
        headers.remove(name);
    }
}

/// Flattens the headers into name-value pairs.
pub(super) fn listed(headers: HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
    let mut last = None;
    let named = headers.into_iter().filter_map(|(name, value)| {
        last = name.or(last.take());
        Some((last.clone()?, value))
    });
    named.collect()
}

/// Rewrites a pod's redirect to go through `prefix`; `None` if it is external or relative. `hosts` are the host names
/// that the pod may use for itself.
pub(super) fn relocated(location: &str, prefix: &str, hosts: &[Option<&str>]) -> Option<String> {
    let after_scheme = ["http://", "https://", "//"].iter().find_map(|start| location.strip_prefix(start));
    let path = match after_scheme {
        None => location,
        Some(rest) => {
            let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            if !hosts.contains(&Some(host)) {
                return None;
            }
            if path.is_empty() { "/" } else { path }
        }
    };
    let is_below = |path: &str| {
        path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
    };
    match path {
        path if is_below(path) => Some(path.to_owned()),
        path if path.starts_with('/') => Some(format!("{prefix}{path}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pairs = pairs.iter().map(|(name, value)| (*name, *value));
        pairs.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn a_pod_does_not_learn_who_asks() {
        let sent = headers(&[
            ("authorization", "Bearer secret"),
            ("connection", "Upgrade, x-hop"),
            ("cookie", "a=b"),
            ("expect", "100-continue"),
            ("impersonate-extra-scopes", "x"),
            ("impersonate-user", "ann"),
            ("te", "trailers"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "websocket"),
            ("x-hop", "1"),
            ("x-remote-user", "ann"),
        ]);
        assert_eq!(for_pod(&sent, false), headers(&[("cookie", "a=b")]));
        let upgrading = headers(&[("cookie", "a=b"), ("connection", "Upgrade"), ("upgrade", "websocket")]);
        assert_eq!(for_pod(&sent, true), upgrading);
    }

    #[test]
    fn every_value_is_listed() {
        let mut sent = headers(&[("x-a", "1")]);
        sent.append("set-cookie", HeaderValue::from_static("a"));
        sent.append("set-cookie", HeaderValue::from_static("b"));
        let mut names: Vec<String> =
            listed(sent).iter().map(|(name, value)| format!("{name}={value:?}")).collect();
        names.sort_unstable();
        assert_eq!(names, [r#"set-cookie="a""#, r#"set-cookie="b""#, r#"x-a="1""#]);
    }

    #[test]
    fn redirects_of_a_pod_stay_below_its_path() {
        let prefix = "/api/v1/namespaces/a/services/s/proxy";
        let hosts = [Some("localhost:8001"), Some("127.42.0.5:80")];
        for (location, expected) in [
            ("/login?next=/", Some("/api/v1/namespaces/a/services/s/proxy/login?next=/")),
            ("http://127.42.0.5:80/x", Some("/api/v1/namespaces/a/services/s/proxy/x")),
            ("https://localhost:8001", Some("/api/v1/namespaces/a/services/s/proxy/")),
            ("//localhost:8001/x", Some("/api/v1/namespaces/a/services/s/proxy/x")),
            ("/api/v1/namespaces/a/services/s/proxy/x", Some("/api/v1/namespaces/a/services/s/proxy/x")),
            (
                "/api/v1/namespaces/a/services/s/proxy2",
                Some("/api/v1/namespaces/a/services/s/proxy/api/v1/namespaces/a/services/s/proxy2"),
            ),
            ("https://example.org/x", None),
            ("next", None),
            ("?page=2", None),
        ] {
            assert_eq!(relocated(location, prefix, &hosts).as_deref(), expected, "{location}");
        }
    }
}
