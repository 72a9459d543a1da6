//! Counts the bytes that pods send and receive: on relayed connections, and in the bodies of in-process requests and
//! responses.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use isopod_traffic::Client;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::body::Body;

/// The counters of one pod.
#[derive(Debug, Default)]
pub struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    workload: OnceLock<Client>,
}

const TRACE_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("traceparent"), HeaderName::from_static("tracestate")];

/// The W3C trace context of a traced request to a guest. The runtime copies this extension to the requests that the
/// guest sends while handling it, so that they join the trace even if the guest does not support tracing.
#[derive(Debug, Clone)]
pub struct TraceContext([Option<HeaderValue>; 2]);

impl TraceContext {
    /// The context in these headers.
    pub fn of(headers: &HeaderMap) -> TraceContext {
        TraceContext(TRACE_HEADERS.map(|name| headers.get(name).cloned()))
    }

    /// Adds it to headers that have no context of their own.
    pub fn add_to(self, headers: &mut HeaderMap) {
        if TraceContext::of(headers).0 == [None, None] {
            for (name, value) in
                TRACE_HEADERS.into_iter().zip(self.0).filter_map(|(name, value)| Some((name, value?)))
            {
                headers.try_insert(name, value).ok();
            }
        }
    }
}

/// The bytes that a pod has received and sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficTotals {
    /// Bytes received by the pod.
    pub received_bytes: u64,
    /// Bytes sent by the pod.
    pub sent_bytes: u64,
}

impl Traffic {
    /// The workload that the pod's requests are counted for.
    pub fn workload(&self) -> Option<&Client> {
        self.workload.get()
    }

    /// Sets that workload. Only the first call has an effect.
    pub fn set_workload(&self, workload: impl FnOnce() -> Client) {
        self.workload.get_or_init(workload);
    }

    /// The totals so far.
    pub fn carried(&self) -> TrafficTotals {
        TrafficTotals {
            received_bytes: self.received.load(Ordering::Relaxed),
            sent_bytes: self.sent.load(Ordering::Relaxed),
        }
    }

    /// Counts bytes that the pod received.
    pub fn received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that the pod sent.
    pub fn sent(&self, bytes: u64) {
        self.sent.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts the bytes of a body that the pod receives or sends: immediately if its size is known, otherwise as they
    /// are read.
    pub fn count(self: &Arc<Self>, body: Body, direction: fn(&Traffic, u64)) -> Body {
        if let Some(bytes) = body.size_hint().exact() {
            direction(self, bytes);
            return body;
        }
        let traffic = Arc::clone(self);
        let counted = body.map_frame(move |frame| {
            direction(&traffic, frame.data_ref().map_or(0, |data| data.len() as u64));
            frame
        });
        counted.boxed_unsync()
    }
}

/// A byte stream that is not a socket of this process.
trait Tunnel: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Tunnel for T {}

/// A connection that the node relays. If the peer is a pod, bytes read from it count as sent by the pod.
pub struct Stream {
    connection: Either<TcpStream, Box<dyn Tunnel>>,
    pod: Option<Arc<Traffic>>,
}

impl Stream {
    /// Counts the traffic for `pod`, if the peer is a pod of this node.
    pub fn new(connection: TcpStream, pod: Option<Arc<Traffic>>) -> Stream {
        Stream { connection: Either::Left(connection), pod }
    }

    /// Wraps the end of a pipe whose other end acts for `pod` inside this process.
    pub fn in_process(pipe: tokio::io::DuplexStream, pod: Arc<Traffic>) -> Stream {
        Stream { connection: Either::Right(Box::new(pipe)), pod: Some(pod) }
    }

    /// Wraps a tunnel to another node, which counts the traffic of its own pod.
    pub fn tunnel(tunnel: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static) -> Stream {
        Stream { connection: Either::Right(Box::new(tunnel)), pod: None }
    }

    /// The socket; `None` for a tunnel or an in-process pipe.
    pub fn socket(&self) -> Option<&TcpStream> {
        match &self.connection {
            Either::Left(socket) => Some(socket),
            Either::Right(_) => None,
        }
    }

    /// Sets `TCP_NODELAY`, if this is a socket.
    pub fn set_nodelay(&self) -> io::Result<()> {
        self.socket().map_or(Ok(()), |socket| socket.set_nodelay(true))
    }

    /// The address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket().ok_or(io::ErrorKind::Unsupported)?.local_addr()
    }

    /// Closes the connection with a TCP reset.
    pub fn reset(self) {
        // If this fails, the connection is closed normally.
        if let Some(socket) = self.socket() {
            socket.set_zero_linger().ok();
        }
    }

    fn count(&self, direction: fn(&Traffic, u64), bytes: usize) {
        if let Some(pod) = &self.pod {
            direction(pod, bytes as u64);
        }
    }
}

impl From<TcpStream> for Stream {
    fn from(connection: TcpStream) -> Stream {
        Stream::new(connection, None)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.connection).poll_read(cx, buf);
        self.count(Traffic::sent, buf.filled().len() - before);
        polled
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.connection).poll_write(cx, buf))?;
        self.count(Traffic::received, written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.connection).poll_write_vectored(cx, bufs))?;
        self.count(Traffic::received, written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::body::full_body;

    #[tokio::test]
    async fn connections_count_both_ways() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let far = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut pod, _) = listener.accept().await.unwrap();
        let traffic = Arc::new(Traffic::default());
        let mut carried = Stream::new(far, Some(traffic.clone()));
        carried.write_all(b"question").await.unwrap();
        pod.read_exact(&mut [0; 8]).await.unwrap();
        pod.write_all(b"answer").await.unwrap();
        drop(pod);
        carried.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!(traffic.carried(), TrafficTotals { received_bytes: 8, sent_bytes: 6 });
    }

    #[tokio::test]
    async fn bodies_count_whether_or_not_their_length_is_known() {
        let traffic = Arc::new(Traffic::default());
        let frames = ["ab", "cde"].map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes()))));
        let streamed = traffic.count(StreamBody::new(stream::iter(frames)).boxed_unsync(), Traffic::received);
        assert_eq!(traffic.carried().received_bytes, 0);
        assert_eq!(streamed.collect().await.unwrap().to_bytes(), "abcde");
        traffic.count(full_body("four"), Traffic::sent);
        assert_eq!(traffic.carried(), TrafficTotals { received_bytes: 5, sent_bytes: 4 });
    }
}
