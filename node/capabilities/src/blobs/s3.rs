//! A blob store in an S3 bucket, through `object_store`. Its requests leave through the pod's network.
//!
//! Credentials come from the Secret alone, never from the node's environment or its metadata service.

mod listing;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, Uri};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::buffered::BufWriter;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;
use url::Url;

use super::backend::{Backend, Chunks, ObjectInfo, has_valid_parts};
use crate::context::{Context, MAX_RESULT_BYTES, Pod, with_causes};
use crate::network::{CONNECT_TIMEOUT, Socket, Trust};
use crate::secret::{self, SecretData};

/// Timeout for the response headers, and for each chunk of an object.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// S3's smallest part. With its 10,000 parts, an object has at most 48 GiB.
const PART_BYTES: usize = 5 << 20;
const NO_SUCH_BUCKET: &str = "<Code>NoSuchBucket</Code>";

/// The address and credentials of a bucket.
#[derive(Clone)]
pub struct Bucket {
    builder: Box<AmazonS3Builder>,
    /// Endpoint and name.
    location: String,
    prefix: Path,
    trust: Trust,
}

impl Bucket {
    /// Reads a Secret with the keys `bucket`, `access-key-id` and `secret-access-key`, and optionally `endpoint`, `region`,
    /// `prefix`, `session-token`, `checksum` and `ca.crt`.
    pub fn from_secret(data: &SecretData) -> Result<Self, String> {
        // These become parts of URLs and headers, where `object_store` panics on other characters.
        let checked = |key: &str, value: String, extra: &str| {
            let is_valid =
                value.chars().all(|letter| letter.is_ascii_alphanumeric() || extra.contains(letter));
            if is_valid {
                Ok(value)
            } else {
                Err(format!("key {key:?} may have only letters, digits and {extra}"))
            }
        };
        let name = checked("bucket", secret::required(data, "bucket")?, "-._")?;
        let region = secret::optional(data, "region")?.unwrap_or_else(|| "us-east-1".to_owned());
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&name)
            .with_region(checked("region", region, "-._")?)
            .with_access_key_id(checked(
                "access-key-id",
                secret::required(data, "access-key-id")?,
                "-._+/=:@$",
            )?)
            .with_secret_access_key(secret::required(data, "secret-access-key")?)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: 2,
                retry_timeout: CONNECT_TIMEOUT,
                ..RetryConfig::default()
            });
        if let Some(token) = secret::optional(data, "session-token")? {
            builder = builder.with_token(checked("session-token", token, "-._+/=")?);
        }
        // A bucket with Object Lock rejects uploads without a checksum.
        match secret::optional(data, "checksum")?.as_deref() {
            None | Some("sha256") => builder = builder.with_checksum_algorithm(Checksum::SHA256),
            Some("none") => {}
            Some(_) => return Err("key \"checksum\" must be sha256 or none".to_owned()),
        }
        let endpoint = secret::optional(data, "endpoint")?.unwrap_or_default();
        if !endpoint.is_empty() {
            let is_plain =
                |url: Url| url.query().is_none() && url.username().is_empty() && url.password().is_none();
            let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
            if !Url::parse(&endpoint).is_ok_and(is_plain) || !endpoint.parse().is_ok_and(is_http) {
                return Err("key \"endpoint\" must have the form http[s]://HOST[:PORT]".to_owned());
            }
            builder = builder.with_endpoint(&endpoint).with_allow_http(true);
        }
        let prefix = Path::parse(secret::optional(data, "prefix")?.unwrap_or_default());
        Ok(Self {
            builder: Box::new(builder),
            location: format!("{}/{name}", endpoint.trim_end_matches('/')),
            prefix: prefix.map_err(|_| "key \"prefix\" is not a valid path")?,
            trust: Trust::new(secret::optional(data, "ca.crt")?.as_deref())?,
        })
    }

    pub(super) fn open(&self, context: Arc<Context>) -> Result<S3, String> {
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(8)
            .build(Dialer { pod: context.pod.clone(), trust: self.trust.clone() });
        let store = self.builder.clone().with_http_connector(Http { client, context }).build();
        let store = Arc::new(PrefixStore::new(store.map_err(describe)?, self.prefix.clone()));
        Ok(S3 { store, bucket: self.clone(), bucket_exists: AtomicBool::new(false) })
    }
}

pub(super) struct S3 {
    store: Arc<dyn ObjectStore>,
    bucket: Bucket,
    bucket_exists: AtomicBool,
}

impl S3 {
    async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, String> {
        let path = path(name)?;
        let found = if_exists(self.store.head(&path).await)?;
        // The response to HEAD has no body, so only a GET shows whether it is the bucket that is missing.
        if found.is_none() && !self.bucket_exists.load(Ordering::Relaxed) {
            if_exists(self.store.get(&path).await)?;
        }
        self.bucket_exists.store(true, Ordering::Relaxed);
        Ok(found)
    }
}

#[async_trait]
impl Backend for S3 {
    fn location(&self, name: &str) -> String {
        let key = format!("{}/{name}", self.bucket.prefix);
        format!("{}/{}", self.bucket.location, key.trim_start_matches('/'))
    }

    async fn info(&self, name: &str) -> Result<Option<ObjectInfo>, String> {
        let seconds = |meta: &ObjectMeta| meta.last_modified.timestamp().try_into().unwrap_or(0);
        Ok(self.head(name).await?.map(|meta| ObjectInfo { size: meta.size, modified: seconds(&meta) }))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<(u64, Chunks)>, String> {
        let mut options = GetOptions::default();
        // S3 refuses a range that is empty or starts beyond the object.
        if range != (0..u64::MAX) {
            let Some(meta) = self.head(name).await? else { return Ok(None) };
            let range = range.start..range.end.min(meta.size);
            if range.is_empty() {
                return Ok(Some((0, stream::empty().boxed())));
            }
            options.range = Some(range.into());
        }
        let Some(found) = if_exists(self.store.get_opts(&path(name)?, options).await)? else {
            return Ok(None);
        };
        let length = found.range.end - found.range.start;
        let chunks = stream::try_unfold(found.into_stream(), |mut chunks| async move {
            let chunk =
                timeout(RESPONSE_TIMEOUT, chunks.try_next()).await.map_err(|_| "the download stalled")?;
            Ok(chunk.map_err(describe)?.map(|chunk| (chunk, chunks)))
        });
        Ok(Some((length, chunks.boxed())))
    }

    async fn write(&self, name: &str, mut chunks: Chunks) -> Result<(), String> {
        let mut writer =
            BufWriter::with_capacity(self.store.clone(), path(name)?, PART_BYTES).with_max_concurrency(1);
        let copied = async {
            while let Some(chunk) = chunks.try_next().await? {
                writer.put(chunk).await.map_err(describe)?;
            }
            Ok::<_, String>(())
        };
        if let Err(error) = copied.await {
            let _ = writer.abort().await;
            return Err(error);
        }
        writer
            .shutdown()
            .await
            .map_err(|error| error.downcast().map_or_else(|error| with_causes(&error), describe))
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        if_exists(self.store.delete(&path(name)?).await).map(drop)
    }

    async fn list(&self) -> Result<BoxStream<'static, Result<String, String>>, String> {
        Ok(self.store.list(None).map_ok(|meta| meta.location.into()).map_err(describe).boxed())
    }
}

/// Rejects names that `Path::parse` would change. For example, the empty name would address the key of the prefix
/// itself.
fn path(name: &str) -> Result<Path, String> {
    if !has_valid_parts(name) {
        return Err(format!("invalid object name {name:?}"));
    }
    Path::parse(name).map_err(|error| error.to_string())
}

fn if_exists<T>(result: object_store::Result<T>) -> Result<Option<T>, String> {
    match result {
        Err(error @ object_store::Error::NotFound { .. })
            if !with_causes(&error).contains(NO_SUCH_BUCKET) =>
        {
            Ok(None)
        }
        result => result.map(Some).map_err(describe),
    }
}

fn describe(error: object_store::Error) -> String {
    let text = with_causes(&error);
    // S3's error message would reveal the access key and the session token.
    if ["401 Unauthorized", "403 Forbidden"].iter().any(|status| text.contains(status)) {
        return "access denied; check the keys in the store's Secret and the bucket's policy, then restart the pod".to_owned();
    }
    if text.contains(NO_SUCH_BUCKET) {
        return "the bucket does not exist; create it, or correct the store's Secret and restart the pod"
            .to_owned();
    }
    let text = text.split("</Message>").next().unwrap_or_default();
    if text.to_lowercase().contains("x-amz-checksum") {
        return format!("{text}; check the key \"checksum\" (sha256 or none) of the store's Secret");
    }
    text.to_owned()
}

#[derive(Clone)]
struct Dialer {
    pod: Arc<dyn Pod>,
    trust: Trust,
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<io::Result<()>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { pod, trust } = self.clone();
        Box::pin(async move {
            let trust = (uri.scheme_str() == Some("https")).then_some(&trust);
            let port = uri.port_u16().unwrap_or(if trust.is_some() { 443 } else { 80 });
            let connecting = Socket::connect(&*pod, uri.host().unwrap_or_default(), port, trust);
            Ok(TokioIo::new(timeout(CONNECT_TIMEOUT, connecting).await??))
        })
    }
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
struct Http {
    client: Client<Dialer, HttpRequestBody>,
    context: Arc<Context>,
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Http")
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_download = request.method() == Method::GET && request.uri().query().is_none();
        let is_listing =
            request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let response = timeout(RESPONSE_TIMEOUT, self.client.request(request)).await;
        let response =
            response.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))?.map_err(|error| {
                HttpError::new(
                    if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request },
                    error,
                )
            })?;
        // Every other body is read into memory.
        let limit = if is_download && response.status().is_success() { usize::MAX } else { MAX_RESULT_BYTES };
        let interrupted = |error| HttpError::new_boxed(HttpErrorKind::Interrupted, error);
        let response =
            response.map(|body| HttpResponseBody::new(Limited::new(body, limit).map_err(interrupted)));
        if !is_listing {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = timeout(RESPONSE_TIMEOUT, body.bytes()).await;
        let body = body.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))??;
        let (xml, invalid) = listing::without_invalid_keys(&String::from_utf8_lossy(&body));
        if let Some(key) = invalid {
            self.context.report(
                "S3",
                &format_args!("skipping keys that are not valid object names, such as {key:?}"),
            );
        }
        Ok(HttpResponse::from_parts(head, xml.into()))
    }
}
