//! Sends the requests of `object_store`, and limits the size of responses that it reads into memory.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use http_body_util::{BodyExt as _, Limited};
use isopod_http::{BoxError, Pool};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use tokio::time::timeout;

use crate::listing;

/// The limit for every response but an object's content.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// How requests reach the server.
#[derive(Clone)]
#[non_exhaustive]
pub enum Transport {
    /// By a client of [`isopod_http::external`], which has its own timeouts.
    External(reqwest::Client),
    /// By this pool, with this timeout for the response's headers and for a listing.
    Direct(Pool, Duration),
}

#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) transport: Transport,
    pub(crate) skipped: Arc<dyn Fn(&str) + Send + Sync>,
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

fn failed(is_connect: bool, error: impl Into<BoxError>) -> HttpError {
    HttpError::new_boxed(
        if is_connect { HttpErrorKind::Connect } else { HttpErrorKind::Request },
        error.into(),
    )
}

impl Http {
    async fn send(&self, request: HttpRequest) -> Result<http::Response<reqwest::Body>, HttpError> {
        match &self.transport {
            Transport::External(client) => {
                let request =
                    request.map(reqwest::Body::wrap).try_into().map_err(|error| failed(false, error))?;
                Ok(client.execute(request).await.map_err(|error| failed(error.is_connect(), error))?.into())
            }
            Transport::Direct(pool, _) => {
                let response = pool.send(request.map(isopod_http::boxed)).await;
                Ok(response.map_err(|error| failed(error.is_connect(), error))?.map(reqwest::Body::wrap))
            }
        }
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query();
        let is_download = request.method() == Method::GET && query.is_none();
        let is_listing = query.is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let time = if let Transport::Direct(_, time) = self.transport { time } else { Duration::MAX };
        let timed_out = |error| HttpError::new(HttpErrorKind::Timeout, error);
        let response = timeout(time, self.send(request)).await.map_err(timed_out)??;

        let limit =
            if is_download && response.status().is_success() { usize::MAX } else { RESPONSE_BYTES_MAX };
        let interrupted = |error| HttpError::new_boxed(HttpErrorKind::Interrupted, error);
        let (head, body) = response.into_parts();
        let body =
            object_store::client::HttpResponseBody::new(Limited::new(body, limit).map_err(interrupted));
        if !is_listing {
            return Ok(HttpResponse::from_parts(head, body));
        }
        let xml = timeout(time, body.bytes()).await.map_err(timed_out)??;
        let (xml, invalid) = listing::without_invalid_keys(&String::from_utf8_lossy(&xml));
        if let Some(key) = invalid {
            (self.skipped)(&key);
        }
        Ok(HttpResponse::from_parts(head, xml.into()))
    }
}
