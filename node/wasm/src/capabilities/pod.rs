//! Gives the backends their pod's network and log. A connection takes the same path as one from the guest's own socket.

use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use isopod_capabilities::{Io, Pod};
use isopod_node_net::local::{Outbound, OutboundError, PodIdentity};
use isopod_node_net::traffic::Stream;
use isopod_node_pod::logs::LogSink;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard};
use wasmtime_wasi::async_trait;

use crate::resources::descriptors::{Quota, Slot};
use crate::runtime_log::RuntimeLog;

/// Buffer size in each direction between a backend's client and the proxy.
const PIPE_BYTES: usize = 64 << 10;
/// How long the last bytes of a closed connection, such as a request to cancel a query, may take to reach the server.
const LINGER: Duration = Duration::from_secs(2);
const EGRESS_ADVICE: &str =
    "a host outside the cluster must be named in the pod's annotation isopod.dev/egress";

pub(crate) struct PodAccess {
    pod: PodIdentity,
    outbound: Arc<dyn Outbound>,
    descriptors: Arc<Quota>,
    log: RuntimeLog,
}

impl PodAccess {
    pub(crate) fn new(
        pod: &PodIdentity,
        outbound: &Arc<dyn Outbound>,
        descriptors: &Arc<Quota>,
        logs: &LogSink,
    ) -> Self {
        let log = RuntimeLog::new(logs.clone());
        Self { pod: pod.clone(), outbound: outbound.clone(), descriptors: descriptors.clone(), log }
    }
}

#[async_trait]
impl Pod for PodAccess {
    async fn connect(&self, host: &str, port: u16) -> io::Result<Box<dyn Io>> {
        let slot = self.descriptors.take().ok_or(rustix::io::Errno::MFILE)?;
        let addresses = match host.parse::<IpAddr>() {
            Ok(address) => vec![address],
            Err(_) => self.outbound.resolve(&self.pod, host).await.unwrap_or_default(),
        };
        let mut failure = io::Error::other(format!("no such host; {EGRESS_ADVICE}"));
        for address in addresses {
            match self.outbound.connect(&self.pod, SocketAddr::new(address, port)).await {
                Ok(carry) => {
                    let (client, proxy) = tokio::io::duplex(PIPE_BYTES);
                    let traffic_relay = carry(Stream::in_process(proxy, self.pod.traffic.clone()));
                    let closed = CancellationToken::new();
                    let connection = Connection { pipe: client, _closed: closed.clone().drop_guard() };
                    // The task ends at most `LINGER` after the connection closes.
                    let _relay = tokio::spawn(relay(traffic_relay, closed, slot));
                    return Ok(Box::new(connection));
                }
                Err(OutboundError::Denied { .. }) => {
                    failure = io::Error::other(format!("egress is denied; {EGRESS_ADVICE}"))
                }
                Err(error) => failure = io::Error::other(error),
            }
        }
        Err(failure)
    }

    fn report(&self, message: &dyn Display) {
        self.log.write(message);
    }
}

async fn relay(mut traffic_relay: impl Future<Output = ()> + Unpin, closed: CancellationToken, _slot: Slot) {
    if closed.run_until_cancelled(&mut traffic_relay).await.is_none() {
        let _ = tokio::time::timeout(LINGER, traffic_relay).await;
    }
}

/// The client's end of a pipe to the proxy. Dropping it closes the socket, whatever the server does.
struct Connection {
    pipe: DuplexStream,
    _closed: DropGuard,
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}
