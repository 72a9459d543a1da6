//! Lets programs on the host connect to any port, declared or not, of pods that have their own network namespace.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use isopod_node_net::listener::{Sharing, bind};
use isopod_node_net::netns::{LOCALHOST, NetNs, Steering};
use isopod_node_net::tcp_relay;
use isopod_node_net::traffic::Stream;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::data_path::DataPath;

/// Maximum concurrent connections; more wait in the accept queue.
const CONNECTIONS: usize = 2048;

/// Steers the host's connections to pods. After it is dropped, only the ports that containers declare are reachable.
pub(crate) struct HostAccess {
    steering: Steering,
    listener: Arc<TcpListener>,
}

impl HostAccess {
    /// Fails if the kernel lacks support or this process lacks permission.
    pub(crate) fn open(path: &Arc<DataPath>, stop: &CancellationToken) -> io::Result<HostAccess> {
        // The host's namespace has no pod address of its own.
        let steering = NetNs::of_process(std::process::id())?.steering(Ipv4Addr::UNSPECIFIED)?;
        let listener = Arc::new(bind(SocketAddr::new(LOCALHOST, 0), Sharing::Alone)?);
        path.tasks.spawn(accept(Arc::clone(path), Arc::clone(&listener), stop.clone()));
        Ok(HostAccess { steering, listener })
    }

    /// Steers connections to the pod with this address.
    pub(crate) fn lead(&self, pod: IpAddr) {
        if let IpAddr::V4(pod) = pod
            && let Err(error) = self.steering.lead_all(pod, &self.listener)
        {
            tracing::debug!(%pod, %error, "failed to set up steering; the host reaches only the pod's declared ports");
        }
    }

    /// Stops steering this address, which another pod may then get.
    pub(crate) fn forget(&self, pod: IpAddr) {
        if let IpAddr::V4(pod) = pod {
            self.steering.forget(pod);
        }
    }
}

async fn accept(path: Arc<DataPath>, listener: Arc<TcpListener>, stop: CancellationToken) {
    let room = Arc::new(Semaphore::new(CONNECTIONS));
    while let Some((near, peer)) = stop.run_until_cancelled(isopod_http::accept(&listener)).await {
        let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return };
        let on = Arc::clone(&path);
        path.tasks.spawn(async move {
            if let Err(error) = enter(&on, near, peer.ip()).await {
                tracing::debug!(%peer, %error, "connection from the host to a pod failed");
            }
            drop(permit);
        });
    }
}

async fn enter(path: &DataPath, near: TcpStream, from: IpAddr) -> io::Result<()> {
    let to = near.local_addr()?;
    let network = path.local.network(to.ip()).ok_or(io::ErrorKind::ConnectionRefused)?;
    match network.connect(to, Some(from)).await {
        Ok(far) => tcp_relay::pass(near.into(), Stream::new(far, path.local.traffic_of(to.ip()))).await,
        Err(error) => {
            near.set_zero_linger().ok();
            Err(error)
        }
    }
}
