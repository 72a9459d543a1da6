//! HTTP clients over streams that the caller opens.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{self, Builder};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::{Body, BoxError};

/// A byte stream in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Connection for Box<dyn Io> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

type Connecting = BoxFuture<'static, Result<Box<dyn Io>, BoxError>>;
type Driver = BoxFuture<'static, hyper::Result<()>>;

#[derive(Clone)]
struct Connector(Arc<dyn Fn(Uri) -> Connecting + Send + Sync>);

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, origin: Uri) -> Self::Future {
        self.0(origin).map_ok(TokioIo::new).boxed()
    }
}

/// A client that reuses its connections to each origin. Clones share them.
#[derive(Clone, Debug)]
pub struct Pool(Arc<legacy::Client<Connector, Body>>);

impl Pool {
    /// The default settings: HTTP/1.1, and idle connections are closed after 90 s.
    pub fn builder() -> Builder {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.timer(TokioTimer::new()).pool_timer(TokioTimer::new());
        builder
    }

    /// A pool whose connections `connect` opens.
    pub fn new(settings: &Builder, connect: impl Fn(Uri) -> Connecting + Send + Sync + 'static) -> Pool {
        Pool(Arc::new(settings.build(Connector(Arc::new(connect)))))
    }

    /// A pool of TCP connections: all with TLS if it is given, and otherwise none.
    pub fn tcp(tls: Option<ClientConfig>) -> Pool {
        let tls = tls.map(|tls| TlsConnector::from(Arc::new(tls)));
        Pool::new(&Pool::builder(), move |origin| dial(origin, tls.clone()).boxed())
    }

    /// Sends a request with an absolute URI, and returns when the response's headers arrive.
    #[inline(never)]
    pub fn send(
        &self,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Incoming>, legacy::Error>> {
        self.0.request(request).boxed()
    }
}

async fn dial(origin: Uri, tls: Option<TlsConnector>) -> Result<Box<dyn Io>, BoxError> {
    let host = origin.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = origin.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    Ok(Box::new(tls.connect(host.to_owned().try_into()?, stream).await?))
}

/// Starts HTTP/1.1 on a stream. The caller polls the second future, which ends with the connection or its upgrade.
#[inline(never)]
pub fn handshake(stream: Box<dyn Io>) -> BoxFuture<'static, hyper::Result<(SendRequest<Body>, Driver)>> {
    let started = http1::handshake(TokioIo::new(stream));
    started.map_ok(|(sender, connection)| (sender, connection.with_upgrades().boxed())).boxed()
}

/// Sends one HTTP/1.1 request on a stream. Dropping the future or the response's body closes the stream, unless it was
/// upgraded.
#[inline(never)]
pub fn exchange(
    stream: Box<dyn Io>,
    request: Request<Body>,
) -> BoxFuture<'static, hyper::Result<Response<Body>>> {
    Box::pin(async move {
        let (mut sender, connection) = handshake(stream).await?;
        let mut driver = AbortOnDropHandle::new(tokio::spawn(connection));
        let response = sender.send_request(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // A failure is reported by the upgrade.
            drop((&mut driver).await);
        }
        let own_driver = move |error: hyper::Error| {
            driver.abort();
            BoxError::from(error)
        };
        Ok(response.map(|body| body.map_err(own_driver).boxed_unsync()))
    })
}
