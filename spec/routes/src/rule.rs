//! A compiled rule: which requests it matches, and what is done with them.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::object::Id;
use crate::path;

/// One match of an Ingress or an HTTPRoute.
#[derive(Debug)]
pub struct Rule {
    /// The object that it comes from.
    pub source: Id,
    /// The requests that it applies to.
    pub matcher: Match,
    /// What happens to them.
    pub action: Arc<Action>,
}

/// Conditions on a request, all of which must hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub(crate) path: PathMatch,
    pub(crate) method: Option<Method>,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) query: Vec<(String, String)>,
}

/// Paths are canonical, and a prefix has no final slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathMatch {
    Exact(Box<str>),
    Prefix(Box<str>),
    /// An Ingress's default backend.
    Any,
}

impl PathMatch {
    pub(crate) fn new(text: &str, is_exact: bool) -> Result<PathMatch, String> {
        let invalid = |why| format!("the path {text:?} {why}");
        if !text.starts_with('/') {
            return Err(invalid("does not begin with a slash"));
        }
        let canonical = path::canonical(text).map_err(invalid)?;
        path::lenient(&canonical).map_err(invalid)?;
        Ok(match is_exact {
            true => PathMatch::Exact((*canonical).into()),
            false => PathMatch::Prefix(canonical.trim_end_matches('/').into()),
        })
    }

    fn matches(&self, path: &str) -> bool {
        match self {
            PathMatch::Exact(exact) => **exact == *path,
            PathMatch::Prefix(prefix) => path::has_prefix(path, prefix),
            PathMatch::Any => true,
        }
    }
}

impl Match {
    pub(crate) fn of_path(path: PathMatch) -> Match {
        Match { path, method: None, headers: Vec::new(), query: Vec::new() }
    }

    pub(crate) fn matches(&self, method: &Method, path: &str, query: &str, headers: &HeaderMap) -> bool {
        let has_parameter = |(name, value): &(String, String)| {
            let first = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name);
            first.is_some_and(|(_, found)| found == *value)
        };
        self.path.matches(path)
            && self.method.as_ref().is_none_or(|wanted| wanted == method)
            && self
                .headers
                .iter()
                .all(|(name, value)| headers.get_all(name).iter().any(|found| found == value))
            && self.query.iter().all(has_parameter)
    }

    /// Whether it matches every request that `other` matches.
    pub(crate) fn covers(&self, other: &Match) -> bool {
        let covers_path = match (&self.path, &other.path) {
            (own, PathMatch::Exact(path)) => own.matches(path),
            (PathMatch::Exact(_), _) => false,
            (own, PathMatch::Prefix(prefix)) => own.matches(prefix),
            (own, PathMatch::Any) => own.matches(""),
        };
        covers_path
            && (self.method.is_none() || self.method == other.method)
            && self.headers.iter().all(|header| other.headers.contains(header))
            && self.query.iter().all(|parameter| other.query.contains(parameter))
    }

    /// Sorts more specific matches first, as the Gateway API defines it.
    pub(crate) fn precedence(&self) -> Reverse<(u8, usize, bool, usize, usize)> {
        let (rank, length) = match &self.path {
            PathMatch::Exact(path) => (2, path.len()),
            PathMatch::Prefix(prefix) => (1, prefix.len()),
            PathMatch::Any => (0, 0),
        };
        Reverse((rank, length, self.method.is_some(), self.headers.len(), self.query.len()))
    }
}

impl fmt::Display for Match {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            PathMatch::Exact(path) => write!(f, "path {path}")?,
            PathMatch::Prefix(prefix) => {
                write!(f, "path prefix {}", if prefix.is_empty() { "/" } else { prefix })?
            }
            PathMatch::Any => f.write_str("default backend")?,
        }
        self.method.iter().try_for_each(|method| write!(f, ", method {method}"))?;
        self.headers.iter().try_for_each(|(name, value)| write!(f, ", header {name}: {value:?}"))?;
        self.query.iter().try_for_each(|(name, value)| write!(f, ", query {name}={value}"))
    }
}

/// What is done with a matching request.
#[derive(Clone, Debug, Default)]
pub struct Action {
    /// The backends to choose from.
    pub backends: Vec<Weighted>,
    /// Changes to headers.
    pub edits: Edits,
    /// Changes to the host and path of the forwarded request, or of the redirect's target.
    pub rewrite: Rewrite,
    /// Responds with a redirect instead of forwarding.
    pub redirect: Option<Redirect>,
    /// The limit for the whole response.
    pub timeout: Option<Duration>,
}

impl Action {
    /// Picks a backend by weight. `None` if all weights are zero.
    pub fn pick(&self, random: impl FnOnce() -> u64) -> Option<&Weighted> {
        if let [only] = self.backends.as_slice() {
            return (only.weight > 0).then_some(only);
        }
        let total: u64 = self.backends.iter().map(|backend| u64::from(backend.weight)).sum();
        let (point, mut end) = (random().checked_rem(total)?, 0);
        self.backends.iter().find(|backend| {
            end += u64::from(backend.weight);
            point < end
        })
    }
}

/// One of a rule's backends.
#[derive(Clone, Debug)]
pub struct Weighted {
    /// `None` if the reference is invalid: its share of the requests gets status 500.
    pub backend: Option<Backend>,
    /// Its share, relative to the others.
    pub weight: u32,
    /// Changes to headers, applied after the rule's.
    pub edits: Edits,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backend {
    /// The Service.
    pub service: Id,
    /// Its port.
    pub port: Port,
}

/// A Service port, by number or by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Port {
    /// Its `port`.
    Number(u16),
    /// Its `name`.
    Name(Arc<str>),
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Port::Number(number) => write!(f, "{number}"),
            Port::Name(name) => f.write_str(name),
        }
    }
}

/// Changes to the headers of a request and of its response.
#[derive(Clone, Debug, Default)]
pub struct Edits {
    pub(crate) request: Vec<Edit>,
    pub(crate) response: Vec<Edit>,
}

#[derive(Clone, Debug)]
pub(crate) enum Edit {
    Set(HeaderName, HeaderValue),
    Add(HeaderName, HeaderValue),
    Remove(HeaderName),
}

impl Edits {
    /// Changes the headers of a request.
    pub fn apply_to_request(&self, headers: &mut HeaderMap) {
        apply(&self.request, headers);
    }

    /// Changes the headers of a response.
    pub fn apply_to_response(&self, headers: &mut HeaderMap) {
        apply(&self.response, headers);
    }
}

/// The fallible methods keep a header map that a backend has filled to its limit from causing a panic.
fn apply(edits: &[Edit], headers: &mut HeaderMap) {
    for edit in edits {
        match edit {
            Edit::Set(name, value) => _ = headers.try_insert(name, value.clone()),
            Edit::Add(name, value) => _ = headers.try_append(name, value.clone()),
            Edit::Remove(name) => _ = headers.remove(name),
        }
    }
}

/// Replaces parts of a URL.
#[derive(Clone, Debug, Default)]
pub struct Rewrite {
    /// The new host name.
    pub host: Option<Box<str>>,
    pub(crate) path: Option<PathRewrite>,
}

#[derive(Clone, Debug)]
pub(crate) enum PathRewrite {
    Full(Box<str>),
    Prefix(Box<str>),
}

impl Rule {
    /// The replacement for the path of a matching request, if the rule has one.
    pub fn rewritten_path(&self, path: &str) -> Option<String> {
        let rewritten = match (self.action.rewrite.path.as_ref()?, &self.matcher.path) {
            (PathRewrite::Prefix(replacement), PathMatch::Prefix(prefix)) => {
                // By segments, since the request may spell the prefix with other escapes.
                let end = path.match_indices('/').nth(prefix.matches('/').count());
                format!("{}{}", replacement.trim_end_matches('/'), end.map_or("", |(at, _)| &path[at..]))
            }
            (PathRewrite::Full(replacement) | PathRewrite::Prefix(replacement), _) => replacement.to_string(),
        };
        Some(if rewritten.is_empty() { "/".to_owned() } else { rewritten })
    }
}

/// The parts of a redirect besides its [`Rewrite`].
#[derive(Clone, Copy, Debug)]
pub struct Redirect {
    /// The response's status.
    pub status: StatusCode,
    /// Whether the target uses HTTPS; `None` keeps the request's scheme.
    pub https: Option<bool>,
    /// The target's port.
    pub port: Option<u16>,
}
