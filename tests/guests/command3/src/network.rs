//! What the command does with sockets of WASI 0.3.

use std::net::SocketAddrV4;

use wasip3::sockets::ip_name_lookup::resolve_addresses;
use wasip3::sockets::types::{
    IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, TcpSocket, UdpSocket,
};
use wasip3::{wit_bindgen, wit_stream};

use crate::say;

type Said = Result<String, String>;

async fn remote(target: &str) -> Result<Ipv4SocketAddress, String> {
    let (name, port) = target.rsplit_once(':').expect("a name and a port");
    let found = resolve_addresses(name.to_owned()).await.map_err(|code| format!("not found: {code:?}"))?;
    let address =
        found.iter().find_map(|addr| if let IpAddress::Ipv4(addr) = addr { Some(*addr) } else { None });
    Ok(Ipv4SocketAddress { port: port.parse().expect("a port"), address: address.ok_or("no address")? })
}

pub fn local(addr: &str) -> IpSocketAddress {
    let addr: SocketAddrV4 = addr.parse().expect("an address");
    let [a, b, c, d] = addr.ip().octets();
    IpSocketAddress::Ipv4(Ipv4SocketAddress { port: addr.port(), address: (a, b, c, d) })
}

/// Whether it is the address that was asked for.
pub fn is_from(remote: Ipv4SocketAddress, from: IpSocketAddress) -> bool {
    matches!(from, IpSocketAddress::Ipv4(at) if (at.address, at.port) == (remote.address, remote.port))
}

/// Sends some text over a connection, and returns all that comes back.
pub async fn ask(target: &str, text: &str) -> Said {
    let remote = remote(target).await?;
    let socket = TcpSocket::create(IpAddressFamily::Ipv4).map_err(|code| format!("no socket: {code:?}"))?;
    socket
        .connect(IpSocketAddress::Ipv4(remote))
        .await
        .map_err(|code| format!("not connected: {code:?}"))?;
    let from = socket.get_remote_address();
    let (mut writer, reader) = wit_stream::new();
    let sent = socket.send(reader);
    let (answer, _) = socket.receive();
    writer.write_all(text.as_bytes().to_vec()).await;
    drop(writer);
    sent.await.map_err(|code| format!("not sent: {code:?}"))?;
    let answer = String::from_utf8_lossy(&answer.collect().await).into_owned();
    match from {
        Ok(from) if is_from(remote, from) => Ok(answer),
        other => Err(format!("{answer:?} from {other:?}")),
    }
}

/// Connects until it may not, and keeps of each socket only what it receives by.
pub async fn streams(target: &str) -> Said {
    let (remote, mut kept) = (remote(target).await?, Vec::new());
    while kept.len() < 1000
        && let Ok(socket) = TcpSocket::create(IpAddressFamily::Ipv4)
        && socket.connect(IpSocketAddress::Ipv4(remote)).await.is_ok()
    {
        kept.push(socket.receive().0);
        // The other side hears of the end, and closes too.
        let (_, nothing) = wit_stream::new();
        let _ = socket.send(nothing).await;
    }
    Ok(format!("{} streams", kept.len()))
}

/// Answers each connection with what comes over it, all of them at a time.
pub async fn echo(addr: &str) -> Said {
    let mut clients = {
        // The handle goes, and what it listens with stays.
        let socket = TcpSocket::create(IpAddressFamily::Ipv4).map_err(|code| format!("no socket: {code:?}"))?;
        socket.bind(local(addr)).map_err(|code| format!("not bound: {code:?}"))?;
        socket.listen().map_err(|code| format!("not listening: {code:?}"))?
    };
    say("listening\n".into()).await;
    while let Some(client) = clients.next().await {
        wit_bindgen::spawn_local(async move {
            let (received, _) = client.receive();
            let _ = client.send(received).await;
        });
    }
    Err("no more clients".into())
}

/// Sends a datagram, and returns the one that answers, which must come from there.
pub async fn tell(target: &str, text: &str) -> Said {
    let remote = remote(target).await?;
    let socket =
        UdpSocket::create(IpAddressFamily::Ipv4).map_err(|code| format!("no socket: {code:?}"))?;
    let to = Some(IpSocketAddress::Ipv4(remote));
    socket.send(text.as_bytes().to_vec(), to).await.map_err(|code| format!("not sent: {code:?}"))?;
    let (answer, from) = socket.receive().await.map_err(|code| format!("no answer: {code:?}"))?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    if is_from(remote, from) { Ok(answer) } else { Err(format!("{answer:?} from {from:?}")) }
}

/// Asks by a connected socket until it cannot send, and returns the answers.
pub async fn talk(target: &str) -> Said {
    let remote = remote(target).await?;
    let socket = UdpSocket::create(IpAddressFamily::Ipv4).map_err(|code| format!("no socket: {code:?}"))?;
    socket.connect(IpSocketAddress::Ipv4(remote)).map_err(|code| format!("not connected: {code:?}"))?;
    let mut answers = Vec::new();
    loop {
        if let Err(code) = socket.send(b"?".to_vec(), None).await {
            return Ok(format!("{answers:?}, then not sent: {code:?}"));
        }
        let (answer, from) = socket.receive().await.map_err(|code| format!("no answer: {code:?}"))?;
        assert!(is_from(remote, from));
        answers.push(String::from_utf8_lossy(&answer).into_owned());
    }
}

/// Answers datagrams with themselves, twice.
pub async fn answer(addr: &str) -> Said {
    let socket =
        UdpSocket::create(IpAddressFamily::Ipv4).map_err(|code| format!("no socket: {code:?}"))?;
    socket.bind(local(addr)).map_err(|code| format!("not bound: {code:?}"))?;
    say("listening\n".into()).await;
    loop {
        let (data, from) = socket.receive().await.map_err(|code| format!("not received: {code:?}"))?;
        let answer = [&data[..], b", ", &data].concat();
        socket.send(answer, Some(from)).await.map_err(|code| format!("not answered: {code:?}"))?;
    }
}

/// Makes as many sockets as it can get.
pub fn sockets() -> String {
    let mut open = Vec::new();
    loop {
        match TcpSocket::create(IpAddressFamily::Ipv4) {
            Ok(socket) => open.push(socket),
            Err(code) => return format!("{} sockets, then {code:?}", open.len()),
        }
    }
}
