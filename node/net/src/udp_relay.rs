//! Relays UDP from one socket, with a session for each client.
//!
//! A client's first datagram opens an upstream socket, whose replies go back to the client. As in the kernel's
//! connection tracking, an idle session expires, and the next datagram may get a different upstream.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;

/// A session ends after this long without traffic in either direction. Longer than the kernel's 30 seconds for a single
/// request and response.
pub const IDLE: Duration = Duration::from_millis(IDLE_MS);
const IDLE_MS: u64 = if cfg!(test) { 500 } else { 60_000 };
/// Maximum sessions per socket. A new session then evicts the one that has been idle longest.
const SESSIONS: usize = 1024;
/// Limits the sessions of the whole process, since each holds a file descriptor. At the limit, datagrams of new clients
/// are dropped.
static SESSION_PERMITS: Semaphore = Semaphore::const_new(4096);
/// The maximum size of a datagram.
pub const LONGEST: usize = 65_535;
/// The pause after a receive error that is not specific to one datagram.
pub const REST: Duration = Duration::from_millis(50);

/// Opens the upstream of a new session, by default a connected socket.
pub type OpenUpstream<F = UdpSocket> = BoxFuture<'static, io::Result<F>>;

/// Capacity of a relayed session's queue; further datagrams are dropped.
const QUEUE: usize = 64;

/// The destination of a session's datagrams.
pub enum Upstream {
    /// A connected socket.
    Socket(UdpSocket),
    /// A task. The session ends when it does.
    Relay(Box<dyn FnOnce(mpsc::Receiver<Bytes>, Replies) -> OpenUpstream<()> + Send>),
}

impl Upstream {
    /// Hands the session's datagrams to the future that `relay` returns.
    pub fn relayed<F>(relay: impl FnOnce(mpsc::Receiver<Bytes>, Replies) -> F + Send + 'static) -> Upstream
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        Upstream::Relay(Box::new(|outgoing, replies| Box::pin(relay(outgoing, replies))))
    }
}

impl From<UdpSocket> for Upstream {
    fn from(socket: UdpSocket) -> Upstream {
        Upstream::Socket(socket)
    }
}

/// Sends datagrams back to the client of a session.
pub struct Replies {
    socket: Arc<UdpSocket>,
    client: SocketAddr,
    used: Arc<AtomicU64>,
    start: Instant,
}

impl Replies {
    /// Sends one datagram to the client.
    pub async fn send(&self, datagram: &[u8]) {
        self.used.store(since(self.start), Ordering::Relaxed);
        // The client may have gone.
        self.socket.send_to(datagram, self.client).await.ok();
    }
}

enum Outlet {
    Socket(Arc<UdpSocket>),
    Queue(mpsc::Sender<Bytes>),
}

impl Outlet {
    async fn send(&self, datagram: &[u8]) -> io::Result<()> {
        match self {
            Outlet::Socket(socket) => _ = socket.send(datagram).await?,
            Outlet::Queue(queue) => {
                if queue.capacity() == 0 {
                    // In a burst, the relay may only be waiting for this thread.
                    tokio::task::yield_now().await;
                }
                queue.try_send(Bytes::copy_from_slice(datagram)).ok();
            }
        }
        Ok(())
    }
}

struct Session {
    far: Outlet,
    /// The time of the last datagram, in milliseconds since the relay started.
    used: Arc<AtomicU64>,
    back: AbortOnDropHandle<()>,
    _room: SemaphorePermit<'static>,
}

/// Relays the datagrams that arrive at `near` for as long as it is polled. `open` opens the upstream of each client.
pub async fn carry<F: Into<Upstream>>(near: UdpSocket, open: impl Fn(SocketAddr) -> OpenUpstream<F>) {
    carry_on(near, None, open, || ()).await;
}

/// As [`carry`], starting with `first`: an already received datagram and its sender. `on_datagram` is called for each
/// datagram from a client.
pub async fn carry_on<F: Into<Upstream>>(
    near: UdpSocket,
    mut first: Option<(Vec<u8>, SocketAddr)>,
    open: impl Fn(SocketAddr) -> OpenUpstream<F>,
    on_datagram: impl Fn(),
) {
    let (near, start) = (Arc::new(near), Instant::now());
    let mut sessions: HashMap<SocketAddr, Session> = HashMap::new();
    let mut sweep = interval(IDLE / 2);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Cancel-safe: a datagram is consumed only by the branch that then relays it.
        let (datagram, client) = tokio::select! {
            biased;
            received = async { first.take().ok_or(()) }, if first.is_some() => match received {
                Ok(received) => received,
                Err(()) => continue,
            },
            received = receive(&near) => match received {
                Ok(received) => received,
                Err(error) => {
                    tracing::debug!(%error, "failed to receive datagram; retrying");
                    tokio::time::sleep(REST).await;
                    continue;
                }
            },
            _ = sweep.tick() => {
                let idle = since(start).saturating_sub(IDLE_MS);
                sessions.retain(|_, session| session.used.load(Ordering::Relaxed) >= idle);
                continue;
            }
        };
        if sessions.get(&client).is_none_or(|session| session.back.is_finished()) {
            sessions.remove(&client);
            make_room(&mut sessions);
            match begin(&near, client, start, open(client)).await {
                Ok(session) => sessions.insert(client, session),
                Err(error) => {
                    tracing::debug!(%client, %error, "dropping datagram: failed to open UDP session");
                    continue;
                }
            };
        }
        let Some(session) = sessions.get(&client) else { continue };
        session.used.store(since(start), Ordering::Relaxed);
        on_datagram();
        // The upstream may be gone; the next datagram opens a new session.
        if let Err(error) = session.far.send(&datagram).await {
            tracing::debug!(%client, %error, "failed to send datagram");
            sessions.remove(&client);
        }
    }
}

fn since(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX)
}

fn make_room(sessions: &mut HashMap<SocketAddr, Session>) {
    if sessions.len() < SESSIONS {
        return;
    }
    let oldest = sessions.iter().min_by_key(|(_, session)| session.used.load(Ordering::Relaxed));
    if let Some(client) = oldest.map(|(client, _)| *client) {
        sessions.remove(&client);
    }
}

async fn begin(
    near: &Arc<UdpSocket>,
    client: SocketAddr,
    start: Instant,
    opening: OpenUpstream<impl Into<Upstream>>,
) -> io::Result<Session> {
    let room = reserve_session()?;
    let used = Arc::new(AtomicU64::new(since(start)));
    let replies = Replies { socket: Arc::clone(near), client, used: Arc::clone(&used), start };
    let (far, back): (Outlet, OpenUpstream<()>) = match opening.await?.into() {
        Upstream::Socket(socket) => {
            let socket = Arc::new(socket);
            (
                Outlet::Socket(Arc::clone(&socket)),
                Box::pin(async move {
                    loop {
                        replies.send(&receive(&socket).await?.0).await;
                    }
                }),
            )
        }
        Upstream::Relay(relay) => {
            let (queue, outgoing) = mpsc::channel(QUEUE);
            (Outlet::Queue(queue), relay(outgoing, replies))
        }
    };
    let back = tokio::spawn(async move {
        if let Err(error) = back.await {
            tracing::debug!(%client, %error, "UDP session failed");
        }
    });
    Ok(Session { far, used, back: AbortOnDropHandle::new(back), _room: room })
}

/// Counts one session against the limit of the process.
pub fn reserve_session() -> io::Result<SemaphorePermit<'static>> {
    SESSION_PERMITS.try_acquire().map_err(|_| io::Error::other("too many UDP sessions are open"))
}

/// The next datagram, or the error caused by an earlier send. Allocates only when a datagram is ready, because most
/// sockets are idle.
pub async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    loop {
        let mut datagram = Vec::new();
        let received = if socket.ready(Interest::READABLE | Interest::ERROR).await?.is_error() {
            socket.try_io(Interest::ERROR, || {
                Err(socket.take_error()?.unwrap_or(io::ErrorKind::WouldBlock.into()))
            })
        } else {
            datagram.reserve(LONGEST);
            socket.try_recv_buf_from(&mut datagram)
        };
        match received {
            Ok((_, from)) => return Ok((datagram, from)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(20);

    async fn socket() -> UdpSocket {
        UdpSocket::bind("127.0.0.1:0").await.unwrap()
    }

    /// Echoes each datagram, followed by its source address.
    async fn echo(socket: UdpSocket) {
        loop {
            let (datagram, from) = receive(&socket).await.unwrap();
            let answer = [datagram, from.to_string().into_bytes()].concat();
            socket.send_to(&answer, from).await.unwrap();
        }
    }

    async fn ask(client: &UdpSocket, at: SocketAddr, text: &str) -> String {
        client.send_to(text.as_bytes(), at).await.unwrap();
        let (answer, from) = tokio::time::timeout(DEADLINE, receive(client)).await.unwrap().unwrap();
        assert_eq!(from, at);
        String::from_utf8(answer).unwrap()
    }

    #[tokio::test]
    async fn each_client_has_a_session_until_nothing_passes() {
        let (near, far) = (socket().await, socket().await);
        let (at, to) = (near.local_addr().unwrap(), far.local_addr().unwrap());
        let _echo = AbortOnDropHandle::new(tokio::spawn(echo(far)));
        let _carry = AbortOnDropHandle::new(tokio::spawn(carry(near, move |_| {
            Box::pin(async move {
                let socket = socket().await;
                socket.connect(to).await?;
                Ok(socket)
            })
        })));
        let (one, other) = (socket().await, socket().await);
        let first = ask(&one, at, "a ").await;
        assert!(first.starts_with("a 127.0.0.1:"), "{first}");
        assert_ne!(ask(&other, at, "a ").await, first);
        // After an idle period, the client gets a new session.
        let deadline = Instant::now() + DEADLINE;
        while ask(&one, at, "a ").await == first {
            assert!(Instant::now() < deadline, "the session never ends");
            tokio::time::sleep(IDLE * 2).await;
        }
    }

    #[tokio::test]
    async fn where_nobody_is_the_next_datagram_looks_again() {
        let (near, far) = (socket().await, socket().await);
        let (at, to) = (near.local_addr().unwrap(), far.local_addr().unwrap());
        drop(far);
        let _carry = AbortOnDropHandle::new(tokio::spawn(carry(near, move |_| {
            Box::pin(async move {
                let socket = socket().await;
                socket.connect(to).await?;
                Ok(socket)
            })
        })));
        let client = socket().await;
        client.send_to(b"lost", at).await.unwrap();
        let late = UdpSocket::bind(to).await.unwrap();
        let _echo = AbortOnDropHandle::new(tokio::spawn(echo(late)));
        let answered = async {
            loop {
                client.send_to(b"again ", at).await.unwrap();
                if tokio::time::timeout(Duration::from_millis(20), receive(&client)).await.is_ok() {
                    return;
                }
            }
        };
        tokio::time::timeout(DEADLINE, answered).await.expect("it is answered at last");
    }
}
