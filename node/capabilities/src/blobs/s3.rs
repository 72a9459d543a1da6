//! A blob store in an S3 bucket, through `object_store`. Its requests leave through the pod's network.
//!
//! Credentials come from the Secret alone, never from the node's environment or its metadata service.

use std::ops::Range;
use std::sync::Arc;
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
use object_store::aws::AmazonS3Builder;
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

use super::backend::{Backend, Chunks, ObjectInfo};
use crate::context::{MAX_RESULT_BYTES, Pod, with_causes};
use crate::network::{CONNECT_TIMEOUT, Socket, Trust};
use crate::secret::{self, SecretData};

/// The time for the head of a response, and for each chunk of an object.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// S3's smallest part. With its 10,000 parts, an object has at most 48 GiB.
const PART_BYTES: usize = 5 << 20;

/// Where a bucket is, and how to log in to it.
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
    /// `prefix`, `session-token` and `ca.crt`.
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

    pub(super) fn open(&self, pod: Arc<dyn Pod>) -> Result<S3, String> {
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(8)
            .build(Dialer { pod, trust: self.trust.clone() });
        let store = self.builder.clone().with_http_connector(Http(client)).build().map_err(describe)?;
        Ok(S3 { store: Arc::new(PrefixStore::new(store, self.prefix.clone())), bucket: self.clone() })
    }
}

pub(super) struct S3 {
    store: Arc<dyn ObjectStore>,
    bucket: Bucket,
}

impl S3 {
    async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, String> {
        if_exists(self.store.head(&path(name)?).await)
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

fn path(name: &str) -> Result<Path, String> {
    Path::parse(name).map_err(|error| error.to_string())
}

fn if_exists<T>(result: object_store::Result<T>) -> Result<Option<T>, String> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        result => result.map(Some).map_err(describe),
    }
}

fn describe(error: object_store::Error) -> String {
    let text = with_causes(&error);
    // S3's own text of a refusal repeats the access key and the session token.
    if ["401 Unauthorized", "403 Forbidden"].iter().any(|status| text.contains(status)) {
        return "access denied; check the keys in the store's Secret and the bucket's policy, then restart the pod".to_owned();
    }
    text.split("</Message>").next().unwrap_or_default().to_owned()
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
struct Http(Client<Dialer, HttpRequestBody>);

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
        let response = timeout(RESPONSE_TIMEOUT, self.0.request(request)).await;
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
        Ok(response.map(|body| HttpResponseBody::new(Limited::new(body, limit).map_err(interrupted))))
    }
}
