//! A blob store in an S3 bucket, through `object_store`. Its requests leave through the pod's network.
//!
//! Credentials come from the Secret alone, never from the node's environment or its metadata service.

#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Uri;
use isopod_http::{BoxError, Pool};
use isopod_s3::{Settings, Transport};
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt as _};
use rustls::ClientConfig;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::backend::{Backend, Content, Error, Names, ObjectInfo};
use crate::context::{Context, Pod};
use crate::network::{CONNECT_TIMEOUT, Socket, tls_config};
use crate::settings::{InvalidSetting, SecretData, invalid_key, optional, required};

/// Timeout for the response headers, and for each chunk of an object.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// S3's smallest part. With its 10,000 parts, an object has at most 48 GiB.
const PART_BYTES: usize = 5 << 20;

/// The address and credentials of a bucket.
#[derive(Clone)]
pub struct Bucket {
    settings: isopod_s3::Bucket,
    /// Endpoint and name.
    location: String,
    tls: Arc<ClientConfig>,
}

impl Bucket {
    /// Reads a Secret with the keys `bucket`, `access-key-id` and `secret-access-key`, and optionally `endpoint`, `region`,
    /// `prefix`, `session-token`, `checksum` and `ca.crt`.
    pub fn from_secret(data: &SecretData) -> Result<Self, String> {
        let settings = Settings {
            endpoint: optional(data, "endpoint")?,
            region: optional(data, "region")?,
            bucket: required(data, "bucket")?,
            prefix: optional(data, "prefix")?.unwrap_or_default(),
            access_key_id: required(data, "access-key-id")?,
            secret_access_key: required(data, "secret-access-key")?,
            session_token: optional(data, "session-token")?,
            checksum: match optional(data, "checksum")? {
                None | Some("sha256") => true,
                Some("none") => false,
                Some(_) => return Err(invalid_key("checksum", "must be sha256 or none").into()),
            },
            retry_timeout: CONNECT_TIMEOUT,
        };
        let endpoint = settings.endpoint.unwrap_or_default().trim_end_matches('/');
        Ok(Self {
            settings: isopod_s3::Bucket::new(&settings)
                .map_err(|error| InvalidSetting::Key(error.setting, error.rule))?,
            location: format!("{endpoint}/{}", settings.bucket),
            tls: tls_config(optional(data, "ca.crt")?)?,
        })
    }

    pub(super) fn open(&self, context: Arc<Context>) -> Result<S3, Error> {
        let (pod, tls) = (context.pod.clone(), self.tls.clone());
        let pool = Pool::new(Pool::builder().pool_max_idle_per_host(8), move |origin| {
            Box::pin(dial(pod.clone(), tls.clone(), origin))
        });
        let store = self.settings.open(Transport::Direct(pool, RESPONSE_TIMEOUT), move |key| {
            let message = format!("skipping keys that are not valid object names, such as {key:?}");
            context.report("S3", &message);
        })?;
        Ok(S3 { store, bucket: self.clone(), bucket_exists: AtomicBool::new(false) })
    }
}

async fn dial(
    pod: Arc<dyn Pod>,
    tls: Arc<ClientConfig>,
    origin: Uri,
) -> Result<Box<dyn isopod_http::Io>, BoxError> {
    let tls = (origin.scheme_str() == Some("https")).then_some(tls);
    let port = origin.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
    let connecting = Socket::connect(&*pod, origin.host().unwrap_or_default(), port, tls);
    let socket = timeout(CONNECT_TIMEOUT, connecting).await.map_err(io::Error::from)??;
    Ok(Box::new(socket))
}

pub(super) struct S3 {
    store: Arc<dyn ObjectStore>,
    bucket: Bucket,
    bucket_exists: AtomicBool,
}

impl S3 {
    async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, Error> {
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
        let key = format!("{}/{name}", self.bucket.settings.prefix());
        format!("{}/{}", self.bucket.location, key.trim_start_matches('/'))
    }

    async fn info(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        let seconds = |meta: &ObjectMeta| meta.last_modified.timestamp().try_into().unwrap_or(0);
        Ok(self.head(name).await?.map(|meta| ObjectInfo { size: meta.size, modified: seconds(&meta) }))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<(u64, Content)>, Error> {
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
            let chunk = timeout(RESPONSE_TIMEOUT, chunks.try_next()).await;
            let chunk = chunk.map_err(|_| Error::Backend("the download stalled".to_owned()))??;
            Ok::<_, Error>(chunk.map(|chunk| (chunk, chunks)))
        });
        Ok(Some((length, chunks.boxed())))
    }

    async fn write(&self, name: &str, mut chunks: Content) -> Result<(), Error> {
        let mut writer =
            BufWriter::with_capacity(self.store.clone(), path(name)?, PART_BYTES).with_max_concurrency(1);
        let copied = async {
            while let Some(chunk) = chunks.try_next().await? {
                writer.put(chunk).await?;
            }
            Ok::<_, Error>(())
        };
        if let Err(error) = copied.await {
            let _ = writer.abort().await;
            return Err(error);
        }
        writer.shutdown().await.map_err(|error| match error.downcast::<object_store::Error>() {
            Ok(error) => error.into(),
            Err(error) => Error::Backend(isopod_s3::describe(&error)),
        })
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        if_exists(self.store.delete(&path(name)?).await).map(drop)
    }

    async fn list(&self) -> Result<Names, Error> {
        Ok(self.store.list(None).map_ok(|meta| meta.location.into()).map_err(Error::from).boxed())
    }
}

/// Rejects names that `Path::parse` would change. For example, the empty name would address the key of the prefix
/// itself.
fn path(name: &str) -> Result<Path, Error> {
    if !isopod_s3::has_valid_parts(name) {
        return Err(Error::Backend(format!("invalid object name {name:?}")));
    }
    Path::parse(name).map_err(|error| Error::Backend(error.to_string()))
}

fn if_exists<T>(result: object_store::Result<T>) -> Result<Option<T>, Error> {
    let is_not_found = matches!(result, Err(object_store::Error::NotFound { .. }));
    match result.map_err(Error::from) {
        Err(error) if is_not_found && !matches!(error, Error::NoSuchBucket) => Ok(None),
        result => result.map(Some),
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        let text = isopod_s3::describe(&error);
        match error {
            // S3's error message would reveal the access key and the session token.
            object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
                Self::Denied
            }
            // `object_store` offers the body of the response only as a part of its message.
            _ if isopod_retry::chain(&error).contains("<Code>NoSuchBucket</Code>") => Self::NoSuchBucket,
            _ if text.to_lowercase().contains("x-amz-checksum") => Self::Backend(format!(
                "{text}; check the key \"checksum\" (sha256 or none) of the store's Secret"
            )),
            _ => Self::Backend(text),
        }
    }
}
