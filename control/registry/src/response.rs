//! Builds the registry's responses, and reads queries and `Range` headers.

use std::ops::Range;

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use serde_json::Value;

use crate::Body;
use crate::error::{Error, whole};
use crate::reference::{Digest, RepositoryName};

pub(crate) const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// Maximum number of names in one page of tags or repositories.
const PAGE_MAX: usize = 1000;

/// One page of a list, with a link to the `next` (RFC 5988).
pub(crate) fn page(list: &Value, next: Option<String>) -> Response<Body> {
    let mut response = json(list);
    response.headers_mut().extend(next.map(|next| (header::LINK, text(&format!("<{next}>; rel=\"next\"")))));
    response
}

pub(crate) fn upload(status: StatusCode, name: &RepositoryName, id: &str, length: u64) -> Response<Body> {
    let mut response = empty(status);
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, text(&format!("/v2/{}/blobs/uploads/{id}", name.as_str())));
    headers.insert(header::RANGE, text(&format!("0-{}", length.saturating_sub(1))));
    headers.insert("docker-upload-uuid", text(id));
    response
}

/// `kind` is `blobs` or `manifests`.
pub(crate) fn created(name: &RepositoryName, kind: &str, digest: &Digest) -> Response<Body> {
    let mut response = empty(StatusCode::CREATED);
    response.headers_mut().insert(header::LOCATION, text(&format!("/v2/{}/{kind}/{digest}", name.as_str())));
    response.headers_mut().insert(CONTENT_DIGEST, text(digest.as_str()));
    response
}

pub(crate) fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(whole(Bytes::new()));
    *response.status_mut() = status;
    response
}

pub(crate) fn json(value: &Value) -> Response<Body> {
    let mut response = Response::new(whole(value.to_string()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// A header value from text validated as plain ASCII, or from a client's own media type.
pub(crate) fn text(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).unwrap_or_else(|_| HeaderValue::from_static("application/octet-stream"))
}

/// The bytes that a `Range` header selects of `length` (RFC 9110 §14.1.2); empty if it cannot be satisfied. `None` for
/// a header that is to be ignored: a malformed one, another unit, or several ranges.
pub(crate) fn byte_range(header: &str, length: u64) -> Option<Range<u64>> {
    let (first, last) = header.strip_prefix("bytes=")?.trim().split_once('-')?;
    if first.is_empty() {
        return Some(length.saturating_sub(last.parse().ok()?)..length);
    }
    let first: u64 = first.parse().ok()?;
    let last: u64 = if last.is_empty() { u64::MAX } else { last.parse().ok()? };
    (first <= last).then(|| first.min(length)..last.saturating_add(1).min(length))
}

/// A query string, read by name.
#[derive(Clone, Copy)]
pub(crate) struct Query<'a>(pub(crate) &'a str);

impl Query<'_> {
    pub(crate) fn get(self, name: &str) -> Option<String> {
        form_urlencoded::parse(self.0.as_bytes())
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.into_owned())
    }

    pub(crate) fn is_true(self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value != "false")
    }

    pub(crate) fn digest(self) -> Result<Option<Digest>, Error> {
        self.get("digest").map(|digest| Digest::parse(&digest)).transpose()
    }

    pub(crate) fn repository(self) -> Result<Option<RepositoryName>, Error> {
        self.get("repository").map(|name| RepositoryName::parse(&name)).transpose()
    }

    /// `n` items after `last`, and if there are more, the URL of the next page at `path`.
    pub(crate) fn page<T>(
        self,
        path: &str,
        mut items: Vec<T>,
        name: fn(&T) -> &str,
    ) -> (Vec<T>, Option<String>) {
        let most = self.get("n").and_then(|n| n.parse().ok()).unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let last = self.get("last").unwrap_or_default();
        items.retain(|item| name(item) > last.as_str());
        let has_more = items.len() > most;
        items.truncate(most);
        let next = items.last().filter(|_| has_more).map(|last| self.continued(path, name(last)));
        (items, next)
    }

    /// The same query at `path`, for the items after `last`.
    pub(crate) fn continued(self, path: &str, last: &str) -> String {
        let others = form_urlencoded::parse(self.0.as_bytes()).filter(|(key, _)| key != "last");
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(others)
            .append_pair("last", last)
            .finish();
        format!("{path}?{query}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_rfc_9110() {
        for (header, expected) in [
            ("bytes=0-3", Some(0..4)),
            ("bytes=4-", Some(4..10)),
            ("bytes=4-99", Some(4..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-99", Some(0..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=-0", Some(10..10)),
            ("bytes=5-2", None),
            ("bytes=0-1,4-5", None),
            ("bytes=-", None),
            ("lines=0-1", None),
        ] {
            assert_eq!(byte_range(header, 10), expected, "{header}");
        }
    }
}
