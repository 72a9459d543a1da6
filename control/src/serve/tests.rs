//! Tests that a member limits or disconnects misbehaving clients while it keeps serving others.

mod raw;

use std::iter::once;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_auth::ca::{self, AuthorityHash, Subject};
use isopod_auth::{CertificateAuthority, tls};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use self::raw::{ENHANCE_YOUR_CALM, End, Frame, PREFACE, REFUSED_STREAM};
use super::UNAUTHENTICATED_MAX;
use super::connection::STREAMS_MAX;
use crate::run::{Config, Limits, Member, StartMode};

/// Test timeout for events that must happen.
const DEADLINE: Duration = Duration::from_secs(60);

/// A member in this process.
struct Host {
    address: SocketAddr,
    authority: CertificateAuthority,
    shutdown: CancellationToken,
    running: Option<JoinHandle<()>>,
    _directory: TempDir,
}

impl Host {
    async fn start() -> Arc<Host> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let any: SocketAddr = "127.0.0.1:0".parse().expect("an address");
        let member = Box::pin(Member::start(Config {
            data_dir: directory.path().to_owned(),
            beginning: StartMode::Found,
            listen: any,
            listen_peers: None,
            advertise: None,
            name: None,
            service_cidr: None,
            node_certificate_life: Duration::from_secs(3600),
            limits: Limits::default(),
        }))
        .await
        .expect("a member in an empty directory");
        let authority = CertificateAuthority::load_or_create(directory.path()).expect("the member's own");
        let (address, shutdown) = (member.api_address(), CancellationToken::new());
        let stop = shutdown.clone();
        let running =
            tokio::spawn(async move { member.run(stop).await.expect("it works until it is stopped") });
        let host = Host { address, authority, shutdown, running: Some(running), _directory: directory };
        while host.ask("/readyz").await != Some(StatusCode::OK) {
            tokio::task::yield_now().await;
        }
        Arc::new(host)
    }

    async fn stop(self: Arc<Host>) {
        self.shutdown.cancel();
        let host = Arc::into_inner(self).expect("nobody else has it any more");
        host.running.expect("it runs").await.expect("no panic");
    }

    /// A TLS configuration for this user, or an anonymous one.
    fn tls(&self, user: Option<&Subject>, protocol: &[u8]) -> Arc<ClientConfig> {
        let mut config = match user {
            Some(user) => {
                let issued = self.authority.issue_client(user).expect("issued");
                let own = tls::RenewingCertificate::new(ca::LIFE, move || Ok(issued.clone())).expect("sound");
                tls::client(self.authority.certificate_pem(), own).expect("a client")
            }
            None => {
                tls::pinned_client(AuthorityHash::of(&self.authority.certificate_der())).expect("a client")
            }
        };
        config.alpn_protocols = vec![protocol.to_vec()];
        Arc::new(config)
    }

    async fn connect(&self, tls: Arc<ClientConfig>) -> TlsStream<TcpStream> {
        let stream = TcpStream::connect(self.address).await.expect("it listens");
        let name = ServerName::try_from(tls::API_NAME).expect("a name");
        TlsConnector::from(tls).connect(name, stream).await.expect("TLS works")
    }

    async fn connect_anonymously(&self, protocol: &[u8]) -> TlsStream<TcpStream> {
        self.connect(self.tls(None, protocol)).await
    }

    /// The status of an administrator's request on a new connection.
    async fn ask(&self, path: &str) -> Option<StatusCode> {
        self.answer(path).await.ok()
    }

    async fn answer(&self, path: &str) -> Result<StatusCode, hyper::Error> {
        let stream = self.connect(self.tls(Some(&Subject::admin()), b"http/1.1")).await;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let connection = tokio::spawn(connection);
        let status = get(&mut sender, path).await?;
        drop(sender);
        connection.await.expect("no panic")?;
        Ok(status)
    }

    /// The member's first stream reset or connection close after these frames. They are sent as the administrator, so
    /// that the limits on unauthenticated connections do not apply.
    async fn end_after(&self, frames: impl Iterator<Item = Frame>) -> End {
        let mut stream = self.connect(self.tls(Some(&Subject::admin()), b"h2")).await;
        let said: Vec<u8> = PREFACE.iter().copied().chain(frames.flat_map(|frame| frame.bytes())).collect();
        // The member may close before it has read everything.
        drop(stream.write_all(&said).await);
        drop(stream.flush().await);
        let end = tokio::time::timeout(DEADLINE, End::first(&mut stream)).await;
        end.expect("the member ends something").expect("it says why")
    }
}

/// Sends a GET request, and reads the whole response.
async fn get(
    sender: &mut http1::SendRequest<Empty<bytes::Bytes>>,
    path: &str,
) -> Result<StatusCode, hyper::Error> {
    let request = Request::get(path).header("host", "isopod").body(Empty::new());
    sender.ready().await?;
    let answer = sender.send_request(request.expect("a request")).await?;
    let status = answer.status();
    answer.into_body().collect().await?;
    Ok(status)
}

/// Reads until the member closes the connection; returns the data.
async fn closed(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> Vec<u8> {
    let mut came = Vec::new();
    let read = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut came)).await;
    // A reset counts as a close.
    drop(read.expect("the member closes the connection"));
    came
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_say_nothing_or_half_of_it_are_closed() {
    let host = Host::start().await;
    let silent = async {
        let mut silent = TcpStream::connect(host.address).await.expect("it listens");
        closed(&mut silent).await;
    };
    let after_tls = join_all([b"http/1.1".as_slice(), b"h2"].map(|protocol| {
        let host = &host;
        async move { closed(&mut host.connect_anonymously(protocol).await).await }
    }));
    let half_a_header = async {
        let mut stream = host.connect_anonymously(b"http/1.1").await;
        stream.write_all(b"GET /version HTTP/1.1\r\nhost: a\r\nx-").await.expect("taken");
        closed(&mut stream).await;
    };
    let only_settings = async {
        let mut stream = host.connect_anonymously(b"h2").await;
        stream.write_all(&[PREFACE, &Frame::settings().bytes()].concat()).await.expect("taken");
        closed(&mut stream).await;
    };
    tokio::join!(silent, after_tls, half_a_header, only_settings);
    assert_eq!(host.ask("/readyz").await, Some(StatusCode::OK));
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_that_comes_byte_by_byte_is_not_waited_for() {
    let host = Host::start().await;
    // Unauthenticated and authenticated connections have different timeouts.
    join_all([None, Some(Subject::admin())].map(|user| {
        let host = &host;
        async move {
            let stream = host.connect(host.tls(user.as_ref(), b"http/1.1")).await;
            let (mut reader, mut writer) = tokio::io::split(stream);
            let dribble = async {
                let mut pace = tokio::time::interval(Duration::from_millis(100));
                writer.write_all(b"GET /version HTTP/1.1\r\nhost: a\r\nx-slow: ").await.expect("taken");
                while writer.write_all(b"a").await.is_ok() {
                    pace.tick().await;
                }
            };
            tokio::join!(dribble, closed(&mut reader));
        }
    }))
    .await;
    assert_eq!(host.ask("/readyz").await, Some(StatusCode::OK));
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn floods_of_headers_are_refused() {
    let host = Host::start().await;
    let many: String = (0..200).map(|number| format!("x-{number}: a\r\n")).collect();
    let long = format!("x-long: {}\r\n", "a".repeat(128 << 10));
    for header in [many, long] {
        let mut stream = host.connect_anonymously(b"http/1.1").await;
        let request = format!("GET /version HTTP/1.1\r\nhost: a\r\n{header}\r\n");
        // The member may close before it has read everything.
        drop(stream.write_all(request.as_bytes()).await);
        let answer = String::from_utf8_lossy(&closed(&mut stream).await).into_owned();
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 431"), "{answer}");
    }
    // Unterminated CONTINUATION frames, totalling twice the header size limit.
    let parts = (0..8).map(|_| Frame::continuation(1, 16 << 10));
    let frames = [Frame::settings(), Frame::unended_headers(1)].into_iter().chain(parts);
    assert_eq!(host.end_after(frames).await, End::Connection { code: ENHANCE_YOUR_CALM });
    assert_eq!(host.ask("/readyz").await, Some(StatusCode::OK));
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_too_many_is_refused_and_too_many_taken_back_end_the_connection() {
    let host = Host::start().await;
    let ids = (1..).step_by(2);
    // No response can finish, so every stream stays open.
    let requests = ids.clone().take(STREAMS_MAX as usize + 1).map(Frame::get_root);
    let end = host.end_after(once(Frame::shut_windows()).chain(requests)).await;
    assert_eq!(end, End::Stream { id: 2 * STREAMS_MAX + 1, code: REFUSED_STREAM });
    let taken_back = ids.take(100).flat_map(|id| [Frame::get_root(id), Frame::reset(id)]);
    let end = host.end_after(once(Frame::settings()).chain(taken_back)).await;
    assert_eq!(end, End::Connection { code: ENHANCE_YOUR_CALM });
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn floods_of_frames_keep_nobody_from_being_served() {
    /// More than the kernel buffers for one connection in both directions.
    const TAKEN_BYTES_MAX: usize = 64 << 20;
    let host = Host::start().await;
    let resets = |stream: u32| {
        let id = 2 * stream + 1;
        [Frame::get_root(id).bytes(), Frame::reset(id).bytes()].concat()
    };
    let pings = |_| Frame::ping().bytes();
    let settings = |_| Frame::settings().bytes();
    let floods: [&(dyn Fn(u32) -> Vec<u8> + Sync); 3] = [&resets, &pings, &settings];
    let floods = join_all(floods.map(|frame| {
        let host = &host;
        async move {
            let mut stream = host.connect_anonymously(b"h2").await;
            // The client never pauses or reads: the member must stop reading requests that it cannot answer, and
            // disconnect it.
            let flood = async {
                let (mut next, mut numbers, mut taken) =
                    ([PREFACE, &Frame::settings().bytes()].concat(), 0.., 0);
                while stream.write_all(&next).await.is_ok() {
                    taken += next.len();
                    assert!(taken < TAKEN_BYTES_MAX, "the member takes a flood without end");
                    next = numbers.by_ref().take(1000).flat_map(frame).collect();
                }
            };
            tokio::time::timeout(DEADLINE, flood).await.expect("a write fails");
        }
    }));
    let served = async {
        for _ in 0..20 {
            assert_eq!(host.ask("/readyz").await, Some(StatusCode::OK));
        }
    };
    tokio::join!(floods, served);
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_unauthenticated_connections_are_evicted_for_new_ones() {
    let host = Host::start().await;
    let stream = TokioIo::new(host.connect_anonymously(b"http/1.1").await);
    let (mut oldest, connection) = http1::handshake(stream).await.expect("HTTP/1 works");
    tokio::spawn(connection);
    // The oldest connection keeps sending requests, so that it is never closed as idle.
    let mut silent = Vec::new();
    for number in 0..UNAUTHENTICATED_MAX + 50 {
        if number < UNAUTHENTICATED_MAX && number % 64 == 63 {
            assert_eq!(get(&mut oldest, "/version").await.expect("there is room"), StatusCode::OK);
        }
        silent.push(TcpStream::connect(host.address).await.expect("it listens"));
    }
    assert_eq!(host.ask("/readyz").await, Some(StatusCode::OK));
    let served = async { while get(&mut oldest, "/version").await.is_ok() {} };
    tokio::time::timeout(DEADLINE, served).await.expect("the oldest is pushed out");
    drop(silent);
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_idle_watches_are_open_at_once_and_each_hears_of_a_change() {
    const CONNECTIONS: usize = 20;
    const WATCHES: usize = 500;
    let host = Host::start().await;
    let before = resident_mib();
    let tls = host.tls(Some(&Subject::admin()), b"h2");
    let (mut senders, mut watches) = (Vec::new(), Vec::new());
    for _ in 0..CONNECTIONS {
        let stream = TokioIo::new(host.connect(Arc::clone(&tls)).await);
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.expect("HTTP/2 works");
        tokio::spawn(connection);
        for _ in 0..WATCHES {
            let path = format!("https://{}/api/v1/namespaces/default/configmaps?watch=1", host.address);
            let request = Request::get(path).body(Empty::<bytes::Bytes>::new()).expect("a request");
            sender.ready().await.expect("room for a stream");
            let answer = sender.send_request(request).await.expect("an answer");
            assert_eq!(answer.status(), StatusCode::OK);
            watches.push(answer.into_body());
        }
        senders.push(sender);
    }
    let grown = resident_mib().saturating_sub(before);
    // Client and server memory together; the benchmarks print the measured values.
    assert!(grown < 600, "10,000 watches take {grown} MiB");
    let path = format!("https://{}/api/v1/namespaces/default/configmaps", host.address);
    let object = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"news"}}"#;
    let request = Request::post(path).header("content-type", "application/json");
    let request = request.body(Full::new(bytes::Bytes::from_static(object.as_bytes())));
    let stream = TokioIo::new(host.connect(tls).await);
    let (mut writer, connection) =
        http2::handshake(TokioExecutor::new(), stream).await.expect("HTTP/2 works");
    tokio::spawn(connection);
    let created = writer.send_request(request.expect("a request")).await.expect("an answer");
    assert_eq!(created.status(), StatusCode::CREATED, "a write takes its turn beside all watches");
    let heard = join_all(watches.iter_mut().map(async |watch| {
        let mut text = String::new();
        while !text.contains("\"news\"") {
            let frame = watch.frame().await.expect("it goes on").expect("sound").into_data().expect("data");
            text.push_str(&String::from_utf8_lossy(&frame));
        }
    }));
    tokio::time::timeout(DEADLINE, heard).await.expect("everybody hears of it");
    drop((watches, senders, writer));
    host.stop().await;
}

fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux says");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it says how much");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1024
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_routes_fail_with_a_status() {
    let host = Host::start().await;
    let large = " ".repeat(17 << 10);
    for (method, path, body, code, message) in [
        ("GET", "members", "", 200, "voter"),
        ("GET", "nothing", "", 404, "could not find the requested resource"),
        ("PUT", "members", "", 404, "could not find the requested resource"),
        ("HEAD", "snapshot", "", 404, ""),
        ("DELETE", "members/a%20b", "", 400, r#"name or ID \"a b\""#),
        ("DELETE", "members/%ff", "", 400, r#""kind":"Status""#),
        ("POST", "join", "{", 400, "invalid request body"),
        ("POST", "join", large.as_str(), 400, "length limit exceeded"),
    ] {
        let stream = host.connect(host.tls(Some(&Subject::admin()), b"http/1.1")).await;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        let connection = tokio::spawn(connection);
        let request = Request::builder().method(method).uri(format!("/isopod/v1/{path}"));
        let request = request.header("host", "member").body(Full::new(bytes::Bytes::from(body.to_owned())));
        let (parts, body) = sender.send_request(request.unwrap()).await.unwrap().into_parts();
        let text = String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()).into_owned();
        assert!(parts.status == code && text.contains(message), "{method} {path}: {} {text}", parts.status);
        connection.abort();
    }
    host.stop().await;
}
