//! What a pod with a network of its own sends to others than itself and Services: other pods, and hosts outside.
//!
//! Its connections and datagrams arrive at one socket each, wherever they were to go (see [`Steering`]).

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio_util::task::AbortOnDropHandle;

use super::datagrams::connected;
use super::outbound::Out;
use crate::datagrams::{LONGEST, REST, carry_on};
use crate::local::{Outbound as _, OutboundError, PodIdentity};
use crate::namespace::{Namespace, Steering};
use crate::traffic::Stream;

/// Places to which one pod sends datagrams at a time. One more takes the place of the oldest, which the next datagram opens again.
const PLACES: usize = 256;

/// Connects a pod to where its connection wanted to go. Where that fails it is reset, as it would be by a host that has nothing
/// there.
pub(super) async fn pass(out: &Out, pod: &PodIdentity, near: Stream) -> Result<(), OutboundError> {
    let to = near.local_addr().map_err(|_| OutboundError::BadRequest("it has ended"))?;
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

/// Takes a pod's datagrams to places that no socket stands for yet.
pub(super) struct Datagrams {
    pub(super) out: Out,
    pub(super) pod: Arc<PodIdentity>,
    pub(super) network: Arc<Namespace>,
    pub(super) steering: Arc<Steering>,
}

struct Datagram {
    bytes: Vec<u8>,
    from: SocketAddr,
    to: SocketAddr,
}

impl Datagrams {
    /// Opens a socket for each place that a datagram wants to go, for as long as it is polled.
    pub(super) async fn carry(self, first: UdpSocket) {
        if let Err(error) = setsockopt(&first, sockopt::Ipv4OrigDstAddr, &true) {
            tracing::warn!(%error, "datagrams of pods reach no other pod");
            return;
        }
        let mut places: VecDeque<(SocketAddr, AbortOnDropHandle<()>)> = VecDeque::new();
        loop {
            let datagram = match first.async_io(Interest::READABLE, || receive(&first)).await {
                Ok(datagram) => datagram,
                Err(error) => {
                    tracing::debug!(%error, "datagrams are not received for a moment");
                    tokio::time::sleep(REST).await;
                    continue;
                }
            };
            places.retain(|(to, _)| *to != datagram.to);
            if places.len() >= PLACES {
                places.pop_front();
            }
            let to = datagram.to;
            match self.open(datagram).await {
                Ok(carry) => places.push_back((to, carry)),
                Err(error) => tracing::debug!(pod = self.pod.name, %to, %error, "a datagram goes nowhere"),
            }
        }
    }

    /// Stands for the place that the datagram wants to go, and carries it and those that follow.
    async fn open(&self, datagram: Datagram) -> io::Result<AbortOnDropHandle<()>> {
        let to = datagram.to;
        // Who may not send there is not to have a socket either.
        self.out.datagram(&self.pod, datagram.from.port(), to, None).map_err(io::Error::other)?;
        let near = self.network.datagrams(to).await?;
        if let SocketAddr::V4(at) = to {
            self.steering.lead_datagrams(at, &near)?;
        }
        let (out, pod) = (self.out.clone(), Arc::clone(&self.pod));
        let open = move |client: SocketAddr| -> crate::datagrams::Opening {
            let real = out.datagram(&pod, client.port(), to, None).map_err(io::Error::other);
            let source = pod.addr;
            Box::pin(async move { connected(Some(source), real?).await })
        };
        let carry = carry_on(near, Some((datagram.bytes, datagram.from)), open, || ());
        Ok(AbortOnDropHandle::new(tokio::spawn(carry)))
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
        return Err(io::Error::other("the kernel does not say where a datagram was to go"));
    };
    bytes.truncate(length);
    Ok(Datagram { bytes, from: SocketAddr::V4(from.into()), to: SocketAddr::V4(to.into()) })
}
