//! The request context that verb handlers receive: identity, path, query, headers and body.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Uri, request};
use http_body_util::{BodyExt as _, Full};
use hyper::upgrade::OnUpgrade;
use isopod_auth::Identity;
use isopod_kubelet_client::body::{CollectError, RequestBody, collect, discard};
use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::managed::MANAGER_BYTES_MAX;
use isopod_spec::status::{GroupKind, Status};
use isopod_storage::admission::Notes;
use isopod_storage::objects::{Commit, new_uid};

use super::negotiate::{self, Form, IncludeObject, MediaType};
use super::query::Query;
use super::reply::ResponseOptions;
use super::route;
use crate::fairness::{Quota, Reservation, too_many_requests};

/// Maximum request body size, as upstream.
pub(crate) const BODY_BYTES_MAX: usize = 3 << 20;

/// A body is charged at this multiple of its size while it is decoded, checked and admitted.
const DECODED_GROWTH: usize = 4;

/// Timeout for draining the body of a rejected request. Short, because the sender may be unauthenticated.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Supported media types of request bodies, as listed in a 415 response.
pub(crate) const MEDIA_TYPES: [&str; 3] =
    ["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// One request.
pub(crate) struct Call {
    pub(crate) identity: Arc<Identity>,
    pub(crate) method: Method,
    pub(crate) path: String,
    /// The original URI, for proxying.
    pub(crate) uri: Uri,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    /// The pending connection upgrade, if the client requested one.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// The caller's quota; `None` until the caller is identified.
    pub(crate) quota: Option<Arc<Quota>>,
    /// Warnings about the body, sent with the response.
    pub(crate) warnings: Vec<String>,
    /// Warnings and audit annotations from admission.
    pub(crate) notes: Notes,
    /// Charges the body to the caller's quota until the request completes.
    held: Option<Reservation>,
    body: Body,
    /// Timeout for receiving the body.
    body_timeout: Duration,
}

/// The state of the request body.
enum Body {
    /// Not read yet.
    Unread(RequestBody),
    /// Buffered, and charged to the quota until the request completes.
    Buffered(Bytes),
    /// Consumed by a handler.
    Taken,
}

/// How unknown and duplicate fields of a body are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    Ignore,
    Warn,
    Strict,
}

impl Call {
    pub(crate) fn new(
        identity: Arc<Identity>,
        mut parts: request::Parts,
        body: RequestBody,
        body_timeout: Duration,
    ) -> Call {
        let (mut path, mut query) = (parts.uri.path().to_owned(), Query::parse(parts.uri.query()));
        if parts.method == Method::GET {
            route::modernize(&mut path, &mut query);
        }
        Call {
            upgrade: parts.extensions.remove(),
            identity,
            method: parts.method,
            path,
            query,
            uri: parts.uri,
            headers: parts.headers,
            quota: None,
            warnings: Vec::new(),
            notes: Notes::collecting(),
            held: None,
            body: Body::Unread(body),
            body_timeout,
        }
    }

    /// A header as text.
    pub(crate) fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The client's id for this request, or a fresh one.
    pub(crate) fn audit_id(&self) -> HeaderValue {
        let sent = self.headers.get("audit-id").filter(|value| value.len() <= 64);
        sent.cloned().unwrap_or_else(|| HeaderValue::try_from(new_uid()).expect("a UUID is a header value"))
    }

    /// The client's preferences for encoding the response.
    pub(crate) fn response_options(&self) -> ResponseOptions {
        let agent = self.header(&header::USER_AGENT).unwrap_or_default();
        // These user agents are used interactively, so their output is indented.
        let reads = ["curl/", "Wget/", "Mozilla/5.0"].iter().any(|own| agent.starts_with(own));
        let encodings = self.header(&header::ACCEPT_ENCODING).unwrap_or_default();
        let gzip =
            encodings.split(',').filter_map(|entry| entry.split(';').next()).any(|own| own.trim() == "gzip");
        ResponseOptions {
            pretty: self.query.flag("pretty").unwrap_or(reads),
            gzip,
            head: self.method == Method::HEAD,
        }
    }

    /// The negotiated form of objects in the response; 406 if the client accepts no supported form.
    pub(crate) fn form(&self) -> Result<(Form, IncludeObject), Status> {
        let form = negotiate::object_form(self.header(&header::ACCEPT)).map(|form| self.allowed(form));
        Ok((form.ok_or_else(|| Status::not_acceptable(&negotiate::RESPONSE_TYPES))?, self.included()?))
    }

    /// The negotiated form of watch events; 406 if the client accepts no supported form.
    pub(crate) fn event_form(&self) -> Result<(Form, IncludeObject), Status> {
        let form = negotiate::event_form(self.header(&header::ACCEPT)).map(|form| self.allowed(form));
        Ok((form.ok_or_else(|| Status::not_acceptable(&negotiate::RESPONSE_TYPES[..1]))?, self.included()?))
    }

    /// Reduces metadata to names for nodes, which may request the metadata of objects whose content they must not see.
    fn allowed(&self, form: Form) -> Form {
        match form {
            Form::Partial(meta) if self.identity.node().is_some() => Form::Names(meta),
            _ => form,
        }
    }

    fn included(&self) -> Result<IncludeObject, Status> {
        negotiate::include_object(self.query.get("includeObject")).ok_or_else(|| {
            Status::bad_request("includeObject must be one of None, Metadata and Object".to_owned())
        })
    }

    /// The `dryRun` query parameter: `All`, or absent.
    pub(crate) fn commit(&self) -> Result<Commit, Status> {
        self.commit_by(self.query.all("dryRun"))
    }

    /// Like `commit`, for `dryRun` values from another source. Anything but `All` is Invalid.
    pub(crate) fn commit_by<'a>(&self, values: impl Iterator<Item = &'a str>) -> Result<Commit, Status> {
        let mut commit = Commit::Write;
        for value in values.filter(|value| !value.is_empty()) {
            if value != "All" {
                return Err(self.unsupported("dryRun", value, &["All"]));
            }
            commit = Commit::DryRun;
        }
        Ok(commit)
    }

    /// `fieldValidation`; Warn when absent.
    pub(crate) fn field_validation(&self) -> Result<FieldValidation, Status> {
        match self.query.text("fieldValidation") {
            None | Some("Warn") => Ok(FieldValidation::Warn),
            Some("Ignore") => Ok(FieldValidation::Ignore),
            Some("Strict") => Ok(FieldValidation::Strict),
            Some(other) => Err(self.unsupported("fieldValidation", other, &["", "Ignore", "Strict", "Warn"])),
        }
    }

    /// The error for a write option with an unsupported value.
    fn unsupported(&self, name: &'static str, value: &str, supported: &[&str]) -> Status {
        let mut errors = FieldErrors::new();
        errors.not_supported(&Path::new(name), value, supported);
        Status::invalid(self.options(), "", &errors)
    }

    /// Upstream's kind name for the options of this write.
    fn options(&self) -> GroupKind<'static> {
        let kind = match self.method {
            Method::POST => "CreateOptions",
            Method::PUT => "UpdateOptions",
            Method::DELETE => "DeleteOptions",
            _ => "PatchOptions",
        };
        GroupKind { group: "meta.k8s.io", kind }
    }

    /// The field manager of the write: the one that the request names, else the client's program name.
    pub(crate) fn field_manager(&self) -> Result<String, Status> {
        let Some(named) = self.query.text("fieldManager") else {
            let agent = self.header(&header::USER_AGENT).unwrap_or_default();
            return Ok(of_agent(agent));
        };
        let mut errors = FieldErrors::new();
        if named.len() > MANAGER_BYTES_MAX {
            errors.too_long(&MANAGER, MANAGER_BYTES_MAX);
        }
        if let Some((position, found)) = named.char_indices().find(|(_, found)| found.is_control()) {
            let code = u32::from(found);
            let detail = format!("invalid character U+{code:04X} (at position {position})");
            errors.invalid(&MANAGER, named, &detail);
        }
        match errors.is_empty() {
            true => Ok(named.to_owned()),
            false => Err(Status::invalid(self.options(), "", &errors)),
        }
    }

    /// The body's media type from `Content-Type`; 415 if it is unsupported.
    pub(crate) fn media_type(&self) -> Result<MediaType, Status> {
        negotiate::media_type(self.header(&header::CONTENT_TYPE))
            .ok_or_else(|| Status::unsupported_media_type(&MEDIA_TYPES))
    }

    /// Buffers the body, subject to the size limit, the timeout and the caller's quota.
    pub(crate) async fn fetch_body(&mut self) -> Result<(), Status> {
        if !matches!(self.body, Body::Unread(_)) {
            return Ok(());
        }
        let Body::Unread(mut body) = std::mem::replace(&mut self.body, Body::Taken) else { return Ok(()) };
        let announced = self.header(&header::CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
        if announced.is_some_and(|length| length > BODY_BYTES_MAX as u64) {
            // A client that sent `Expect` has not sent the body yet, so there is nothing to drain.
            if !self.headers.contains_key(header::EXPECT) {
                let _ = tokio::time::timeout(self.body_timeout, discard(&mut body)).await;
            }
            return Err(Status::too_large(BODY_BYTES_MAX));
        }
        let mut held = self.quota.as_ref().map(|quota| quota.hold(0));
        let collected = collect(body, BODY_BYTES_MAX, |bytes| match &mut held {
            Some(held) => held.grow(bytes * DECODED_GROWTH),
            None => true,
        });
        let bytes = match tokio::time::timeout(self.body_timeout, collected).await {
            Ok(Ok(bytes)) => bytes,
            Ok(Err(CollectError::TooLarge)) => return Err(Status::too_large(BODY_BYTES_MAX)),
            Ok(Err(CollectError::NoRoom)) => {
                return Err(too_many_requests("request bodies exceed the memory limit"));
            }
            Ok(Err(CollectError::Broken(error))) => {
                return Err(Status::bad_request(format!("failed to read the request body: {error}")));
            }
            Err(_) => return Err(Status::timeout("timed out reading the request body", 1)),
        };
        (self.held, self.body) = (held, Body::Buffered(bytes));
        Ok(())
    }

    /// Drains an unread body, so that the connection can be reused.
    pub(crate) async fn discard_body(&mut self) {
        // A client that sent `Expect` has not sent the body yet, so there is nothing to drain.
        if let Body::Unread(body) = &mut self.body
            && !self.headers.contains_key(header::EXPECT)
        {
            let _ = tokio::time::timeout(self.body_timeout.min(DISCARD_TIMEOUT), discard(body)).await;
        }
    }

    /// The body as a stream, for proxying. A second call returns an empty body.
    pub(crate) fn take_body(&mut self) -> RequestBody {
        let whole = |bytes| Full::new(bytes).map_err(|never| match never {}).boxed();
        match std::mem::replace(&mut self.body, Body::Taken) {
            Body::Unread(body) => body,
            Body::Buffered(bytes) => whole(bytes),
            Body::Taken => whole(Bytes::new()),
        }
    }

    /// The whole body. A second call returns an empty body.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, Status> {
        self.fetch_body().await?;
        match std::mem::replace(&mut self.body, Body::Taken) {
            Body::Buffered(bytes) => {
                isopod_audit::current::request_body(&bytes);
                Ok(bytes)
            }
            Body::Unread(_) | Body::Taken => Ok(Bytes::new()),
        }
    }
}

const MANAGER: Path<'static> = Path::new("fieldManager");

/// The program name in a `User-Agent`: the part before the first slash.
fn of_agent(agent: &str) -> String {
    let mut name = String::new();
    for character in agent.split('/').next().unwrap_or_default().chars().filter(|found| !found.is_control()) {
        if name.len() + character.len_utf8() > MANAGER_BYTES_MAX {
            break;
        }
        name.push(character);
    }
    if name.is_empty() { "unknown".to_owned() } else { name }
}
