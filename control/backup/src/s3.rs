//! Opens an S3 bucket with static credentials. Never queries a metadata service.

use std::sync::Arc;
use std::time::Duration;

use isopod_s3::{Bucket, Settings, Transport};
use isopod_tls::Trust;
use object_store::ObjectStore;
use reqwest::redirect::Policy;

use crate::error::{Cannot as _, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one request, which uploads at most one part.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);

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
    let bucket = Bucket::new(&Settings {
        endpoint: settings.endpoint.as_deref(),
        region: settings.region.as_deref(),
        bucket,
        prefix,
        access_key_id: id,
        secret_access_key: secret,
        session_token: settings.session_token.as_deref(),
        checksum: !settings.disable_checksum,
        retry_timeout: RETRY_TIMEOUT,
    });
    let bucket = bucket.map_err(|invalid| Error::Invalid(invalid.to_string()))?;
    let client = isopod_http::external(Trust::system().config()).redirect(Policy::none());
    let client = client.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT).build();
    // A key that is no valid object name is no backup either.
    bucket
        .open(Transport::External(client.cannot("create an S3 client")?), |_| ())
        .cannot("create an S3 client")
}

pub(crate) fn describe(error: impl std::error::Error) -> String {
    isopod_s3::describe(&error)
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
                    (BufReader::new(isopod_http::accept(&listener).await.0), String::new());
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
