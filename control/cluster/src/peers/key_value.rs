//! The transport of the key-value group, which shares only the listener with the control plane's.
//!
//! Its connections negotiate their own ALPN protocol and are handed to the group's thread after the TLS handshake, so
//! its traffic takes neither queue space nor processor time from the control plane. A member of an earlier release
//! negotiates `h2` instead and responds with 404.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::{Arc, Mutex, PoisonError};

use isopod_auth::tls::PeerTls;
use isopod_raft_store::MemberId;
use rustls::{ClientConfig, ServerConfig};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;

use super::{Inbound, Peers, incoming};

/// HTTP/2, carrying the stream at [`PATH`].
pub(super) const ALPN: &[u8] = b"isopod-kv/1";
const PATH: &str = "/isopod/kv/1";
/// Each member has one, and may have a few that are not yet known to be dead.
const MAX_CONNECTIONS: usize = 64;

type Connection = (MemberId, TlsStream<TcpStream>);

/// Where the listener sends the group's connections while the group runs.
#[derive(Clone, Default)]
pub(super) struct Handover(Arc<Mutex<Option<mpsc::Sender<Connection>>>>);

impl Handover {
    /// Closes the connection if the group is not running. The other member connects again.
    pub(super) fn send(&self, member: MemberId, stream: TlsStream<TcpStream>) {
        if let Some(sender) = &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            drop(sender.try_send((member, stream)));
        }
    }
}

/// The listener's configuration, which also accepts the group's protocol.
pub(super) fn server_config(tls: &PeerTls) -> Arc<ServerConfig> {
    let mut server = ServerConfig::clone(&tls.server);
    server.alpn_protocols.insert(0, ALPN.to_vec());
    Arc::new(server)
}

impl Peers {
    /// A transport with its own queues and connections. It receives through the listener of this one.
    pub fn for_key_value(&self) -> Peers {
        let shared = &self.shared;
        let mut client = ClientConfig::clone(&shared.tls.client);
        client.alpn_protocols.insert(0, ALPN.to_vec());
        let tls = PeerTls { client: Arc::new(client), ..shared.tls.clone() };
        Peers::with_path(shared.own, tls, shared.advertised.clone(), PATH, shared.handover.clone())
    }

    /// As [`run`](Peers::run), for the result of [`for_key_value`](Peers::for_key_value). Runs until it is dropped.
    pub async fn run_handed_over(self, inbound: Arc<dyn Inbound>) {
        let (sender, mut connections) = mpsc::channel(MAX_CONNECTIONS);
        *self.shared.handover.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        let receiving = async {
            let mut tasks = JoinSet::new();
            while let Some((member, mut stream)) = connections.recv().await {
                while tasks.try_join_next().is_some() {}
                match register_here(stream.get_mut().0) {
                    Ok(()) if tasks.len() >= MAX_CONNECTIONS => {}
                    Ok(()) => {
                        drop(tasks.spawn(incoming::serve(stream, member, self.clone(), Arc::clone(&inbound))))
                    }
                    Err(error) => tracing::warn!(%member, %error, "cannot take over a key-value connection"),
                }
            }
        };
        // Cancel-safe: whichever ends, both are dropped.
        tokio::select! {
            () = receiving => {}
            never = self.send_all() => match never {},
        }
    }
}

/// Moves a socket to the current runtime. The listener's runtime polls nothing while its thread waits for the disk.
fn register_here(stream: &mut TcpStream) -> io::Result<()> {
    *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
    Ok(())
}
