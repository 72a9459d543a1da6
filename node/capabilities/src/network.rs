//! Connections to backends: dialled through the pod, optionally with TLS, and with a limit on the size of a response.

#[cfg(test)]
mod tests;

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use isopod_tls::Trust;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::context::{Io, MAX_RESULT_BYTES, Pod, result_too_large};
use crate::settings::InvalidSetting;

/// Timeout for connecting and authenticating.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Trusts the certificates in `authority` (PEM), or the node's root certificates if it is `None`.
pub(crate) fn tls_config(authority: Option<&str>) -> Result<Arc<ClientConfig>, InvalidSetting> {
    static SYSTEM: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| Arc::new(Trust::system().config()));
    let Some(pem) = authority else { return Ok(SYSTEM.clone()) };
    Ok(Arc::new(Trust::bundle(pem.as_bytes()).map_err(|_| InvalidSetting::Authority)?.config()))
}

/// Counts the bytes of the current response. Client libraries buffer a whole message, however large the server makes it.
#[derive(Clone, Default)]
pub(crate) struct ResponseLimit(Arc<AtomicUsize>);

impl ResponseLimit {
    pub(crate) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.0.load(Ordering::Relaxed) > MAX_RESULT_BYTES
    }
}

/// A connection to a backend.
pub(crate) struct Socket {
    io: Box<dyn Io>,
    limit: Option<ResponseLimit>,
}

impl Socket {
    /// Connects to `host`, with TLS if it is configured.
    pub(crate) async fn connect(
        pod: &dyn Pod,
        host: &str,
        port: u16,
        tls: Option<Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let mut io = pod.connect(host, port).await?;
        if let Some(tls) = tls {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            io = Box::new(TlsConnector::from(tls).connect(name, io).await?);
        }
        Ok(Self { io, limit: None })
    }

    /// Makes reads fail once `limit` is exceeded.
    pub(crate) fn limited(self, limit: &ResponseLimit) -> Self {
        Self { limit: Some(limit.clone()), ..self }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.limit.as_ref().is_some_and(ResponseLimit::is_exceeded) {
            return Poll::Ready(Err(io::Error::other(result_too_large())));
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        if let Some(limit) = &self.limit {
            limit.0.fetch_add(buf.filled().len() - before, Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
