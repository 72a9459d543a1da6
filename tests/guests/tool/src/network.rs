//! What the tool does with names and sockets.
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddrV4;

use wasip2::sockets::instance_network::instance_network;
use wasip2::sockets::ip_name_lookup::resolve_addresses;
use wasip2::sockets::network::{ErrorCode, IpAddress, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress};
use wasip2::sockets::tcp::{InputStream, OutputStream, TcpSocket};
use wasip2::sockets::tcp_create_socket::create_tcp_socket;
use wasip2::sockets::udp::{IncomingDatagramStream, OutgoingDatagram, OutgoingDatagramStream, UdpSocket};
use wasip2::sockets::udp_create_socket::create_udp_socket;

pub fn lookup(name: &str) -> String {
    match addresses(name) {
        Ok(found) => found.iter().map(|addr| format!("{addr:?}")).collect::<Vec<_>>().join(" "),
        Err(code) => code.to_string(),
    }
}

fn addresses(name: &str) -> Result<Vec<IpAddress>, ErrorCode> {
    let stream = resolve_addresses(&instance_network(), name)?;
    let mut found = Vec::new();
    loop {
        stream.subscribe().block();
        match stream.resolve_next_address()? {
            Some(addr) => found.push(addr),
            None => return Ok(found),
        }
    }
}

/// The address of `name:port`.
fn remote(target: &str) -> Result<Ipv4SocketAddress, String> {
    let (name, port) = target.rsplit_once(':').expect("a name and a port");
    let port = port.parse().expect("a port");
    let found = addresses(name).map_err(|code| format!("not found: {code}"))?;
    let address =
        found.iter().find_map(|addr| if let IpAddress::Ipv4(addr) = addr { Some(*addr) } else { None });
    Ok(Ipv4SocketAddress { port, address: address.ok_or("no address")? })
}

/// `name:port`, `line` → the answer, and who it was connected to.
pub fn ask(target: &str, line: &str) -> Result<String, String> {
    let remote = remote(target)?;
    let port = remote.port;
    let socket = create_tcp_socket(IpAddressFamily::Ipv4).map_err(|code| format!("no socket: {code}"))?;
    let (input, mut output) = connect(&socket, remote).map_err(|code| format!("not connected: {code}"))?;
    output.write_all(format!("{line}\n").as_bytes()).map_err(|error| format!("not sent: {error}"))?;
    let mut answer = String::new();
    let read = BufReader::new(input).read_line(&mut answer);
    let is_same = matches!(socket.remote_address(), Ok(IpSocketAddress::Ipv4(at)) if at.port == port);
    match read {
        Ok(0) => Err("no answer".into()),
        Ok(_) if is_same => Ok(answer.trim_end().to_owned()),
        other => Err(format!("{other:?}, from {:?}", socket.remote_address())),
    }
}

fn connect(socket: &TcpSocket, remote: Ipv4SocketAddress) -> Result<(InputStream, OutputStream), ErrorCode> {
    socket.start_connect(&instance_network(), IpSocketAddress::Ipv4(remote))?;
    loop {
        match socket.finish_connect() {
            Err(ErrorCode::WouldBlock) => socket.subscribe().block(),
            other => return other,
        }
    }
}

pub fn echo(addr: &str) -> String {
    let addr: SocketAddrV4 = addr.parse().expect("an address");
    let listener = match listen(addr) {
        Ok(listener) => listener,
        Err(code) => return format!("not listening: {code}"),
    };
    println!("listening");
    loop {
        listener.subscribe().block();
        let Ok((_client, input, mut output)) = listener.accept() else { continue };
        for line in BufReader::new(input).lines() {
            let Ok(line) = line else { break };
            if writeln!(output, "{line}, {line}").is_err() {
                break;
            }
        }
    }
}

/// `name:port`, `text` → the datagram that answers, which must come from there.
pub fn tell(target: &str, text: &str) -> Result<String, String> {
    let remote = remote(target)?;
    let (socket, input, output) =
        datagrams(SocketAddrV4::new(0.into(), 0), None).map_err(|code| format!("no socket: {code}"))?;
    send(&output, text.as_bytes(), Some(IpSocketAddress::Ipv4(remote)))
        .map_err(|code| format!("not sent: {code}"))?;
    input.subscribe().block();
    let answers = input.receive(1).map_err(|code| format!("no answer: {code}"))?;
    drop((input, output, socket));
    let answer = answers.first().ok_or("no datagram")?;
    let text = String::from_utf8_lossy(&answer.data).into_owned();
    match answer.remote_address {
        IpSocketAddress::Ipv4(from) if (from.address, from.port) == (remote.address, remote.port) => Ok(text),
        other => Err(format!("{text:?} from {other:?} instead of {remote:?}")),
    }
}

/// Asks `name:port` by a connected socket until it cannot send, and returns the answers.
pub fn talk(target: &str) -> Result<String, String> {
    let remote = IpSocketAddress::Ipv4(remote(target)?);
    let (socket, input, output) =
        datagrams(SocketAddrV4::new(0.into(), 0), Some(remote)).map_err(|code| format!("no socket: {code}"))?;
    let mut answers = Vec::new();
    loop {
        if let Err(code) = send(&output, b"?", None) {
            return Ok(format!("{answers:?}, then not sent: {code}"));
        }
        let answer = loop {
            input.subscribe().block();
            if let Some(answer) = input.receive(1).expect("an answer").pop() {
                break answer;
            }
        };
        for shown in [answer.remote_address, socket.remote_address().expect("a peer")] {
            assert_eq!(format!("{shown:?}"), format!("{remote:?}"));
        }
        answers.push(String::from_utf8_lossy(&answer.data).into_owned());
    }
}

/// Answers datagrams with themselves, twice.
pub fn answer(addr: &str) -> String {
    let (_socket, input, output) = match datagrams(addr.parse().expect("an address"), None) {
        Ok(all) => all,
        Err(code) => return format!("not bound: {code}"),
    };
    println!("listening");
    loop {
        input.subscribe().block();
        for datagram in input.receive(16).unwrap_or_default() {
            let answer = [&datagram.data[..], b", ", &datagram.data].concat();
            if let Err(code) = send(&output, &answer, Some(datagram.remote_address)) {
                println!("not answered: {code}");
            }
        }
    }
}

fn datagrams(
    addr: SocketAddrV4,
    remote: Option<IpSocketAddress>,
) -> Result<(UdpSocket, IncomingDatagramStream, OutgoingDatagramStream), ErrorCode> {
    let socket = create_udp_socket(IpAddressFamily::Ipv4)?;
    socket.start_bind(&instance_network(), IpSocketAddress::Ipv4(local(addr)))?;
    socket.finish_bind()?;
    let (input, output) = socket.stream(remote)?;
    Ok((socket, input, output))
}

fn send(output: &OutgoingDatagramStream, data: &[u8], to: Option<IpSocketAddress>) -> Result<(), ErrorCode> {
    while output.check_send()? == 0 {
        output.subscribe().block();
    }
    output.send(&[OutgoingDatagram { data: data.to_vec(), remote_address: to }]).map(drop)
}

fn local(addr: SocketAddrV4) -> Ipv4SocketAddress {
    let [a, b, c, d] = addr.ip().octets();
    Ipv4SocketAddress { port: addr.port(), address: (a, b, c, d) }
}

fn listen(addr: SocketAddrV4) -> Result<TcpSocket, ErrorCode> {
    let socket = create_tcp_socket(IpAddressFamily::Ipv4)?;
    socket.start_bind(&instance_network(), IpSocketAddress::Ipv4(local(addr)))?;
    socket.finish_bind()?;
    socket.start_listen()?;
    socket.finish_listen()?;
    Ok(socket)
}

pub fn sockets() -> String {
    let mut open = Vec::new();
    loop {
        match create_tcp_socket(IpAddressFamily::Ipv4) {
            Ok(socket) => open.push(socket),
            Err(code) => return format!("{} sockets, then {code}", open.len()),
        }
    }
}
