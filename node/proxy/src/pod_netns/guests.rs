//! Relays from a pod's network namespace to the sockets of its own WebAssembly guests.
//!
//! Those sockets are in the host's namespace at the pod's address, because a guest may listen before the pod has a
//! sandbox, and outlives it. Their ports are opened inside too, at that address and at localhost.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use isopod_node_net::local::LocalPods;
use isopod_node_net::netns::LOCALHOST;
use isopod_node_net::tcp_relay;
use isopod_node_net::traffic::Stream;
use isopod_node_net::udp_relay::carry;
use tokio::net::TcpSocket;
use tokio::sync::Semaphore;
use tokio_util::sync::DropGuard;
use tokio_util::task::AbortOnDropHandle;

use super::{CONNECTIONS, PodListeners, PodNetwork};
use crate::data_path::dial::connected;

/// The sockets that are open for guests in one namespace, by their address there.
pub(super) struct Guests {
    /// Separate from the limit on the pod's own connections, because other callers also arrive here.
    room: Arc<Semaphore>,
    connections: HashMap<SocketAddr, DropGuard>,
    datagrams: HashMap<SocketAddr, AbortOnDropHandle<()>>,
}

impl Default for Guests {
    fn default() -> Self {
        Self {
            room: Arc::new(Semaphore::new(CONNECTIONS)),
            connections: HashMap::new(),
            datagrams: HashMap::new(),
        }
    }
}

impl PodListeners {
    /// Opens the ports on which guests currently listen, and closes the others. A port that a Docker container has
    /// bound is skipped.
    pub(super) async fn open_guest_ports(&self, pod_ns: &mut PodNetwork) {
        let local = &self.out.path.local;
        for (at, guest) in missing(&mut pod_ns.guests.connections, local.listening_at(pod_ns.pod.addr)) {
            let Ok(listener) = pod_ns.network.listen(at).await else { continue };
            let guard =
                self.accept(pod_ns, &pod_ns.guests.room, listener, move |path, _, near, _, _| async move {
                    if let Err(error) = pass(&path.local, near, guest).await {
                        tracing::debug!(%guest, %error, "connection to a guest in the same pod failed");
                    }
                });
            pod_ns.guests.connections.insert(at, guard);
        }
        for (at, guest) in missing(&mut pod_ns.guests.datagrams, local.guests_taking_at(pod_ns.pod.addr)) {
            let Ok(socket) = pod_ns.network.datagrams(at).await else { continue };
            let carry = carry(socket, move |_| Box::pin(connected(Some(guest.ip()), guest)));
            pod_ns.guests.datagrams.insert(at, AbortOnDropHandle::new(tokio::spawn(carry)));
        }
    }
}

/// Closes the sockets that belong to none of the `guests`. Returns the addresses that are not open yet, each with its
/// guest.
fn missing<T>(open: &mut HashMap<SocketAddr, T>, guests: Vec<SocketAddr>) -> Vec<(SocketAddr, SocketAddr)> {
    open.retain(|at, _| guests.iter().any(|guest| guest.port() == at.port()));
    let both = |guest: SocketAddr| [(guest, guest), (SocketAddr::new(LOCALHOST, guest.port()), guest)];
    guests.into_iter().flat_map(both).filter(|(at, _)| !open.contains_key(at)).collect()
}

async fn pass(local: &LocalPods, near: Stream, guest: SocketAddr) -> io::Result<()> {
    if !local.listens(guest) {
        // Another program on the host might accept the connection.
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    let socket = TcpSocket::new_v4()?;
    // From any other address it would be steered back into the namespace.
    socket.bind(SocketAddr::new(guest.ip(), 0))?;
    let far = socket.connect(guest).await?;
    far.set_nodelay(true)?;
    near.set_nodelay()?;
    tcp_relay::pass(near, far.into()).await
}
