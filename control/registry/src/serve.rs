//! Handlers for the operations of the distribution API.

use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use isopod_spec::component::is_offered;

use crate::blobs::{Blobs, file_body, touch};
use crate::catalog::{Manifest, Pushed};
use crate::error::{Error, whole};
use crate::reference::{Digest, Reference, RepositoryName};
use crate::route::{Operation, route};
use crate::{Body, MANIFEST_BYTES_MAX, Registry, replication};

const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
const UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");
/// The config of a WebAssembly artifact.
const WASM_CONFIG: &str = "application/vnd.wasm.config.v0+json";
/// A larger config is not read.
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Imports that are remembered of one artifact, of those that are offered and of the others: more than nodes offer.
const WANTS_MAX: usize = 128;
/// Most names in one page of tags or repositories.
const PAGE_MAX: usize = 1000;

pub(super) async fn answer<B>(registry: &Registry, request: Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let head = request.method() == Method::HEAD;
    let mut response = operate(registry, request).await.unwrap_or_else(Error::into_response);
    if head {
        *response.body_mut() = whole(Bytes::new());
    }
    response.headers_mut().insert(API_VERSION, HeaderValue::from_static("registry/2.0"));
    response
}

async fn operate<B>(registry: &Registry, request: Request<B>) -> Result<Response<Body>, Error>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (parts, body) = request.into_parts();
    let query = Query(parts.uri.query().unwrap_or(""));
    match route(&parts.method, parts.uri.path())? {
        Operation::Base => Ok(json(StatusCode::OK, &serde_json::json!({}))),
        Operation::Catalog => {
            let (names, next) = query.page(parts.uri.path(), registry.catalog.repositories().await?);
            Ok(page(&serde_json::json!({ "repositories": names }), next))
        }
        Operation::Tags(name) => {
            let tags =
                registry.catalog.tags(&name).await?.ok_or_else(|| Error::name_unknown(name.as_str()))?;
            let (tags, next) = query.page(parts.uri.path(), tags);
            Ok(page(&serde_json::json!({ "name": name.as_str(), "tags": tags }), next))
        }
        Operation::GetManifest { name, reference } => get_manifest(registry, &name, &reference).await,
        Operation::PutManifest { name, reference } => {
            put_manifest(registry, &name, &reference, &parts.headers, body).await
        }
        Operation::DeleteManifest { name, reference } => {
            if registry.catalog.delete(&name, &reference).await? {
                Ok(empty(StatusCode::ACCEPTED))
            } else {
                Err(Error::manifest_unknown(name.as_str(), &shown(&reference)))
            }
        }
        Operation::GetBlob { name, digest } => {
            if !query.is_from_member() {
                let Registry { others, blobs, .. } = registry;
                match parts.method {
                    Method::HEAD => replication::ensure_promptly(others, blobs, &name, &digest).await,
                    _ => replication::ensure(others, blobs, &name, &digest).await,
                };
            }
            get_blob(registry, &digest, parts.method == Method::HEAD).await
        }
        Operation::StartUpload { name } => start_upload(registry, &name, query, body).await,
        Operation::UploadStatus { name, id } => {
            let length = registry.blobs.progress(&id)?;
            Ok(upload_response(StatusCode::NO_CONTENT, &name, &id, length))
        }
        Operation::AppendUpload { name, id } => {
            let length = registry.blobs.append(&id, content_range(&parts.headers)?, body).await?;
            Ok(upload_response(StatusCode::ACCEPTED, &name, &id, length))
        }
        Operation::FinishUpload { name, id } => {
            let digest =
                query.digest()?.ok_or_else(|| Error::digest_invalid("the query needs digest=sha256:…"))?;
            registry.blobs.append(&id, content_range(&parts.headers)?, body).await?;
            registry.blobs.finish(&id, &digest).await?;
            Ok(created(&format!("/v2/{}/blobs/{digest}", name.as_str()), &digest))
        }
        Operation::CancelUpload { id } => {
            registry.blobs.cancel(&id).await?;
            Ok(empty(StatusCode::NO_CONTENT))
        }
    }
}

async fn get_manifest(
    registry: &Registry,
    name: &RepositoryName,
    reference: &Reference,
) -> Result<Response<Body>, Error> {
    let found = registry.catalog.manifest(name, reference).await?;
    let manifest = found.ok_or_else(|| Error::manifest_unknown(name.as_str(), &shown(reference)))?;
    let mut response = Response::new(whole(manifest.content.clone()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, text(&manifest.media_type));
    headers.insert(header::CONTENT_LENGTH, manifest.content.len().into());
    headers.insert(CONTENT_DIGEST, text(manifest.digest.as_str()));
    Ok(response)
}

async fn put_manifest<B>(
    registry: &Registry,
    name: &RepositoryName,
    reference: &Reference,
    headers: &HeaderMap,
    body: B,
) -> Result<Response<Body>, Error>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let limited = Limited::new(body, MANIFEST_BYTES_MAX).collect().await;
    let content = limited
        .map_err(|_| Error::size_invalid(format!("a manifest may have at most {MANIFEST_BYTES_MAX} bytes")))?
        .to_bytes();
    let digest = Digest::of(&content);
    if let Reference::Digest(expected) = reference
        && *expected != digest
    {
        return Err(Error::digest_invalid(format!("the manifest has digest {digest}, not {expected}")));
    }
    let (media_type, blobs) = check_manifest(registry, name, headers, &content).await?;
    replication::spread(&registry.others, &registry.blobs, name, &blobs).await?;
    let tag = match reference {
        Reference::Tag(tag) => Some(tag.as_str()),
        Reference::Digest(_) => None,
    };
    let platform = platform(&registry.blobs, &content).await;
    let wants = imports(registry, &content).await;
    let manifest = Manifest { digest: digest.clone(), media_type, content };
    registry.catalog.put(name, tag, Pushed { manifest, platform, wants }).await?;
    Ok(created(&format!("/v2/{}/manifests/{digest}", name.as_str()), &digest))
}

/// The manifest must be JSON, say its type, and name only blobs that the cluster has. Returns type and blobs.
async fn check_manifest(
    registry: &Registry,
    name: &RepositoryName,
    headers: &HeaderMap,
    content: &[u8],
) -> Result<(String, Vec<Digest>), Error> {
    let manifest: serde_json::Value = serde_json::from_slice(content)
        .map_err(|e| Error::manifest_invalid(format!("not a JSON manifest: {e}")))?;
    let stated = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = stated.or_else(|| manifest["mediaType"].as_str());
    let media_type = media_type.filter(|stated| !stated.contains('\n'));
    let media_type = media_type.ok_or_else(|| Error::manifest_invalid("Content-Type is missing"))?;
    let blobs = crate::catalog::blobs_of(&manifest)?;
    for digest in &blobs {
        if !replication::ensure(&registry.others, &registry.blobs, name, digest).await {
            return Err(Error::manifest_blob_unknown(digest.as_str()));
        }
    }
    Ok((media_type.to_owned(), blobs))
}

/// What a container image is for, by its config, which is here. `None` where there is no config that tells.
async fn platform(blobs: &Blobs, manifest: &[u8]) -> Option<String> {
    let manifest: serde_json::Value = serde_json::from_slice(manifest).ok()?;
    let digest = Digest::parse(manifest["config"]["digest"].as_str()?).ok()?;
    if blobs.length(&digest).await? > MANIFEST_BYTES_MAX as u64 {
        return None;
    }
    let config = tokio::fs::read(blobs.path(&digest)).await.ok()?;
    let config: serde_json::Value = serde_json::from_slice(&config).ok()?;
    let (os, architecture) = (config["os"].as_str()?, config["architecture"].as_str()?);
    Some(format!("{os}/{architecture}"))
}

/// What the component of a manifest imports, by what its config says of it (the CNCF's "Wasm OCI
/// Artifact layout"). Configs that say nothing are left to the nodes.
async fn imports(registry: &Registry, manifest: &[u8]) -> Vec<String> {
    let named = serde_json::from_slice::<serde_json::Value>(manifest).unwrap_or_default();
    let config = &named["config"];
    let has_wasm_layer = || {
        let mut layers = named["layers"].as_array().into_iter().flatten();
        layers.any(|layer| layer["mediaType"].as_str().is_some_and(isopod_spec::artifact::is_wasm_layer))
    };
    if (config["mediaType"] != WASM_CONFIG && !has_wasm_layer())
        || config["size"].as_u64().is_none_or(|size| size > CONFIG_BYTES_MAX)
    {
        return Vec::new();
    }
    let Some(Ok(digest)) = config["digest"].as_str().map(Digest::parse) else { return Vec::new() };
    let length = registry.blobs.length(&digest).await;
    if length.is_none_or(|length| length > CONFIG_BYTES_MAX) {
        return Vec::new();
    }
    let config = tokio::fs::read(registry.blobs.path(&digest)).await.unwrap_or_default();
    let config = serde_json::from_slice::<serde_json::Value>(&config).unwrap_or_default();
    let imports = config["component"]["imports"].as_array().map(Vec::as_slice).unwrap_or_default();
    let names = imports.iter().filter_map(|import| import.as_str()).filter(|import| !import.contains('\n'));
    // Each kind has its own limit, so that neither crowds the other out.
    let (offered, beyond): (Vec<_>, Vec<_>) = names.partition(|import| is_offered(import));
    let kept = [beyond, offered].into_iter().flat_map(|names| names.into_iter().take(WANTS_MAX));
    kept.map(str::to_owned).collect()
}

async fn get_blob(registry: &Registry, digest: &Digest, head: bool) -> Result<Response<Body>, Error> {
    let length = registry.blobs.length(digest).await.ok_or_else(|| Error::blob_unknown(digest.as_str()))?;
    if head {
        // So clients ask what they need not send.
        touch(&registry.blobs.path(digest));
    }
    let body = if head { whole(Bytes::new()) } else { file_body(&registry.blobs, digest).await? };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_LENGTH, length.into());
    headers.insert(CONTENT_DIGEST, text(digest.as_str()));
    Ok(response)
}

/// A plain start, a whole blob in one request (`?digest=`), or a mount, which here means the blob is there
/// already: blobs are shared by all repositories.
async fn start_upload<B>(
    registry: &Registry,
    name: &RepositoryName,
    query: Query<'_>,
    body: B,
) -> Result<Response<Body>, Error>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if let Some(mounted) = query.get("mount") {
        let digest = Digest::parse(&mounted)?;
        if replication::ensure_promptly(&registry.others, &registry.blobs, name, &digest).await {
            return Ok(created(&format!("/v2/{}/blobs/{digest}", name.as_str()), &digest));
        }
    }
    let digest = query.digest()?;
    let id = registry.blobs.start().await?;
    let Some(digest) = digest else {
        return Ok(upload_response(StatusCode::ACCEPTED, name, &id, 0));
    };
    if let Err(error) = registry.blobs.append(&id, None, body).await {
        registry.blobs.cancel(&id).await?;
        return Err(error);
    }
    registry.blobs.finish(&id, &digest).await?;
    Ok(created(&format!("/v2/{}/blobs/{digest}", name.as_str()), &digest))
}

/// `Content-Range: <start>-<end>` of a chunk; absent in a streamed upload.
fn content_range(headers: &HeaderMap) -> Result<Option<u64>, Error> {
    let Some(range) = headers.get(header::CONTENT_RANGE) else { return Ok(None) };
    let start = range
        .to_str()
        .ok()
        .and_then(|range| range.trim_start_matches("bytes ").split('-').next()?.parse().ok());
    start.map(Some).ok_or_else(|| Error::upload_invalid("Content-Range must be <start>-<end>"))
}

/// A part of a list, and where the `next` is (RFC 5988).
fn page(list: &serde_json::Value, next: Option<String>) -> Response<Body> {
    let mut response = json(StatusCode::OK, list);
    response.headers_mut().extend(next.map(|next| (header::LINK, text(&format!("<{next}>; rel=\"next\"")))));
    response
}

fn upload_response(status: StatusCode, name: &RepositoryName, id: &str, length: u64) -> Response<Body> {
    let mut response = empty(status);
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, text(&format!("/v2/{}/blobs/uploads/{id}", name.as_str())));
    headers.insert(header::RANGE, text(&format!("0-{}", length.saturating_sub(1))));
    headers.insert(UPLOAD_UUID, text(id));
    response
}

fn created(location: &str, digest: &Digest) -> Response<Body> {
    let mut response = empty(StatusCode::CREATED);
    response.headers_mut().insert(header::LOCATION, text(location));
    response.headers_mut().insert(CONTENT_DIGEST, text(digest.as_str()));
    response
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(whole(Bytes::new()));
    *response.status_mut() = status;
    response
}

fn json(status: StatusCode, value: &serde_json::Value) -> Response<Body> {
    let mut response = Response::new(whole(value.to_string()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Header text from what was validated to be plain ASCII, or from a client's own media type.
fn text(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).unwrap_or_else(|_| HeaderValue::from_static("application/octet-stream"))
}

fn shown(reference: &Reference) -> String {
    match reference {
        Reference::Tag(tag) => tag.clone(),
        Reference::Digest(digest) => digest.to_string(),
    }
}

/// A query string, read by name.
#[derive(Clone, Copy)]
struct Query<'a>(&'a str);

impl Query<'_> {
    fn get(self, name: &str) -> Option<String> {
        form_urlencoded::parse(self.0.as_bytes())
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.into_owned())
    }

    /// Whether another member asks.
    fn is_from_member(self) -> bool {
        let (key, value) = replication::FROM_MEMBER;
        self.get(key).as_deref() == Some(value)
    }

    fn digest(self) -> Result<Option<Digest>, Error> {
        self.get("digest").map(|digest| Digest::parse(&digest)).transpose()
    }

    /// `n` names after `last`, and if there are more, the address of those at `path`.
    fn page(self, path: &str, mut names: Vec<String>) -> (Vec<String>, Option<String>) {
        let most = self.get("n").and_then(|n| n.parse().ok()).unwrap_or(PAGE_MAX).min(PAGE_MAX);
        let last = self.get("last").unwrap_or_default();
        names.retain(|name| *name > last);
        let has_more = names.len() > most;
        names.truncate(most);
        let next = names.last().filter(|_| has_more).map(|last| format!("{path}?n={most}&last={last}"));
        (names, next)
    }
}
