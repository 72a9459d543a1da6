//! Accepts public connections and terminates TLS.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use isopod_node_client::retry::Retry;
use isopod_node_net::limits::{Limits, Share, client_key, configure};
use isopod_node_net::listener::{Sharing, bind};
use rustls::crypto::ring;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::forwarded::Client;
use crate::request::Connection;
use crate::sockets::{self, Sockets};
use crate::state::Shared;

/// How long connections wait in the backlog for the first routes after a start.
const STARTUP_WAIT: Duration = Duration::from_secs(10);
/// How often the interfaces are checked for new addresses.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Acceptor {
    pub(crate) shared: Arc<Shared>,
    pub(crate) limits: Arc<Limits<IpAddr>>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

impl Acceptor {
    /// Accepts until it is dropped, and follows the addresses of the interfaces.
    pub(crate) async fn run(&self, sockets: Option<Sockets>, is_tls: bool) {
        let Some(Sockets { address, open: mut new }) = sockets else { return };
        let tls = is_tls.then(|| tls_acceptor(Arc::clone(&self.shared)));
        if timeout(STARTUP_WAIT, self.shared.loaded.cancelled()).await.is_err() {
            tracing::warn!("routes are not loaded yet; public requests get status 503");
        }
        let (mut loops, mut open, mut retry) = (FuturesUnordered::new(), HashMap::new(), Retry::default());
        loop {
            for (ip, listener) in new.drain(..) {
                let close = CancellationToken::new();
                open.insert(ip, close.clone().drop_guard());
                loops.push(close.run_until_cancelled_owned(self.accept(listener, tls.as_ref())));
            }
            let mut rescan = std::pin::pin!(tokio::time::sleep(RESCAN_INTERVAL));
            loop {
                // Cancel-safe: the accept loops stay in their set.
                tokio::select! {
                    () = &mut rescan => break,
                    Some(_) = loops.next() => {}
                }
            }
            let Ok(wanted) = sockets::expand(address.ip()) else { continue };
            open.retain(|ip, _| wanted.contains(ip));
            for ip in wanted.into_iter().filter(|ip| !open.contains_key(ip)) {
                match bind(SocketAddr::new(ip, address.port()), Sharing::Alone) {
                    Ok(listener) => new.push((ip, listener)),
                    Err(error) if retry.should_log() => {
                        tracing::warn!(%ip, port = address.port(), %error, "failed to listen on a new address; retrying");
                    }
                    Err(_) => {}
                }
            }
        }
    }

    async fn accept(&self, listener: TcpListener, tls: Option<&TlsAcceptor>) {
        loop {
            isopod_node_net::handover::resumed().await;
            let (stream, peer) = isopod_http::accept(&listener).await;
            self.spawn(stream, peer, tls.cloned());
        }
    }

    fn spawn(&self, stream: TcpStream, peer: SocketAddr, tls: Option<TlsAcceptor>) {
        let (shared, stop) = (Arc::clone(&self.shared), self.stop.child_token());
        let client = Client::new(peer.ip().to_canonical(), &shared.trusted_proxies);
        let share = Share::Fraction(if client.is_trusted { 1 } else { 2 });
        let Some(permit) = self.limits.admit(client_key(client.address), share) else {
            shared.metrics.refused.inc();
            return;
        };
        self.tasks.spawn(async move {
            shared.metrics.connections.inc();
            if let Err(error) = configure(&stream) {
                tracing::debug!(%peer, %error, "failed to set socket options");
            }
            let mut connection =
                Connection { shared: Arc::clone(&shared), client, is_tls: tls.is_some(), server_name: None };
            match tls {
                None => Box::pin(shared.edge.serve(stream, peer, connection, stop)).await,
                Some(tls) => match Box::pin(timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)))
                    .await
                    .unwrap_or_else(|elapsed| Err(elapsed.into()))
                {
                    Ok(stream) => {
                        connection.server_name =
                            stream.get_ref().1.server_name().map(|name| name.trim_end_matches('.').into());
                        Box::pin(shared.edge.serve(stream, peer, connection, stop)).await;
                    }
                    Err(error) => {
                        shared.metrics.failed_handshakes.inc();
                        tracing::debug!(%peer, %error, "TLS handshake failed");
                    }
                },
            }
            shared.metrics.connections.dec();
            drop(permit);
        });
    }
}

fn tls_acceptor(shared: Arc<Shared>) -> TlsAcceptor {
    let mut config = isopod_tls::server().with_no_client_auth().with_cert_resolver(shared);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    if let Ok(ticketer) = ring::Ticketer::new() {
        config.ticketer = ticketer;
    }
    TlsAcceptor::from(Arc::new(config))
}
