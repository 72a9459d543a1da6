//! Opens an S3 bucket through `object_store`, with static credentials. The environment and metadata services are never
//! consulted.
#![doc(hidden)]
#![expect(clippy::disallowed_methods, reason = "the one implementation")]

mod listing;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};
use reqwest::Url;

pub use self::listing::has_valid_parts;
pub use self::transport::Transport;

/// Where a bucket is, and how to log in to it.
pub struct Settings<'a> {
    /// `http[s]://HOST[:PORT]` of a service other than AWS.
    pub endpoint: Option<&'a str>,
    /// Defaults to `us-east-1`.
    pub region: Option<&'a str>,
    /// The bucket's name.
    pub bucket: &'a str,
    /// Put before every object's name. May be empty.
    pub prefix: &'a str,
    /// The public part of the credentials.
    pub access_key_id: &'a str,
    /// The secret part of the credentials.
    pub secret_access_key: &'a str,
    /// For temporary credentials.
    pub session_token: Option<&'a str>,
    /// Whether uploads have a checksum. Object Lock requires one, and some services refuse it.
    pub checksum: bool,
    /// A failed request is retried up to three times, but not after this time.
    pub retry_timeout: Duration,
}

/// A setting with an invalid value.
#[derive(Debug, thiserror::Error)]
#[error("the S3 {} {rule}", setting.replace('-', " "))]
#[non_exhaustive]
pub struct Invalid {
    /// The field of [`Settings`], with hyphens.
    pub setting: &'static str,
    /// The rule that it breaks, as the end of a sentence.
    pub rule: String,
}

/// Valid [`Settings`].
#[derive(Clone)]
pub struct Bucket {
    builder: Box<AmazonS3Builder>,
    prefix: Path,
}

impl Bucket {
    /// Checks the settings, without a request.
    pub fn new(settings: &Settings<'_>) -> Result<Bucket, Invalid> {
        let retry =
            RetryConfig { max_retries: 3, retry_timeout: settings.retry_timeout, ..RetryConfig::default() };
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(checked("bucket", settings.bucket, "-._")?)
            .with_region(checked("region", settings.region.unwrap_or("us-east-1"), "-._")?)
            .with_access_key_id(checked("access-key-id", settings.access_key_id, "-._+/=:@$")?)
            .with_secret_access_key(settings.secret_access_key)
            .with_disable_bulk_delete(true)
            .with_retry(retry);
        if let Some(token) = settings.session_token {
            builder = builder.with_token(checked("session-token", token, "-._+/=")?);
        }
        if settings.checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let invalid = |setting, rule: &str| Invalid { setting, rule: rule.to_owned() };
        if let Some(endpoint) = settings.endpoint {
            let is_plain = |url: Url| {
                matches!(url.scheme(), "http" | "https")
                    && url.query().is_none()
                    && !url.authority().contains('@')
            };
            let has_scheme = endpoint.parse::<http::Uri>().is_ok_and(|uri| uri.scheme().is_some());
            if !has_scheme || !Url::parse(endpoint).is_ok_and(is_plain) {
                return Err(invalid("endpoint", "must have the form http[s]://HOST[:PORT]"));
            }
            builder = builder.with_endpoint(endpoint).with_allow_http(true);
        }
        let prefix = Path::parse(settings.prefix).map_err(|_| invalid("prefix", "is not a valid path"))?;
        Ok(Bucket { builder: Box::new(builder), prefix })
    }

    /// The prefix, without slashes at its ends.
    pub fn prefix(&self) -> &Path {
        &self.prefix
    }

    /// The objects below the prefix. Listings skip keys that are not valid object names, and pass one of them to `skipped`.
    pub fn open(
        &self,
        transport: Transport,
        skipped: impl Fn(&str) + Send + Sync + 'static,
    ) -> object_store::Result<Arc<dyn ObjectStore>> {
        let http = transport::Http { transport, skipped: Arc::new(skipped) };
        let store = self.builder.clone().with_http_connector(http).build()?;
        Ok(Arc::new(PrefixStore::new(store, self.prefix.clone())))
    }
}

/// These values become parts of URLs and headers, where `object_store` panics on other characters.
fn checked<'a>(setting: &'static str, value: &'a str, extra: &str) -> Result<&'a str, Invalid> {
    if !value.is_empty()
        && value.chars().all(|letter| letter.is_ascii_alphanumeric() || extra.contains(letter))
    {
        return Ok(value);
    }
    Err(Invalid { setting, rule: format!("may have only letters, digits and {extra}") })
}

/// The error with its causes. The details of S3's response are left out, because they repeat the credentials.
pub fn describe(error: &dyn std::error::Error) -> String {
    isopod_retry::chain(error).split("</Message>").next().unwrap_or_default().to_owned()
}
