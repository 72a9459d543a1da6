//! Opens an S3 bucket with static credentials. Never queries a metadata service.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;

use crate::error::{Cannot as _, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one request, which uploads at most one part.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// S3 connection settings.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct S3Settings {
    /// `http[s]://HOST[:PORT]` of a service other than AWS.
    pub endpoint: Option<String>,
    /// Defaults to `us-east-1`.
    pub region: Option<String>,
    /// Required.
    pub access_key_id: Option<String>,
    /// Required.
    pub secret_access_key: Option<String>,
    /// Session token, for temporary credentials.
    pub session_token: Option<String>,
    /// Omits the checksum header, for services that reject it. A bucket with Object Lock requires it.
    pub disable_checksum: bool,
}

/// `location` is `BUCKET[/PREFIX]`.
pub(crate) fn open(location: &str, settings: &S3Settings) -> Result<Arc<dyn ObjectStore>, Error> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let (Some(id), Some(secret)) = (&settings.access_key_id, &settings.secret_access_key) else {
        return Err(Error::Invalid(
            "S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into(),
        ));
    };
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(checked("bucket name", bucket, "-._")?)
        .with_region(checked("region", settings.region.as_deref().unwrap_or("us-east-1"), "-._")?)
        .with_access_key_id(checked("access key ID", id, "-._+/=:@$")?)
        .with_secret_access_key(secret)
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { max_retries: 3, ..RetryConfig::default() });
    if let Some(token) = &settings.session_token {
        builder = builder.with_token(checked("session token", token, "-._+/=")?);
    }
    if !settings.disable_checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(endpoint) = &settings.endpoint {
        let is_plain = |url: Url| {
            matches!(url.scheme(), "http" | "https")
                && url.query().is_none()
                && !url.authority().contains('@')
        };
        if !Url::parse(endpoint).is_ok_and(is_plain) || endpoint.parse::<http::Uri>().is_err() {
            return Err(Error::Invalid("the S3 endpoint must have the form http[s]://HOST[:PORT]".into()));
        }
        builder = builder.with_endpoint(endpoint).with_allow_http(true);
    }
    let prefix = object_store::path::Path::parse(prefix).cannot("use the S3 prefix")?;
    // An error means that a provider is installed already.
    drop(rustls::crypto::ring::default_provider().install_default());
    let client = reqwest::Client::builder().connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT);
    let client = client.redirect(reqwest::redirect::Policy::none()).build().cannot("create an S3 client")?;
    let store = builder.with_http_connector(Http(client)).build().cannot("create an S3 client")?;
    Ok(Arc::new(PrefixStore::new(store, prefix)))
}

/// These values become parts of URLs and headers, where `object_store` panics on other characters.
fn checked<'a>(what: &str, value: &'a str, extra: &str) -> Result<&'a str, Error> {
    if !value.is_empty()
        && value.chars().all(|letter| letter.is_ascii_alphanumeric() || extra.contains(letter))
    {
        return Ok(value);
    }
    Err(Error::Invalid(format!("the S3 {what} must consist of letters, digits and {extra}")))
}

/// The error with its causes. The details of S3's response are left out, because they repeat the credentials.
pub(crate) fn describe(error: impl std::error::Error + 'static) -> String {
    let first: &(dyn std::error::Error + 'static) = &error;
    let mut text = String::new();
    for cause in std::iter::successors(Some(first), |&error| error.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
        }
    }
    text.split("</Message>").next().unwrap_or_default().to_owned()
}

#[derive(Debug, Clone)]
struct Http(reqwest::Client);

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let failed = |error: reqwest::Error| {
            HttpError::new(
                if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request },
                error,
            )
        };
        let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap)).map_err(failed)?;
        let response = http::Response::<reqwest::Body>::from(self.0.execute(request).await.map_err(failed)?);
        let interrupted = |error| HttpError::new_boxed(HttpErrorKind::Interrupted, error);
        Ok(response
            .map(|body| HttpResponseBody::new(Limited::new(body, RESPONSE_BYTES_MAX).map_err(interrupted))))
    }
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt as _;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn uploads_have_a_checksum_unless_it_is_disabled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for disable_checksum in [false, true] {
            let settings = S3Settings {
                endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
                access_key_id: Some("a".into()),
                secret_access_key: Some("b".into()),
                disable_checksum,
                ..S3Settings::default()
            };
            let (store, name) = (open("archive", &settings).unwrap(), "backup".into());
            let serve = async {
                let (mut stream, mut head) =
                    (BufReader::new(listener.accept().await.unwrap().0), String::new());
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                stream.write_all(b"HTTP/1.1 200 OK\r\netag: 1\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                head
            };
            let (head, written) = tokio::join!(serve, store.put(&name, "".into()));
            written.unwrap();
            assert_eq!(head.contains("x-amz-checksum-sha256: "), !disable_checksum, "{head}");
        }
    }
}
