//! Accepts the connections of other nodes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::deliver::Receiver;
use super::{protocol, tls};
use crate::data_path::DataPath;

/// Maximum unauthenticated connections. A new one evicts the oldest, so that idle ones cannot lock nodes out.
const HANDSHAKES: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum authenticated connections; more are closed.
const CONNECTIONS: usize = 4096;
/// Maximum streams across all connections; more are refused.
const STREAMS: usize = 16_384;
/// A connection is closed if the peer is unresponsive for this long.
const SILENCE: Duration = Duration::from_secs(30);

type Connection = h2::server::Connection<TlsStream<TcpStream>, Bytes>;

/// The link's port.
pub(crate) struct Listener {
    pub(crate) socket: TcpListener,
    pub(crate) tls: TlsAcceptor,
}

impl Listener {
    /// Accepts until `stop`; open streams may then finish.
    pub(crate) async fn run(self, path: Arc<DataPath>, stop: CancellationToken) {
        let (connections, streams) =
            (Arc::new(Semaphore::new(CONNECTIONS)), Arc::new(Semaphore::new(STREAMS)));
        let mut handshakes = std::collections::VecDeque::new();
        let accept = || async {
            isopod_node_net::handover::resumed().await;
            isopod_http::accept(&self.socket).await
        };
        while let Some((tcp, from)) = stop.run_until_cancelled(accept()).await {
            if handshakes.len() >= HANDSHAKES {
                handshakes.pop_front();
            }
            let replaced = CancellationToken::new();
            handshakes.push_back(replaced.clone().drop_guard());
            let handshake = replaced.run_until_cancelled_owned(authenticate(self.tls.clone(), tcp, from));
            let (connections, streams, stop) = (connections.clone(), streams.clone(), stop.clone());
            let (tasks, path) = (&path.tasks, Arc::clone(&path));
            tasks.spawn(async move {
                let Some((node, connection)) = Box::pin(handshake).await.flatten() else { return };
                let Ok(_permit) = connections.try_acquire() else {
                    return tracing::warn!(node, limit = CONNECTIONS, "too many link connections");
                };
                serve(connection, Arc::new(Receiver { path, node, streams, stop })).await;
            });
        }
    }
}

async fn authenticate(tls: TlsAcceptor, tcp: TcpStream, from: SocketAddr) -> Option<(String, Connection)> {
    let outcome = timeout(HANDSHAKE_TIMEOUT, handshake(tls, tcp)).await.map_err(io::Error::from).flatten();
    outcome.inspect_err(|error| tracing::debug!(%from, %error, "link handshake failed")).ok()
}

async fn handshake(tls: TlsAcceptor, tcp: TcpStream) -> io::Result<(String, Connection)> {
    tcp.set_nodelay(true)?;
    SockRef::from(&tcp)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE / 3).with_interval(SILENCE / 3))?;
    SockRef::from(&tcp).set_tcp_user_timeout(Some(SILENCE))?;
    let mut stream = tls.accept(tcp).await?;
    let session = stream.get_mut().1;
    session.set_buffer_limit(tls::BUFFER_LIMIT);
    let node = tls::client_node(session)
        .ok_or_else(|| io::Error::other("the certificate is not a node certificate"))?;
    let handshake = h2::server::Builder::new()
        .initial_window_size(protocol::STREAM_WINDOW)
        .initial_connection_window_size(protocol::CONNECTION_WINDOW)
        .max_frame_size(protocol::FRAME_BYTES)
        .max_send_buffer_size(protocol::SEND_BUFFER)
        .max_header_list_size(protocol::HEADER_BYTES)
        .max_concurrent_streams(protocol::ACCEPTED_STREAMS)
        // Clients that cancel or send malformed requests must not close the connection that others share.
        .max_pending_accept_reset_streams(STREAMS)
        .max_local_error_reset_streams(None)
        .handshake(stream);
    Ok((node, handshake.await.map_err(io::Error::other)?))
}

async fn serve(mut connection: Connection, receiver: Arc<Receiver>) {
    let (mut stop, mut is_stopping) = (pin!(receiver.stop.cancelled()), false);
    loop {
        // Cancel-safe: `accept` takes a stream only when it returns it.
        tokio::select! {
            biased;
            () = &mut stop, if !is_stopping => {
                is_stopping = true;
                connection.graceful_shutdown();
            }
            stream = connection.accept() => match stream {
                Some(Ok((request, respond))) => drop(receiver.path.tasks.spawn(Arc::clone(&receiver).deliver(request, respond))),
                Some(Err(error)) => return tracing::debug!(node = receiver.node, %error, "link connection failed"),
                None => return,
            },
        }
    }
}
