//! Byte-level tests of relaying between a client and a pod's socket, on one node and across the link.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::pair::{Pair, SocketPod, soon};
use super::*;

const GET: &str = "GET / HTTP/1.1\r\nhost: web\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

async fn on_both_paths(app_protocol: Option<&str>, test: impl AsyncFn(&Pair, &SocketPod)) {
    for is_far in [false, true] {
        println!("across the link: {is_far}");
        let pair = Pair::start().await;
        soon(test(&pair, &pair.socket_pod(app_protocol, is_far).await)).await;
        // Idle connections to pods and peers do not hold up the shutdown.
        let path = Arc::clone(&pair.near.path);
        pair.near.stop().await;
        assert!(path.tasks.is_empty());
    }
}

async fn write(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap_or_else(|error| panic!("{error} after {text:?}")).into());
    }
    text
}

/// Reads a head, which must contain all these.
async fn expect_head(stream: &mut TcpStream, parts: &[&str]) {
    let head = read_until(stream, "\r\n\r\n").await;
    assert!(parts.iter().all(|part| head.contains(part)), "{parts:?} in {head:?}");
}

/// Sends a request on a new connection, and returns both ends once the pod has read a head with these parts.
async fn begin(at: SocketAddr, pod: &SocketPod, request: &str, parts: &[&str]) -> (TcpStream, TcpStream) {
    let mut client = TcpStream::connect(at).await.unwrap();
    write(&mut client, request).await;
    let mut server = pod.accept().await;
    expect_head(&mut server, parts).await;
    (client, server)
}

#[tokio::test]
async fn a_reset_stays_a_reset_and_a_half_close_a_half_close() {
    on_both_paths(None, async |pair, pod| {
        for resets in [false, true] {
            let (mut client, mut server) = (pair.connect().await, pod.accept().await);
            assert_ne!(server.peer_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
            client.shutdown().await.unwrap();
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
            write(&mut server, "half").await;
            read_until(&mut client, "half").await;
            if resets {
                server.set_zero_linger().unwrap();
            }
            drop(server);
            let expected = if resets { Err(io::ErrorKind::ConnectionReset) } else { Ok(0) };
            assert_eq!(client.read(&mut [0]).await.map_err(|error| error.kind()), expected);
        }
    })
    .await;
}

#[tokio::test]
async fn upgrades_and_connect_become_tunnels() {
    on_both_paths(Some("http"), async |pair, pod| {
        let headers = "connection: upgrade\r\nupgrade: websocket\r\n\r\n";
        let upgrade = format!("GET / HTTP/1.1\r\nhost: web.shop.localhost\r\n{headers}");
        let switch = format!("HTTP/1.1 101 Switching Protocols\r\n{headers}");
        for (at, request, response, seen) in [
            (pair.web, upgrade.as_str(), switch.as_str(), ["upgrade: websocket"; 2]),
            (pair.near.handle.ingress_addr().unwrap(), &upgrade, &switch, ["upgrade: websocket"; 2]),
            (
                pair.web,
                "CONNECT a.test:1 HTTP/1.1\r\n\r\n",
                "HTTP/1.1 200 OK\r\n\r\n",
                ["CONNECT a.test:1 ", " 200 "],
            ),
        ] {
            let (mut client, mut server) = begin(at, pod, request, &seen[..1]).await;
            write(&mut server, &format!("{response}early")).await;
            expect_head(&mut client, &seen[1..]).await;
            write(&mut client, "ping").await;
            assert_eq!(read_until(&mut client, "early").await, "early");
            assert_eq!(read_until(&mut server, "ping").await, "ping");
        }
    })
    .await;
}

#[tokio::test]
async fn tls_on_an_http_port_is_passed_on_as_bytes() {
    on_both_paths(Some("grpc"), async |pair, pod| {
        drop(begin(pair.web, pod, "\x16\x03\x01\r\n\r\n", &["\x16\x03\x01"]).await)
    })
    .await;
}

#[tokio::test]
async fn a_client_that_half_closes_gets_early_hints_and_its_response() {
    on_both_paths(Some("http"), async |pair, pod| {
        let (mut client, mut server) = begin(pair.web, pod, GET, &[]).await;
        client.shutdown().await.unwrap();
        let hints = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n";
        write(&mut server, hints).await;
        expect_head(&mut client, &[hints]).await;
        write(&mut server, &format!("{hints}{OK}")).await;
        expect_head(&mut client, &[hints]).await;
        expect_head(&mut client, &[" 200 "]).await;
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    })
    .await;
}

#[tokio::test]
async fn the_pod_decides_about_100_continue() {
    on_both_paths(Some("http"), async |pair, pod| {
        let request = "POST / HTTP/1.1\r\nhost: web\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n";
        let (mut client, mut server) = begin(pair.web, pod, request, &["expect"]).await;
        write(&mut server, "HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n").await;
        expect_head(&mut client, &[" 401 ", "connection: close"]).await;
        let (mut client, mut server) = begin(pair.web, pod, request, &["content-length: 4"]).await;
        write(&mut server, "HTTP/1.1 100 Continue\r\n\r\n").await;
        expect_head(&mut client, &[" 100 "]).await;
        write(&mut client, "body").await;
        read_until(&mut server, "body").await;
        write(&mut server, OK).await;
        expect_head(&mut client, &[" 200 "]).await;
    })
    .await;
}

#[tokio::test]
async fn a_forward_proxy_gets_the_absolute_form_and_its_credentials() {
    on_both_paths(Some("http"), async |pair, pod| {
        let request = "GET http://a.test/b HTTP/1.1\r\nhost: a.test\r\nproxy-authorization: x\r\n\r\n";
        let (mut client, mut server) =
            begin(pair.web, pod, request, &["GET http://a.test/b ", "proxy-authorization: x"]).await;
        write(&mut server, "HTTP/1.1 407 No\r\nproxy-authenticate: y\r\ncontent-length: 0\r\n\r\n").await;
        expect_head(&mut client, &["proxy-authenticate: y"]).await;
    })
    .await;
}

#[tokio::test]
async fn a_request_that_makes_the_pod_close_is_repeated_only_once() {
    on_both_paths(Some("http"), async |pair, pod| {
        let mut pooled = Vec::new();
        for _ in 0..4 {
            pooled.push(begin(pair.web, pod, GET, &[]).await);
        }
        for (client, server) in &mut pooled {
            write(server, OK).await;
            expect_head(client, &[" 200 "]).await;
        }
        let (mut client, mut server) = pooled.pop().unwrap();
        write(&mut client, "DELETE / HTTP/1.1\r\nhost: web\r\n\r\n").await;
        expect_head(&mut server, &["DELETE"]).await;
        drop(server);
        expect_head(&mut pod.accept().await, &["DELETE"]).await;
        expect_head(&mut client, &[" 502 "]).await;
    })
    .await;
}

#[tokio::test]
async fn a_body_that_the_pod_does_not_read_leaves_the_connection_usable() {
    let pair = Pair::start().await;
    let _pods = [pair.near.register(1, 80, named("")), pair.far.register(1, 80, named(""))];
    pair.serve(vec![here(pair.near.pod_addr(1)), pair.far.endpoint(1)]).await;
    let mut client = pair.connect().await;
    for size in [1, 1_000_000].repeat(15) {
        write(&mut client, &format!("POST / HTTP/1.1\r\nhost: web\r\ncontent-length: {size}\r\n\r\n")).await;
        soon(expect_head(&mut client, &[" 200 "])).await;
        soon(write(&mut client, &"x".repeat(size))).await;
    }
}
