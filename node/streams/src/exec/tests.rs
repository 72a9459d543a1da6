//! Tests of `exec` sessions over a pipe, with an echo program.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use isopod_node_pod::console::{Control, Input, Outcome, Program, Size};
use isopod_node_pod::logs::Stream;
use proptest::prelude::{any, prop_assert, proptest};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};

use super::session::{ClientMessage, ServerMessage};
use super::wire::Malformed;
use super::*;
use crate::spdy::tests;

/// A program that echoes its input, and exits with its control's code when the input ends.
struct Echo {
    code: i64,
    sizes: mpsc::UnboundedSender<Size>,
}

impl Control for Echo {
    fn resize(&self, size: Size) -> BoxFuture<'_, ()> {
        self.sizes.send(size).unwrap();
        async {}.boxed()
    }

    fn end(&self) -> BoxFuture<'_, Outcome> {
        async { if self.code == 0 { Outcome::Done } else { Outcome::Exited(self.code) } }.boxed()
    }
}

struct Pipe(DuplexStream);

impl Input for Pipe {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, ()> {
        async move { drop(self.0.write_all(&bytes).await) }.boxed()
    }

    fn end(&mut self) -> BoxFuture<'_, ()> {
        async { drop(self.0.shutdown().await) }.boxed()
    }
}

fn echo(code: i64) -> (Program, mpsc::UnboundedReceiver<Size>) {
    let (input, program) = tokio::io::duplex(1 << 10);
    let echoed = futures::stream::unfold(program, |mut program| async {
        let mut piece = vec![0; 1 << 10];
        let read = program.read(&mut piece).await.unwrap();
        piece.truncate(read);
        (read > 0).then_some((Ok((Stream::Stdout, piece.into())), program))
    });
    let last = futures::stream::iter([Ok((Stream::Stderr, Bytes::from_static(b"bye")))]);
    let (sizes, resizes) = mpsc::unbounded_channel();
    let control = Box::new(Echo { code, sizes });
    (Program { output: echoed.chain(last).boxed(), input: Box::new(Pipe(input)), control }, resizes)
}

fn options(query: &str) -> StreamOptions {
    StreamOptions::from_query(query).unwrap()
}

async fn begin(
    protocol: Protocol,
    query: &str,
    program: Result<Program, String>,
) -> WebSocketStream<DuplexStream> {
    let (client, node) = tokio::io::duplex(1 << 16);
    let options = options(query);
    tokio::spawn(async move { web_socket::serve(node, protocol, &options, async { program }).await });
    WebSocketStream::from_raw_socket(client, Role::Client, None).await
}

/// Collects what the node sends on each stream, until it closes the connection.
async fn all(socket: &mut WebSocketStream<DuplexStream>) -> [String; 4] {
    let mut received = [const { String::new() }; 4];
    loop {
        let message = tokio::time::timeout(Duration::from_secs(20), socket.next()).await.expect("in time");
        match message.expect("a goodbye comes first").unwrap() {
            Message::Binary(bytes) => {
                received[usize::from(bytes[0])].push_str(std::str::from_utf8(&bytes[1..]).unwrap());
            }
            Message::Close(close_frame) => {
                assert_eq!(close_frame.map(|close_frame| close_frame.code), Some(CloseCode::Normal));
                return received;
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_program_reads_and_writes_until_its_input_ends() {
    let (program, mut sizes) = echo(0);
    let mut socket = begin(Protocol::V5, "stdin=true&stdout=true&stderr=true&command=x", Ok(program)).await;
    let send = async |socket: &mut WebSocketStream<_>, messages: &[&'static [u8]]| {
        for message in messages {
            socket.send(Message::binary(*message)).await.unwrap();
        }
    };
    send(&mut socket, &[b"\0one ", b"\x04{\"Width\":90,\"Height\":20}"]).await;
    // Wait for the resize, which would be ignored once the program has exited.
    assert_eq!(sizes.recv().await, Some(Size { width: 90, height: 20 }));
    send(&mut socket, &[b"\0two", b"\xff\0", b"\0late"]).await;
    let [_, out, error, outcome] = all(&mut socket).await;
    assert_eq!((out.as_str(), error.as_str()), ("one two", "bye"));
    assert_eq!(outcome, r#"{"metadata":{},"status":"Success"}"#);
}

#[tokio::test]
async fn the_outcome_has_the_exit_code_or_the_reason() {
    let mut socket = begin(Protocol::V5, "stdin=1&stdout=1&command=x", Ok(echo(3).0)).await;
    socket.send(Message::binary(b"\xff\0".to_vec())).await.unwrap();
    let [_, out, error, outcome] = all(&mut socket).await;
    assert_eq!((out.as_str(), error.as_str()), ("", ""), "errors are not asked for");
    let outcome: serde_json::Value = serde_json::from_str(&outcome).unwrap();
    assert_eq!(outcome["reason"], "NonZeroExitCode");
    assert_eq!(outcome["details"]["causes"][0], serde_json::json!({"reason": "ExitCode", "message": "3"}));
    let mut socket = begin(Protocol::V4, "stdout=1&command=x", Err("no such container".into())).await;
    let [.., outcome] = all(&mut socket).await;
    let outcome: serde_json::Value = serde_json::from_str(&outcome).unwrap();
    assert_eq!(outcome["status"], "Failure");
    let expected_message = "Internal error occurred: error executing command in container: no such container";
    assert_eq!(outcome["message"], expected_message);
}

#[test]
fn messages_mean_the_same_in_every_form() {
    let input = |text: &'static str| Ok(ClientMessage::Input(Bytes::from_static(text.as_bytes())));
    let size = || Ok(ClientMessage::Size(Size { width: 80, height: 24 }));
    for (protocol, message, expected) in [
        (Protocol::V5, Message::binary(&b"\0ls"[..]), input("ls")),
        (Protocol::V4, Message::text("\0ls"), input("ls")),
        (Protocol::V4Base64, Message::text("0bHM="), input("ls")),
        (Protocol::V4, Message::text("\u{4}{\"Width\":80,\"Height\":24}"), size()),
        (Protocol::V1Base64, Message::text("4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9"), size()),
        (Protocol::V5, Message::binary(&b"\xff\0"[..]), Ok(ClientMessage::InputEnded)),
        (Protocol::V4, Message::binary(&b"\xff\0"[..]), Ok(ClientMessage::Nothing)),
        (Protocol::V5, Message::binary(&b"\0"[..]), Ok(ClientMessage::Nothing)),
        (Protocol::V5, Message::binary(&b""[..]), Ok(ClientMessage::Nothing)),
        (Protocol::V5, Message::binary(&b"\x09x"[..]), Ok(ClientMessage::Nothing)),
        (Protocol::V5, Message::Ping(Bytes::from_static(b"\0ls")), Ok(ClientMessage::Nothing)),
        (Protocol::V4, Message::binary(&b"\x04wide"[..]), Err(Malformed::Size)),
        (Protocol::V4Base64, Message::text("0="), Err(Malformed::Base64)),
    ] {
        let shown = format!("{protocol:?} {message:?}");
        assert_eq!(protocol.read(message), expected, "{shown}");
    }
    let output =
        |stream, text: &'static str| ServerMessage::Output(stream, Bytes::from_static(text.as_bytes()));
    for (protocol, outgoing, expected) in [
        (Protocol::V4, output(Stream::Stderr, "no"), Some(Message::binary(&b"\x02no"[..]))),
        (Protocol::V4Base64, output(Stream::Stdout, "ls"), Some(Message::text("1bHM="))),
        (Protocol::V1, ServerMessage::Outcome(Outcome::Done), None),
        (
            Protocol::V1,
            ServerMessage::Outcome(Outcome::Exited(2)),
            Some(Message::binary(&b"\x03command terminated with exit code 2"[..])),
        ),
    ] {
        assert_eq!(protocol.message(&outgoing), expected);
    }
}

#[tokio::test]
async fn a_spdy_client_has_a_stream_for_each_of_the_programs() {
    use crate::spdy::{self as frames, Deflater};
    let (mut client, node) = tokio::io::duplex(1 << 16);
    let served = tokio::spawn(async move {
        let options = options("stdin=1&stdout=1&stderr=1&command=x");
        spdy::serve(node, &options, async { Ok(echo(4).0) }).await
    });
    let (mut deflater, mut sent) = (Deflater::new(), Vec::new());
    for (stream, kind) in [(1, "error"), (3, "stdin"), (5, "stdout"), (7, "stderr")] {
        sent.extend(tests::open(&mut deflater, stream, &[("streamtype", kind)]));
    }
    sent.extend(frames::data(3, b"hello", true));
    client.write_all(&sent).await.unwrap();
    let (mut received, mut ended) = ([const { String::new() }; 8], 0);
    while ended < 3 {
        let mut head = [0; 8];
        client.read_exact(&mut head).await.unwrap();
        let mut content = vec![0; u32::from_be_bytes([0, head[5], head[6], head[7]]) as usize];
        client.read_exact(&mut content).await.unwrap();
        if head[0] >> 7 == 0 {
            received[usize::from(head[3])].push_str(std::str::from_utf8(&content).unwrap());
            ended += u32::from(head[4] & 1);
        }
    }
    assert_eq!((received[5].as_str(), received[7].as_str()), ("hello", "bye"));
    assert!(received[1].contains("command terminated with exit code 4"), "{}", received[1]);
    drop(client);
    served.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_spdy_client_cannot_pile_up_input_before_its_streams_are_open() {
    use crate::spdy::{self as frames, Deflater};
    let (mut client, node) = tokio::io::duplex(1 << 16);
    let mut sent = tests::open(&mut Deflater::new(), 3, &[("streamtype", "stdin")]).to_vec();
    (0..100).for_each(|_| sent.extend(frames::data(3, b"more", false)));
    client.write_all(&sent).await.unwrap();
    let served = spdy::serve(node, &options("stdin=1&command=x"), async { Ok(echo(0).0) }).await;
    assert!(matches!(served, Err(session::Error::Malformed(Malformed::Early))), "{served:?}");
}

/// A program that neither writes nor reads, as long as the returned end of its input is held.
fn unresponsive() -> (Program, DuplexStream) {
    let (input, unread) = tokio::io::duplex(1);
    let output = futures::stream::pending().boxed();
    (Program { output, input: Box::new(Pipe(input)), control: echo(0).0.control }, unread)
}

#[tokio::test]
async fn a_client_that_leaves_while_its_input_waits_ends_its_session() {
    let ((program, _unread), (client, node)) = (unresponsive(), tokio::io::duplex(1 << 16));
    let options = options("stdin=1&stdout=1");
    let served = web_socket::serve(node, Protocol::V5, &options, async { Ok(program) });
    let left = async move {
        let mut socket = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        socket.send(Message::binary(&b"\0unread"[..])).await.unwrap();
        while !socket.next().await.unwrap().unwrap().is_pong() {}
    };
    let both = tokio::time::timeout(Duration::from_secs(60), futures::future::join(served, left));
    let (served, ()) = both.await.expect("the session ends");
    assert!(matches!(served, Err(session::Error::WebSocket(_))), "{served:?}");
}

#[tokio::test]
async fn a_spdy_client_that_only_speaks_is_served_until_it_leaves_though_its_input_waits() {
    use crate::spdy::{self as frames, Deflater};
    let ((program, _unread), (mut client, node)) = (unresponsive(), tokio::io::duplex(1 << 16));
    let options = options("stdin=1");
    let served = spdy::serve(node, &options, async { Ok(program) });
    let left = async move {
        let mut deflater = Deflater::new();
        let mut sent = tests::open(&mut deflater, 1, &[("streamtype", "error")]);
        sent.extend(tests::open(&mut deflater, 3, &[("streamtype", "stdin")]));
        sent.extend(frames::data(3, b"unread", false));
        client.write_all(&sent).await.unwrap();
        let mut received = Vec::new();
        while !received.ends_with(&frames::pong(u32::MAX)) {
            received.push(client.read_u8().await.unwrap());
        }
        assert!(!received.windows(8).any(|head| head == [0; 8]), "no stream has the number 0");
    };
    let both = tokio::time::timeout(Duration::from_secs(60), futures::future::join(served, left));
    let (served, ()) = both.await.expect("the session ends");
    assert!(matches!(served, Err(session::Error::Left)), "{served:?}");
}

#[test]
fn the_protocol_is_the_first_of_the_clients_that_is_spoken() {
    assert_eq!(Protocol::agreed(&["v9", "v5.channel.k8s.io", "v4.channel.k8s.io"]), Ok(Protocol::V5));
    assert_eq!(Protocol::agreed(&["base64.channel.k8s.io"]), Ok(Protocol::V1Base64));
    assert_eq!(Protocol::agreed(&[]), Ok(Protocol::V1));
    let refused = Protocol::agreed(&["v9"]).unwrap_err();
    assert!(refused.contains("v5.channel.k8s.io, v4.channel.k8s.io"), "{refused}");
}

#[test]
fn options_are_parsed_as_upstream_parses_them() {
    let all = options("command=sh&command=-c&command=a%26b+c&stdin=1&stdout=1&stderr=1&tty=t");
    assert_eq!(all.command, ["sh", "-c", "a&b c"]);
    assert_eq!(
        (all.stdin, all.stdout, all.stderr, all.tty),
        (true, true, false, true),
        "a terminal has one output"
    );
    for (query, why) in [
        ("stdin=maybe", "invalid value \"maybe\" of parameter stdin: not a boolean"),
        ("command=sh", "you must specify at least 1 of stdin, stdout, stderr"),
        ("stdout=false&stderr=false", "you must specify at least 1 of stdin, stdout, stderr"),
    ] {
        assert_eq!(StreamOptions::from_query(query).unwrap_err(), why);
    }
}

proptest! {
    #[test]
    fn no_message_makes_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100), text in ".{0,40}") {
        for protocol in [Protocol::V5, Protocol::V4Base64] {
            for message in [Message::binary(bytes.clone()), Message::text(text.clone())] {
                if let Ok(ClientMessage::Input(input)) = protocol.read(message) {
                    prop_assert!(input.len() <= bytes.len().max(text.len()));
                }
            }
        }
    }
}
