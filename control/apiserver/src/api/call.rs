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

/// Largest request body: upstream's bound.
pub(crate) const BODY_BYTES_MAX: usize = 3 << 20;

/// A body counts as so many times its size while it is decoded, checked and admitted.
const DECODED_GROWTH: usize = 4;

/// So long does a refusal wait for the body: its sender may be anybody.
const DISCARDED_WITHIN: Duration = Duration::from_secs(1);

/// Media types of request bodies, as 415 lists them.
pub(crate) const MEDIA_TYPES: [&str; 3] =
    ["application/json", "application/yaml", "application/vnd.kubernetes.protobuf"];

/// One request.
pub(crate) struct Call {
    pub(crate) identity: Arc<Identity>,
    pub(crate) method: Method,
    pub(crate) path: String,
    /// As it was sent, for those who hand it on.
    pub(crate) uri: Uri,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    /// The connection, where the client asks to take it over.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// What is held for the caller; `None` until it is known who that is.
    pub(crate) quota: Option<Arc<Quota>>,
    /// What the caller is to be told of its body, with the answer.
    pub(crate) warnings: Vec<String>,
    /// Warnings and audit annotations from admission.
    pub(crate) notes: Notes,
    /// The body, counted until the request is answered.
    held: Option<Reservation>,
    body: Body,
    /// Time in which the body must have arrived.
    body_within: Duration,
}

/// How far a body has come.
enum Body {
    /// Nobody has asked for it.
    Unread(RequestBody),
    /// It is here, and counts as held until the request is answered.
    Here(Bytes),
    /// It was handed out.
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
        body_within: Duration,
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
            body_within,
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

    /// How the client wants its answer.
    pub(crate) fn response_options(&self) -> ResponseOptions {
        let agent = self.header(&header::USER_AGENT).unwrap_or_default();
        // People who look with these want to read.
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

    /// The form in which objects are answered; 406 when there is none that the client takes.
    pub(crate) fn form(&self) -> Result<(Form, IncludeObject), Status> {
        let form = negotiate::object_form(self.header(&header::ACCEPT)).map(|form| self.allowed(form));
        Ok((form.ok_or_else(|| Status::not_acceptable(&negotiate::ANSWERS))?, self.included()?))
    }

    /// The form in which events about objects are sent; 406 when there is none that the client takes.
    pub(crate) fn event_form(&self) -> Result<(Form, IncludeObject), Status> {
        let form = negotiate::event_form(self.header(&header::ACCEPT)).map(|form| self.allowed(form));
        Ok((form.ok_or_else(|| Status::not_acceptable(&negotiate::ANSWERS[..1]))?, self.included()?))
    }

    /// A node may ask for the metadata of objects whose content it must not see.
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

    /// `dryRun` of the query: `All`, or nothing.
    pub(crate) fn commit(&self) -> Result<Commit, Status> {
        self.commit_by(self.query.all("dryRun"))
    }

    /// The same by values that came elsewhere; anything but `All` is Invalid.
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

    /// An option of the write that has none of its values.
    fn unsupported(&self, name: &'static str, value: &str, supported: &[&str]) -> Status {
        let mut errors = FieldErrors::new();
        errors.not_supported(&Path::new(name), value, supported);
        Status::invalid(self.options(), "", &errors)
    }

    /// What upstream calls the options of such a write.
    fn options(&self) -> GroupKind<'static> {
        let kind = match self.method {
            Method::POST => "CreateOptions",
            Method::PUT => "UpdateOptions",
            Method::DELETE => "DeleteOptions",
            _ => "PatchOptions",
        };
        GroupKind { group: "meta.k8s.io", kind }
    }

    /// Who owns the fields that the request writes: the manager it names, else the program that sent it.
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

    /// The body's type by its header; 415 when it is none of ours.
    pub(crate) fn media_type(&self) -> Result<MediaType, Status> {
        negotiate::media_type(self.header(&header::CONTENT_TYPE))
            .ok_or_else(|| Status::unsupported_media_type(&MEDIA_TYPES))
    }

    /// Waits until the body is here, within bounds of size, time, and what may be held for the caller.
    pub(crate) async fn fetch_body(&mut self) -> Result<(), Status> {
        if !matches!(self.body, Body::Unread(_)) {
            return Ok(());
        }
        let Body::Unread(mut body) = std::mem::replace(&mut self.body, Body::Taken) else { return Ok(()) };
        let announced = self.header(&header::CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
        if announced.is_some_and(|length| length > BODY_BYTES_MAX as u64) {
            // Whoever asks before sending is told before.
            if !self.headers.contains_key(header::EXPECT) {
                let _ = tokio::time::timeout(self.body_within, discard(&mut body)).await;
            }
            return Err(Status::too_large(BODY_BYTES_MAX));
        }
        let mut held = self.quota.as_ref().map(|quota| quota.hold(0));
        let collected = collect(body, BODY_BYTES_MAX, |bytes| match &mut held {
            Some(held) => held.grow(bytes * DECODED_GROWTH),
            None => true,
        });
        let bytes = match tokio::time::timeout(self.body_within, collected).await {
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
        (self.held, self.body) = (held, Body::Here(bytes));
        Ok(())
    }

    /// Hears out a body that nobody asked for, so that its connection can take the next request.
    pub(crate) async fn discard_body(&mut self) {
        // Whoever asks before sending is told before.
        if let Body::Unread(body) = &mut self.body
            && !self.headers.contains_key(header::EXPECT)
        {
            let _ = tokio::time::timeout(self.body_within.min(DISCARDED_WITHIN), discard(body)).await;
        }
    }

    /// The body as it comes, for those who hand it on. The second call gets nothing.
    pub(crate) fn take_body(&mut self) -> RequestBody {
        let whole = |bytes| Full::new(bytes).map_err(|never| match never {}).boxed();
        match std::mem::replace(&mut self.body, Body::Taken) {
            Body::Unread(body) => body,
            Body::Here(bytes) => whole(bytes),
            Body::Taken => whole(Bytes::new()),
        }
    }

    /// The whole body. The second call gets nothing.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, Status> {
        self.fetch_body().await?;
        match std::mem::replace(&mut self.body, Body::Taken) {
            Body::Here(bytes) => {
                isopod_audit::current::request_body(&bytes);
                Ok(bytes)
            }
            Body::Unread(_) | Body::Taken => Ok(Bytes::new()),
        }
    }
}

const MANAGER: Path<'static> = Path::new("fieldManager");

/// A program's name, as it says it before the first slash.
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
