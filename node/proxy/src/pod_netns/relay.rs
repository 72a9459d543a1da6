//! Relays what a pod sends from its own network namespace to other pods and external hosts, and its UDP to Services.
//!
//! Whatever their destination, its connections arrive at one socket and its datagrams at another (see
//! [`isopod_node_net::netns::Steering`]).

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use isopod_node_net::local::{Outbound as _, OutboundError, PodIdentity};
use isopod_node_net::netns::RawUdp;
use isopod_node_net::traffic::Stream;
use isopod_node_net::udp_relay::{IDLE, LONGEST, REST};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, interval};
use tokio_util::task::AbortOnDropHandle;

use crate::data_path::dial::connected;
use crate::outbound::OutboundProxy;

/// UDP flows of one pod. One more replaces the least recently used, which its next datagram opens again.
const FLOWS_PER_POD: usize = 1024;
/// UDP flows of the process; each has a socket.
static FLOWS: Semaphore = Semaphore::const_new(4096);
/// How long a flow sends to its endpoint before the route is looked up again.
const ROUTE_TTL: Duration = Duration::from_millis(250);

/// Connects a pod's connection to its original destination. On failure it is reset, as by a host with a closed port.
pub(crate) async fn pass(out: &OutboundProxy, pod: &PodIdentity, near: Stream) -> Result<(), OutboundError> {
    let to = near.local_addr().map_err(|_| OutboundError::BadRequest("the connection has closed"))?;
    match out.connect(pod, to).await {
        Ok(carry) => {
            carry(near).await;
            Ok(())
        }
        Err(error) => {
            near.reset();
            Err(error)
        }
    }
}

/// Relays the datagrams that a pod sends, and their replies.
pub(crate) struct UdpRelay {
    out: OutboundProxy,
    pod: Arc<PodIdentity>,
    socket: UdpSocket,
    replies: Arc<RawUdp>,
    /// By source and destination, as the pod sees them.
    flows: HashMap<(SocketAddr, SocketAddr), Flow>,
}

struct Datagram {
    bytes: Vec<u8>,
    from: SocketAddr,
    to: SocketAddr,
}

struct Flow {
    /// On the host's network, connected to `endpoint`.
    socket: Arc<UdpSocket>,
    endpoint: SocketAddr,
    routed: Instant,
    used: watch::Sender<Instant>,
    replies: AbortOnDropHandle<io::Result<()>>,
    _permit: SemaphorePermit<'static>,
}

impl UdpRelay {
    /// `socket` is the one that the pod's datagrams will be steered to.
    pub(crate) fn new(
        out: OutboundProxy,
        pod: Arc<PodIdentity>,
        socket: UdpSocket,
        replies: Arc<RawUdp>,
    ) -> io::Result<Self> {
        setsockopt(&socket, sockopt::Ipv4OrigDstAddr, &true)?;
        Ok(Self { out, pod, socket, replies, flows: HashMap::new() })
    }

    /// Relays for as long as it is polled.
    pub(crate) async fn run(mut self) {
        let mut sweep = interval(IDLE / 2);
        loop {
            // Cancel-safe: a datagram is read only by the branch that completes.
            let received = tokio::select! {
                received = self.socket.async_io(Interest::READABLE, || receive(&self.socket)) => received,
                _ = sweep.tick() => {
                    self.flows.retain(|_, flow| flow.used.borrow().elapsed() < IDLE);
                    self.flows.keys().for_each(|(_, to)| self.out.outside.renew(&self.pod, to.ip()));
                    continue;
                }
            };
            match received {
                Ok(datagram) => {
                    if let Err(error) = self.forward(&datagram).await {
                        tracing::debug!(pod = self.pod.name, to = %datagram.to, %error, "datagram dropped");
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to receive datagram");
                    tokio::time::sleep(REST).await;
                }
            }
        }
    }

    /// A flow that fails is closed, so that its next datagram is routed again.
    async fn forward(&mut self, datagram: &Datagram) -> io::Result<()> {
        let (from, to) = (datagram.from, datagram.to);
        let flow = match self.flows.remove(&(from, to)).filter(|flow| !flow.replies.is_finished()) {
            Some(flow) if flow.routed.elapsed() < ROUTE_TTL => flow,
            old => self.route(from, to, old).await?,
        };
        flow.socket.send(&datagram.bytes).await?;
        flow.used.send_replace(Instant::now());
        self.flows.insert((from, to), flow);
        Ok(())
    }

    async fn route(&mut self, from: SocketAddr, to: SocketAddr, old: Option<Flow>) -> io::Result<Flow> {
        let last = old.as_ref().map(|flow| flow.endpoint);
        let endpoint = self.out.datagram(&self.pod, from.port(), to, last).map_err(io::Error::other)?;
        let routed = Instant::now();
        if let Some(flow) = old.filter(|flow| flow.endpoint == endpoint) {
            return Ok(Flow { routed, ..flow });
        }
        if (self.flows.len() >= FLOWS_PER_POD || FLOWS.available_permits() == 0)
            && let Some((&oldest, _)) = self.flows.iter().min_by_key(|(_, flow)| *flow.used.borrow())
        {
            self.flows.remove(&oldest);
        }
        let permit = FLOWS.try_acquire().map_err(|_| io::Error::other("too many UDP flows are open"))?;
        let socket = Arc::new(connected(Some(self.pod.addr), endpoint).await?);
        let used = watch::Sender::new(routed);
        let replies = relay_replies(Arc::clone(&socket), Arc::clone(&self.replies), to, from, used.clone());
        let replies = AbortOnDropHandle::new(tokio::spawn(replies));
        Ok(Flow { socket, endpoint, routed, used, replies, _permit: permit })
    }
}

async fn relay_replies(
    socket: Arc<UdpSocket>,
    pod: Arc<RawUdp>,
    from: SocketAddr,
    to: SocketAddr,
    used: watch::Sender<Instant>,
) -> io::Result<()> {
    loop {
        // An idle flow holds no buffer.
        socket.peek_sender().await?;
        let mut reply = Vec::with_capacity(LONGEST);
        socket.recv_buf(&mut reply).await?;
        used.send_replace(Instant::now());
        pod.send(&reply, from, to)?;
    }
}

fn receive(socket: &UdpSocket) -> io::Result<Datagram> {
    let mut bytes = vec![0; LONGEST];
    let mut control = nix::cmsg_space!(libc::sockaddr_in);
    let mut parts = [IoSliceMut::new(&mut bytes)];
    let received =
        recvmsg::<SockaddrIn>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::MSG_DONTWAIT)?;
    let wanted = received.cmsgs()?.find_map(|message| match message {
        ControlMessageOwned::Ipv4OrigDstAddr(addr) => Some(SockaddrIn::from(addr)),
        _ => None,
    });
    let (length, from) = (received.bytes, received.address);
    let (Some(from), Some(to)) = (from, wanted) else {
        return Err(io::Error::other("the kernel did not report the datagram's original destination"));
    };
    bytes.truncate(length);
    Ok(Datagram { bytes, from: SocketAddr::V4(from.into()), to: SocketAddr::V4(to.into()) })
}
