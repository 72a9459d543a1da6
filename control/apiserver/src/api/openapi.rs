//! Serves OpenAPI: the v3 index, one content-addressed v3 document per group version, and the single v2 document.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{StatusCode, Uri};
use isopod_aggregation::Discovered;
use isopod_spec::openapi::Documents;
use isopod_spec::registry::Kinds;
use isopod_spec::status::Status;

use super::call::Call;
use super::discovery::{hash, is_known};
use super::negotiate;
use super::reply::{Content, JSON, Reply};

/// The cache lifetime of a document at its content-addressed URL.
const CACHE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// Caches the documents of the kinds that were served at the last request.
#[derive(Default)]
pub(crate) struct Served(ArcSwap<(Arc<Kinds>, Arc<Documents>)>);

impl Served {
    /// The documents of these kinds. Unchanged documents are reused.
    pub(crate) fn of(&self, kinds: &Arc<Kinds>) -> Arc<Documents> {
        let known = self.0.load();
        if Arc::ptr_eq(&known.0, kinds) {
            return Arc::clone(&known.1);
        }
        let documents = Arc::new(known.1.updated(kinds));
        self.0.store(Arc::new((Arc::clone(kinds), Arc::clone(&documents))));
        documents
    }
}

/// Serves `/openapi/v3`.
pub(crate) async fn index(
    documents: &Arc<Documents>,
    remote: &[Arc<Discovered>],
    call: &Call,
) -> Result<Reply, Status> {
    takes_json(call)?;
    let mut body = generate(documents, |documents| Some(documents.index())).await?;
    if remote.iter().any(|api| api.has_openapi) {
        let mut index: serde_json::Value = serde_json::from_slice(&body).map_err(Status::internal)?;
        for api in remote.iter().filter(|api| api.has_openapi) {
            let path = format!("apis/{}/{}", api.group, api.version);
            index["paths"][&path] = serde_json::json!({"serverRelativeURL": format!("/openapi/v3/{path}")});
        }
        body = index.to_string().into_bytes();
    }
    let tag = hash(&body);
    Ok(tagged(body.into(), &tag, call))
}

/// Serves `/openapi/v3/<path>`.
pub(crate) async fn document(documents: &Arc<Documents>, path: &str, call: &Call) -> Result<Reply, Status> {
    takes_json(call)?;
    let wanted = path.to_owned();
    let found = generate(documents, move |documents| {
        documents.get(&wanted).map(|document| (document.json.clone(), document.hash.clone()))
    });
    let (json, tag) = found.await?;
    let reply = match call.query.text("hash") {
        Some(asked) if asked != tag => {
            let there = format!("/openapi/v3/{path}?hash={tag}");
            return Ok(moved(&there));
        }
        Some(_) => tagged(json.into(), &tag, call)
            .with(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"))
            .with(header::EXPIRES, expires()),
        None => tagged(json.into(), &tag, call),
    };
    Ok(reply)
}

/// The only media type in which client-go requests version 2.
const VERSION_2: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

/// The response's equivalent, since `@` is not valid in a media type.
const VERSION_2_SENT: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Serves `/openapi/v2`, in JSON or protobuf.
pub(crate) async fn version_2(documents: &Arc<Documents>, call: &Call) -> Result<Reply, Status> {
    let accepted = call.header(&header::ACCEPT).unwrap_or_default();
    let is_protobuf =
        |range: &str| [VERSION_2, VERSION_2_SENT].iter().any(|own| range.trim().eq_ignore_ascii_case(own));
    if accepted.split(',').any(is_protobuf) {
        let found = generate(documents, |documents| {
            let tag = format!("{}-protobuf", documents.version_2(crate::KUBERNETES_VERSION).hash);
            Some((documents.version_2_protobuf(crate::KUBERNETES_VERSION).to_vec(), tag))
        });
        let (body, tag) = found.await?;
        return Ok(tagged_as(HeaderValue::from_static(VERSION_2_SENT), body.into(), &tag, call));
    }
    takes_json(call)?;
    let found = generate(documents, |documents| {
        let document = documents.version_2(crate::KUBERNETES_VERSION);
        Some((document.json.clone(), document.hash.clone()))
    });
    let (json, tag) = found.await?;
    Ok(tagged(json.into(), &tag, call))
}

fn takes_json(call: &Call) -> Result<(), Status> {
    match negotiate::takes_plain_json(call.header(&header::ACCEPT)) {
        true => Ok(()),
        false => Err(Status::not_acceptable(&["application/json"])),
    }
}

/// Runs `make` on a blocking thread: documents are generated on first request.
async fn generate<T: Send + 'static>(
    documents: &Arc<Documents>,
    make: impl FnOnce(&Documents) -> Option<T> + Send + 'static,
) -> Result<T, Status> {
    let documents = Arc::clone(documents);
    let made = tokio::task::spawn_blocking(move || make(&documents)).await;
    made.map_err(|_| Status::internal("failed to generate the OpenAPI document"))?
        .ok_or_else(Status::no_such_resource)
}

fn tagged(body: Bytes, tag: &str, call: &Call) -> Reply {
    tagged_as(JSON, body, tag, call)
}

fn tagged_as(media_type: HeaderValue, body: Bytes, tag: &str, call: &Call) -> Reply {
    let tag = format!("\"{tag}\"");
    let is_known = call.header(&header::IF_NONE_MATCH).is_some_and(|known| is_known(known, &tag));
    let reply = match is_known {
        true => Reply::of(StatusCode::NOT_MODIFIED, media_type, Content::Whole(Bytes::new())),
        false => Reply::of(StatusCode::OK, media_type, Content::Whole(body)),
    };
    reply
        .with(header::ETAG, HeaderValue::from_str(&tag).expect("quoted hexadecimal digits"))
        .with(header::VARY, HeaderValue::from_static("Accept"))
}

fn moved(there: &str) -> Reply {
    let reply = Reply::of(StatusCode::MOVED_PERMANENTLY, JSON, Content::Whole(Bytes::new()));
    match there.parse::<Uri>().ok().and_then(|uri| HeaderValue::from_str(&uri.to_string()).ok()) {
        Some(location) => reply.with(header::LOCATION, location),
        None => Reply::status(&Status::no_such_resource()),
    }
}

fn expires() -> HeaderValue {
    let date = httpdate::fmt_http_date(SystemTime::now() + CACHE_LIFETIME);
    HeaderValue::from_str(&date).expect("a date is plain text")
}
