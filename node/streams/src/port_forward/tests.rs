//! Tests of port forwarding over a pipe, with a real listener as the pod.

use std::net::Ipv4Addr;

use futures::{SinkExt as _, StreamExt as _};
use http::header::{self, HeaderValue};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};

use super::*;
use crate::spdy::{Deflater, tests::open};

/// A pod that echoes each line in upper case, and closes when the client's input ends.
async fn pod() -> (Arc<Target>, u16) {
    let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let listener = TcpListener::bind((address, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut piece = vec![0; 1 << 10];
                while let Ok(read @ 1..) = stream.read(&mut piece).await {
                    stream.write_all(&piece[..read].to_ascii_uppercase()).await.unwrap();
                }
            });
        }
    });
    let dialer =
        PodDialer { range: "127.0.0.0/8".parse().unwrap(), local: LocalPods::default(), outbound: None };
    dialer.local.share_host(address);
    dialer.local.lease(address, "mine".into());
    let lease = dialer.local.lease_of(address, "mine").unwrap();
    (Arc::new(Target { pod: "ns/p".into(), address, lease, dialer }), port)
}

/// A port that nothing listens on.
async fn closed_port() -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    listener.local_addr().unwrap().port()
}

async fn web_socket(protocol: Protocol, target: Arc<Target>) -> WebSocketStream<DuplexStream> {
    let (client, node) = tokio::io::duplex(1 << 16);
    tokio::spawn(serve(protocol, target, node));
    WebSocketStream::from_raw_socket(client, Role::Client, None).await
}

/// Collects the node's data frames as (stream, bytes, is_last), in order of arrival, until `last` streams have ended.
async fn data_frames(socket: &mut WebSocketStream<DuplexStream>, last: usize) -> Vec<(u32, String, bool)> {
    let (mut bytes, mut frames) = (Vec::new(), Vec::new());
    while frames.iter().filter(|(_, _, is_last)| *is_last).count() < last {
        let message =
            tokio::time::timeout(Duration::from_secs(20), socket.next()).await.expect("a frame in time");
        bytes.extend_from_slice(&message.expect("the session goes on").unwrap().into_data());
        while let Some(prefix) = bytes.first_chunk::<8>().copied() {
            let length = u32::from_be_bytes([0, prefix[5], prefix[6], prefix[7]]) as usize;
            if bytes.len() < 8 + length {
                break;
            }
            let rest = bytes.split_off(8 + length);
            let frame = std::mem::replace(&mut bytes, rest);
            let stream = u32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]);
            if stream >> 31 == 0 {
                frames.push((stream, String::from_utf8_lossy(&frame[8..]).into_owned(), prefix[4] == 1));
            }
        }
    }
    frames
}

fn opened(port: u16, deflater: &mut Deflater, error: u32, data: u32) -> Vec<u8> {
    let (port, request) = (port.to_string(), error.to_string());
    let headers = |kind| [("streamtype", kind), ("port", port.as_str()), ("requestid", request.as_str())];
    let mut bytes = open(deflater, error, &headers("error"));
    bytes.extend(open(deflater, data, &headers("data")));
    bytes
}

fn text_of(frames: &[(u32, String, bool)], stream: u32) -> String {
    frames.iter().filter(|(own, ..)| *own == stream).map(|(_, text, _)| text.as_str()).collect()
}

#[tokio::test]
async fn two_connections_share_a_session() {
    let (target, port) = pod().await;
    let mut socket = web_socket(Protocol::SpdyInWebSocket, target).await;
    let mut deflater = Deflater::new();
    let mut bytes = opened(port, &mut deflater, 1, 3);
    bytes.extend(opened(port, &mut deflater, 5, 7));
    bytes.extend(spdy::data(3, b"first", false));
    bytes.extend(spdy::data(7, b"second", true));
    bytes.extend(spdy::data(3, b", and more", true));
    // Frames need not align with messages.
    for piece in bytes.chunks(11) {
        socket.send(Message::binary(piece.to_vec())).await.unwrap();
    }
    let frames = data_frames(&mut socket, 4).await;
    assert_eq!(text_of(&frames, 3), "FIRST, AND MORE");
    assert_eq!(text_of(&frames, 7), "SECOND");
    assert_eq!(text_of(&frames, 1) + &text_of(&frames, 5), "");
}

#[tokio::test]
async fn a_connection_is_made_though_as_many_wait_as_may() {
    let (target, port) = pod().await;
    let mut socket = web_socket(Protocol::SpdyInWebSocket, target).await;
    let (mut deflater, port) = (Deflater::new(), port.to_string());
    let mut half = |kind, stream, request: u32| {
        open(
            &mut deflater,
            stream,
            &[("streamtype", kind), ("port", &port), ("requestid", &request.to_string())],
        )
    };
    let mut bytes: Vec<u8> = (0..200).flat_map(|request| half("error", 2 * request + 1, request)).collect();
    bytes.extend(half("data", 401, 0));
    bytes.extend(spdy::data(401, b"first", true));
    socket.send(Message::binary(bytes)).await.unwrap();
    assert_eq!(text_of(&data_frames(&mut socket, 2).await, 401), "FIRST");
}

#[tokio::test]
async fn a_closed_port_is_reported_on_the_error_stream() {
    let (target, port) = pod().await;
    let closed = closed_port().await;
    let mut socket = web_socket(Protocol::SpdyInWebSocket, target).await;
    let mut deflater = Deflater::new();
    let bytes = opened(closed, &mut deflater, 1, 3);
    socket.send(Message::binary(bytes)).await.unwrap();
    let frames = data_frames(&mut socket, 1).await;
    let expected = format!("error forwarding port {closed} to pod ns/p: Connection refused");
    assert!(text_of(&frames, 1).starts_with(&expected), "{frames:?}");
    // The session is still usable.
    let mut bytes = opened(port, &mut deflater, 5, 7);
    bytes.extend(spdy::data(7, b"still here", true));
    socket.send(Message::binary(bytes)).await.unwrap();
    assert_eq!(text_of(&data_frames(&mut socket, 2).await, 7), "STILL HERE");
}

#[tokio::test]
async fn spdy_needs_no_web_socket_and_pings_are_answered() {
    let (target, _) = pod().await;
    let (mut client, node) = tokio::io::duplex(1 << 16);
    let served = tokio::spawn(serve(Protocol::Spdy, target, node));
    let ping = spdy::pong(5);
    client.write_all(&ping).await.unwrap();
    let mut reply = vec![0; ping.len()];
    client.read_exact(&mut reply).await.unwrap();
    assert_eq!(reply, ping);
    drop(client);
    served.await.expect("the session ends with its client");
}

#[tokio::test]
async fn channels_carry_one_connection_for_each_port() {
    let (target, port) = pod().await;
    let closed = closed_port().await;
    let mut socket = web_socket(Protocol::Channels(vec![port, closed]), target).await;
    socket.send(Message::binary(b"\0hello".to_vec())).await.unwrap();
    let mut received: Vec<Vec<u8>> = vec![Vec::new(); 4];
    while received[0].len() < 2 + 5 || received[3].len() <= 2 {
        let message = tokio::time::timeout(Duration::from_secs(20), socket.next()).await.expect("in time");
        let message = message.expect("the session goes on").unwrap().into_data();
        received[usize::from(message[0])].extend_from_slice(&message[1..]);
    }
    assert_eq!(received[0], [&port.to_le_bytes()[..], b"HELLO"].concat());
    assert_eq!(received[1], port.to_le_bytes());
    assert_eq!(received[2], closed.to_le_bytes());
    assert!(String::from_utf8_lossy(&received[3][2..]).starts_with("error forwarding port"), "{received:?}");
}

#[tokio::test]
async fn a_session_ends_with_its_pod_and_never_reaches_the_next_at_that_address() {
    let (target, port) = pod().await;
    let (_client, node) = tokio::io::duplex(1 << 16);
    let mut served = Box::pin(serve(Protocol::Spdy, target.clone(), node));
    assert!(futures::FutureExt::now_or_never(&mut served).is_none());
    let (local, address) = (&target.dialer.local, target.address);
    local.release(address);
    local.lease(address, "theirs".into());
    local.share_host(address);
    tokio::time::timeout(Duration::from_secs(20), served).await.expect("the session ends");
    assert!(local.lease_of(address, "mine").is_none(), "no new one begins");
    // A connection that was already being opened.
    let ((_, up), (down, _frames)) = (mpsc::channel(1), mpsc::channel(1));
    let refused = relay(&target, port, up, &down, Bytes::copy_from_slice).await.unwrap_err();
    assert!(refused.ends_with("the pod no longer exists"), "{refused}");
}

#[tokio::test]
async fn the_machines_localhost_is_not_that_of_a_pod() {
    let (target, port) = pod().await;
    let refused = target.dialer.connect_within(SocketAddr::from(([127, 42, 0, 7], port))).await;
    assert_eq!(refused.err().unwrap().kind(), io::ErrorKind::ConnectionRefused);
}

#[test]
fn no_protocol_is_returned_if_the_client_offers_none() {
    let mut headers = HeaderMap::new();
    let names_protocol = |headers: &HeaderMap| {
        to_web_socket(headers, CHANNELS).headers().contains_key(header::SEC_WEBSOCKET_PROTOCOL)
    };
    assert!(!names_protocol(&headers));
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(CHANNELS));
    assert!(names_protocol(&headers));
}

#[test]
fn the_protocol_is_the_first_of_the_clients_that_is_spoken() {
    let headers = |upgrade: &'static str, protocols: &'static str| {
        let mut headers = HeaderMap::new();
        headers.insert(header::UPGRADE, HeaderValue::from_static(upgrade));
        headers.insert(header::SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ=="));
        if !protocols.is_empty() {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocols));
        }
        headers
    };
    let spoken = |upgrade, protocols, query| agreed(&headers(upgrade, protocols), query);
    assert_eq!(spoken("SPDY/3.1", "", ""), Ok(Protocol::Spdy));
    assert_eq!(spoken("websocket", "x, SPDY/3.1+portforward.k8s.io", ""), Ok(Protocol::SpdyInWebSocket));
    let ports = Ok(Protocol::Channels(vec![80, 81, 82]));
    assert_eq!(spoken("WebSocket", "v4.channel.k8s.io", "ports=80&ports=81%2C82"), ports);
    assert_eq!(spoken("websocket", "", "ports=80"), Ok(Protocol::Channels(vec![80])));
    for (upgrade, protocols, query, why) in [
        ("h2c", "", "", "requires an upgrade"),
        ("websocket", "", "", "no ports given"),
        ("websocket", "v9.channel.k8s.io", "", "unsupported WebSocket protocol v9.channel.k8s.io"),
        ("websocket", "v4.channel.k8s.io", "", "no ports given"),
        ("websocket", "v4.channel.k8s.io", "ports=0", "\"0\" is not a valid port"),
        ("websocket", "v4.channel.k8s.io", "ports=http", "\"http\" is not a valid port"),
    ] {
        let error = spoken(upgrade, protocols, query).expect_err(protocols);
        assert!(error.contains(why), "{error}");
    }
}
