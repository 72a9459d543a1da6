//! Opens sockets inside a container's network namespace.
//!
//! A socket stays in the namespace of the thread that opened it, whichever thread uses it later. One dedicated thread
//! enters the requested namespace and opens the socket.

mod host_routes;
mod raw_udp;
mod routes;
mod steering;

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, OnceLock, mpsc};

use ipnet::Ipv4Net;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::oneshot;

pub use self::host_routes::HostRoutes;
pub use self::raw_udp::RawUdp;
use self::routes::Entry;
pub use self::steering::Steering;

/// The accept backlog of each listener.
const BACKLOG: i32 = 128;
/// Capacity of the namespace thread's job queue; senders block when it is full.
const QUEUE: usize = 256;
/// How a caller without an IPv4 address appears to a pod: the dummy address of RFC 7600.
const IPV6_CALLER: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// A network namespace other than the host's.
#[derive(Debug)]
pub struct NetNs {
    file: File,
}

type Job = Box<dyn FnOnce() + Send>;

impl NetNs {
    /// The network namespace of the process `pid`.
    pub fn of_process(pid: u32) -> io::Result<Self> {
        Ok(Self { file: File::open(format!("/proc/{pid}/ns/net"))? })
    }

    /// Checks whether this process may enter network namespaces, by entering its own.
    pub async fn may_enter() -> io::Result<()> {
        let own = Arc::new(Self { file: File::open("/proc/self/ns/net")? });
        own.within(|| Ok(())).await
    }

    /// Connects to an address in the namespace. The pod sees `source`, which may be any address, but never sees
    /// 127.0.0.1.
    pub async fn connect(
        self: &Arc<Self>,
        addr: SocketAddr,
        source: Option<IpAddr>,
    ) -> io::Result<TcpStream> {
        let socket = self.within(move || tcp(addr)).await?;
        if let Some(source) = visible_source(addr, source) {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        let stream = TcpSocket::from_std_stream(socket.into()).connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Listens on an address in the namespace.
    pub async fn listen(self: &Arc<Self>, addr: SocketAddr) -> io::Result<TcpListener> {
        let socket = self.within(move || tcp(addr)).await?;
        socket.set_reuse_address(true)?;
        socket.bind(&addr.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    }

    /// Attaches the program that steers connections in the namespace to listeners bound to other addresses. `own` is
    /// the pod's address.
    pub fn steering(&self, own: Ipv4Addr) -> io::Result<Steering> {
        Steering::new(&self.file, own)
    }

    /// Makes every IPv4 address local in the namespace: [`Steering`] then gets everything that the pod sends, and
    /// callers can have any source address. The pod's programs send from `own`, except to 127.0.0.1.
    pub async fn route_all_locally(self: &Arc<Self>, own: Ipv4Addr) -> io::Result<()> {
        self.refuse_host()?;
        self.within(move || {
            if !own.is_loopback() {
                Entry::address(own).add()?;
            }
            // The two halves override the kernel's route for 127.0.0.0/8, but not that for 127.0.0.1.
            [([0; 4], 0), ([127, 0, 0, 0], 9), ([127, 128, 0, 0], 9)].into_iter().try_for_each(
                |(first, bits)| Entry::local_route(Ipv4Net::new_assert(first.into(), bits), own, 0).add(),
            )
        })
        .await
    }

    /// Opens a socket in the namespace that sends datagrams without occupying a port.
    pub async fn raw_udp(self: &Arc<Self>) -> io::Result<RawUdp> {
        self.within(RawUdp::open).await
    }

    fn refuse_host(&self) -> io::Result<()> {
        if self.file.metadata()?.ino() == std::fs::metadata("/proc/self/ns/net")?.ino() {
            return Err(io::Error::other("it is the host's network namespace"));
        }
        Ok(())
    }

    /// Lets every user in the namespace listen on all ports and send pings, as in a namespace that the Docker daemon
    /// creates.
    pub async fn open_to_all_users(self: &Arc<Self>) -> io::Result<()> {
        self.refuse_host()?;
        // These files apply to the namespace of the thread that opens them.
        self.within(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
            std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647")
        })
        .await
    }

    /// Binds a UDP socket to an address in the namespace.
    pub async fn datagrams(self: &Arc<Self>, addr: SocketAddr) -> io::Result<UdpSocket> {
        let open =
            move || Socket::new(Domain::for_address(addr), Type::DGRAM.nonblocking(), Some(Protocol::UDP));
        let socket = self.within(open).await?;
        socket.bind(&addr.into())?;
        UdpSocket::from_std(socket.into())
    }

    /// A UDP socket connected to an address in the namespace. `source` is as for [`Self::connect`].
    pub async fn datagrams_to(
        self: &Arc<Self>,
        addr: SocketAddr,
        source: Option<IpAddr>,
    ) -> io::Result<UdpSocket> {
        let any: IpAddr =
            if addr.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let source = visible_source(addr, source);
        let socket = self.datagrams(SocketAddr::new(source.unwrap_or(any), 0)).await?;
        socket.connect(addr).await?;
        Ok(socket)
    }

    /// Runs `open` on the dedicated thread, inside this namespace.
    async fn within<T: Send + 'static>(
        self: &Arc<Self>,
        open: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (result_sender, opened) = oneshot::channel();
        let namespace = Arc::clone(self);
        let job: Job = Box::new(move || {
            let entered = move_into_link_name_space(namespace.file.as_fd(), Some(LinkNameSpaceType::Network));
            // The caller may have been cancelled.
            result_sender.send(entered.map_err(io::Error::from).and_then(|()| open())).ok();
        });
        // Blocking is harmless: a full queue drains in microseconds.
        let gone = |_| io::Error::other("the network namespace thread has exited");
        namespace_thread()?.send(job).map_err(gone)?;
        opened.await.map_err(io::Error::other)?
    }
}

/// The source address that a pod sees of a caller. Programs trust 127.0.0.1 to be their own pod, so a program of a node's
/// host appears with the address that it called, as probes do.
fn visible_source(to: SocketAddr, caller: Option<IpAddr>) -> Option<IpAddr> {
    match caller?.to_canonical() {
        LOCALHOST => Some(to.ip()),
        caller if caller.is_ipv4() == to.is_ipv4() => Some(caller),
        _ => to.is_ipv4().then_some(IPV6_CALLER.into()),
    }
}

fn tcp(addr: SocketAddr) -> io::Result<Socket> {
    Socket::new(Domain::for_address(addr), Type::STREAM.nonblocking(), Some(Protocol::TCP))
}

/// The loopback address, which every namespace has.
pub const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The address of the cluster's DNS server inside a pod's network namespace.
pub const NAME_SERVER: &str = "127.0.0.53";

/// The job queue of the thread that enters namespaces. The thread lives as long as the process, because it must never
/// do anything else.
fn namespace_thread() -> io::Result<&'static mpsc::SyncSender<Job>> {
    static JOBS: OnceLock<mpsc::SyncSender<Job>> = OnceLock::new();
    if let Some(known) = JOBS.get() {
        return Ok(known);
    }
    let (sender, jobs) = mpsc::sync_channel::<Job>(QUEUE);
    std::thread::Builder::new().name("namespaces".to_owned()).spawn(move || {
        for job in jobs {
            job();
        }
    })?;
    Ok(JOBS.get_or_init(|| sender))
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// A process in its own network namespace; killed when dropped.
    struct Inside(Child);

    impl Drop for Inside {
        fn drop(&mut self) {
            self.0.kill().ok();
            self.0.wait().ok();
        }
    }

    async fn inside() -> (Inside, Arc<NetNs>) {
        NetNs::may_enter().await.expect("needs root");
        // Loopback is down at first.
        let script = "ip link set lo up && echo ready && exec sleep 300";
        let mut command = Command::new("unshare");
        let command = command.args(["--net", "sh", "-c", script]).stdout(Stdio::piped());
        let mut inside = Inside(command.spawn().unwrap());
        let said = io::read_to_string(io::Read::take(inside.0.stdout.take().unwrap(), 6)).unwrap();
        assert_eq!(said, "ready\n");
        let network = NetNs::of_process(inside.0.id()).unwrap();
        (inside, Arc::new(network))
    }

    /// Connects to `to` in the namespace and returns the listener's reply.
    async fn reply(network: &Arc<NetNs>, to: &str) -> io::Result<String> {
        let mut stream = network.connect(to.parse().unwrap(), None).await?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await?;
        Ok(reply)
    }

    /// Replies to each client with its source and destination addresses.
    async fn reply_with_addresses(name: &'static str, listener: Arc<TcpListener>) {
        while let Ok((mut stream, from)) = listener.accept().await {
            let text = format!("{name}: {} to {}", from.ip(), stream.local_addr().unwrap());
            stream.write_all(text.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn connections_are_led_to_who_is_meant() {
        let (_inside, network) = inside().await;
        let own = Ipv4Addr::new(127, 42, 0, 7);
        let steering = network.steering(own).expect("needs Linux 5.9 and the right to load BPF programs");
        let any = SocketAddr::new(LOCALHOST, 0);
        let program = Arc::new(network.listen("0.0.0.0:80".parse().unwrap()).await.unwrap());
        let service = Arc::new(network.listen(any).await.unwrap());
        let others = Arc::new(network.listen(any).await.unwrap());
        steering.lead("127.43.0.9:80".parse().unwrap(), &service).unwrap();
        steering.lead_others(&others).unwrap();
        steering.refuse("127.43.0.10:80".parse().unwrap()).unwrap();
        network.route_all_locally(own).await.unwrap();
        let listeners = [("program", program), ("service", service.clone()), ("others", others)];
        let _tasks = listeners.map(|(name, listener)| {
            tokio_util::task::AbortOnDropHandle::new(tokio::spawn(reply_with_addresses(name, listener)))
        });
        let table = [
            ("127.0.0.1:80", "program: 127.0.0.1 to 127.0.0.1:80"),
            ("127.42.0.7:80", "program: 127.42.0.7 to 127.42.0.7:80"),
            ("127.43.0.9:80", "service: 127.42.0.7 to 127.43.0.9:80"),
            ("127.42.0.8:80", "others: 127.42.0.7 to 127.42.0.8:80"),
            ("127.242.0.200:5432", "others: 127.42.0.7 to 127.242.0.200:5432"),
            ("192.0.2.7:443", "others: 127.42.0.7 to 192.0.2.7:443"),
        ];
        for (to, expected) in table {
            assert_eq!(reply(&network, to).await.ok().as_deref(), Some(expected), "{to}");
        }
        let datagrams = network.datagrams(any).await.unwrap();
        steering.lead_other_datagrams(&datagrams).unwrap();
        let client = network.datagrams(any).await.unwrap();
        client.send_to(b"there", "192.0.2.7:53").await.unwrap();
        assert_eq!(datagrams.recv_from(&mut [0; 8]).await.unwrap(), (5, client.local_addr().unwrap()));
        let refused = |to| {
            let network = network.clone();
            async move { reply(&network, to).await.unwrap_err().kind() }
        };
        assert_eq!(refused("127.43.0.10:80").await, io::ErrorKind::ConnectionRefused);
        // The pod's own loopback address, where nothing listens.
        assert_eq!(refused("127.0.0.1:81").await, io::ErrorKind::ConnectionRefused);
        let any_port = |address: &str| address.parse::<Ipv4Addr>().unwrap();
        steering.lead_all(any_port("127.42.0.9"), &service).unwrap();
        assert_eq!(reply(&network, "127.42.0.9:99").await.unwrap(), "service: 127.42.0.7 to 127.42.0.9:99");
        steering.forget(any_port("127.42.0.9"));
        assert_eq!(reply(&network, "127.42.0.9:99").await.unwrap(), "others: 127.42.0.7 to 127.42.0.9:99");
        steering.admit("127.43.0.10:80".parse().unwrap());
        assert_eq!(reply(&network, "127.43.0.10:80").await.unwrap(), "others: 127.42.0.7 to 127.43.0.10:80");
    }

    #[test]
    fn no_caller_appears_as_localhost() {
        for (caller, seen) in [
            ("192.0.2.9", "192.0.2.9"),
            ("::ffff:192.0.2.9", "192.0.2.9"),
            ("127.0.0.1", "10.42.0.7"),
            ("2001:db8::1", "192.0.0.8"),
        ] {
            assert_eq!(
                visible_source("10.42.0.7:80".parse().unwrap(), caller.parse().ok()),
                seen.parse().ok()
            );
        }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_program_on_all_addresses_answers_datagrams_from_the_one_that_was_asked() {
        let (_inside, network) = inside().await;
        let own = Ipv4Addr::new(127, 42, 0, 7);
        network.route_all_locally(own).await.unwrap();
        let program = network.datagrams("0.0.0.0:53".parse().unwrap()).await.unwrap();
        for source in [None, Some(LOCALHOST), Some([127, 42, 0, 8].into()), Some([192, 0, 2, 9].into())] {
            let client = network.datagrams_to(SocketAddr::new(own.into(), 53), source).await.unwrap();
            client.send(b"there").await.unwrap();
            let (_, from) = program.recv_from(&mut [0; 8]).await.unwrap();
            program.send_to(b"back", from).await.unwrap();
            let mut reply = [0; 8];
            let reply = tokio::time::timeout(std::time::Duration::from_secs(20), client.recv(&mut reply));
            assert_eq!(reply.await.expect("an answer").unwrap(), 4, "{source:?}");
        }
    }
}
