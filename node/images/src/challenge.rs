//! Reads the Bearer challenge from a registry's `WWW-Authenticate` headers (RFC 9110 §11.6.1).

/// `Bearer realm="…",service="…"`.
#[derive(Debug, PartialEq)]
pub(crate) struct Challenge<'a> {
    pub(crate) realm: &'a str,
    pub(crate) service: Option<&'a str>,
}

impl<'a> Challenge<'a> {
    /// `None` if the header, which may list several challenges, has only other schemes.
    pub(crate) fn parse(header: &'a str) -> Option<Self> {
        let mut is_quoted = false;
        let items = header.split(|character| {
            is_quoted ^= character == '"';
            character == ',' && !is_quoted
        });
        let (mut is_bearer, mut realm, mut service) = (false, None, None);
        for item in items {
            let (head, value) = item.split_once('=').unwrap_or((item, ""));
            let name = match head.trim().split_once(' ') {
                Some((scheme, name)) => {
                    is_bearer = scheme.eq_ignore_ascii_case("bearer");
                    name.trim()
                }
                None => head.trim(),
            };
            let value = value.trim();
            let value = value.strip_prefix('"').map_or(Some(value), |rest| rest.strip_suffix('"'));
            match name.to_ascii_lowercase().as_str() {
                "realm" if is_bearer => realm = value,
                "service" if is_bearer => service = value,
                _ => {}
            }
        }
        Some(Self { realm: realm?, service })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_understood() {
        for (header, realm, service) in [
            (
                r#"Bearer realm="https://a/t?a=b", service="r, s",scope="repository:x:pull""#,
                "https://a/t?a=b",
                Some("r, s"),
            ),
            (r#"bearer realm="b""#, "b", None),
            (r#"Basic realm="x", Bearer realm="b",Service=s, Other realm="y""#, "b", Some("s")),
        ] {
            assert_eq!(Challenge::parse(header), Some(Challenge { realm, service }), "{header}");
        }
        for other in ["", "Basic realm=\"x\"", "Bearer", "Bearer realm=\"open", "Bearer service=\"s\""] {
            assert_eq!(Challenge::parse(other), None, "{other}");
        }
    }
}
