//! `exec` and `attach` over SPDY, with one SPDY stream for each standard stream. Older clients and many Go programs
//! use it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::Stream;
use futures::{sink, stream};
use isopod_node_pod::console::{Program, StreamOptions};
use isopod_node_pod::logs;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf};
use tokio::sync::mpsc;

use super::session::{self, ClientMessage, Error, ServerMessage};
use super::wire::{Malformed, status};
use crate::spdy::{self, Decoder, Deflater, Frame};

/// The protocol version, which all clients still in use support.
pub(super) const PROTOCOL: &str = "v4.channel.k8s.io";

/// Timeout for a client to open its streams, which it normally does immediately.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Capacity of the queue of frames to the client.
const QUEUE: usize = 16;
/// Size of the read buffer.
const PIECE_BYTES: usize = 32 << 10;

/// The IDs of the program's streams on this connection; 0 for a stream that is not open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StreamIds {
    error: u32,
    stdin: u32,
    stdout: u32,
    stderr: u32,
    resize: u32,
}

impl StreamIds {
    /// The field for a stream type.
    fn of(&mut self, kind: &str) -> Option<&mut u32> {
        match kind {
            "error" => Some(&mut self.error),
            "stdin" => Some(&mut self.stdin),
            "stdout" => Some(&mut self.stdout),
            "stderr" => Some(&mut self.stderr),
            "resize" => Some(&mut self.resize),
            _ => None,
        }
    }

    /// Whether all streams that the client requested are open.
    fn are_all(&self, options: &StreamOptions) -> bool {
        let there = |number: u32, wanted: bool| number > 0 || !wanted;
        there(self.error, true)
            && there(self.stdin, options.stdin)
            && there(self.stdout, options.stdout)
            && there(self.stderr, options.stderr)
            && there(self.resize, options.tty)
    }
}

/// Serves until the program exits or the client disconnects.
pub(super) async fn serve<T>(
    connection: T,
    options: &StreamOptions,
    program: impl Future<Output = Result<Program, String>>,
) -> Result<(), Error>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let (read, mut write) = tokio::io::split(connection);
    let (out, mut queue) = mpsc::channel::<Bytes>(QUEUE);
    let written = async move {
        while let Some(frame) = queue.recv().await {
            if write.write_all(&frame).await.is_err() || write.flush().await.is_err() {
                return;
            }
        }
        write.shutdown().await.ok();
    };
    let served = async move {
        let mut client = Client::new(read, out.clone());
        let opened = tokio::time::timeout(OPEN_TIMEOUT, client.open(options));
        let numbers = opened.await.unwrap_or(Err(Error::Left))?;
        let outgoing = sink::unfold(out, move |out, message| async move {
            for frame in frames(numbers, message) {
                send_frame(&out, frame).await?;
            }
            Ok(out)
        });
        session::run(options, program, Box::pin(client.messages()), Box::pin(outgoing)).await
    };
    // The writer ends when all senders are dropped.
    let (served, ()) = tokio::join!(served, written);
    served
}

/// Encodes a message to the client as frames.
fn frames(numbers: StreamIds, message: ServerMessage) -> Vec<Bytes> {
    match message {
        ServerMessage::Output(logs::Stream::Stdout, bytes) => vec![spdy::data(numbers.stdout, &bytes, false)],
        // A client that requested no output has no stream for the initial empty message.
        ServerMessage::Output(logs::Stream::Stderr, _) if numbers.stderr == 0 => Vec::new(),
        ServerMessage::Output(logs::Stream::Stderr, bytes) => vec![spdy::data(numbers.stderr, &bytes, false)],
        // A client ignores a ping with an odd ID that it did not send (SPDY/3.1, 2.6.5).
        ServerMessage::Heartbeat => vec![spdy::pong(u32::MAX)],
        ServerMessage::Outcome(outcome) => {
            let outputs = [numbers.stdout, numbers.stderr].into_iter().filter(|number| *number > 0);
            let mut frames: Vec<Bytes> = outputs.map(|number| spdy::data(number, b"", true)).collect();
            frames.push(spdy::data(numbers.error, status(&outcome).as_bytes(), true));
            frames
        }
    }
}

/// The client's side of the connection.
struct Client<T> {
    read: ReadHalf<T>,
    decoder: Decoder,
    deflater: Deflater,
    numbers: StreamIds,
    /// Frames to send to the client.
    out: mpsc::Sender<Bytes>,
    /// Messages received and not yet forwarded.
    received: VecDeque<ClientMessage>,
}

impl<T: AsyncRead> Client<T> {
    fn new(read: ReadHalf<T>, out: mpsc::Sender<Bytes>) -> Self {
        let (decoder, deflater) = (Decoder::new(), Deflater::new());
        Self { read, decoder, deflater, numbers: StreamIds::default(), out, received: VecDeque::new() }
    }

    /// Waits until the client has opened its streams.
    async fn open(&mut self, options: &StreamOptions) -> Result<StreamIds, Error> {
        while !self.numbers.are_all(options) {
            // Nothing consumes the queue yet.
            self.received.retain(|message| !matches!(message, ClientMessage::Nothing));
            if self.received.len() > QUEUE {
                return Err(Malformed::Early.into());
            }
            self.receive().await?;
        }
        Ok(self.numbers)
    }

    fn messages(self) -> impl Stream<Item = Result<ClientMessage, Error>> {
        stream::unfold(Some(self), |client| async move {
            let mut client = client?;
            loop {
                if let Some(message) = client.received.pop_front() {
                    return Some((Ok(message), Some(client)));
                }
                match client.receive().await {
                    Ok(()) => {}
                    Err(Error::Left) => return None,
                    Err(error) => return Some((Err(error), None)),
                }
            }
        })
    }

    /// Reads and decodes the next bytes from the client.
    async fn receive(&mut self) -> Result<(), Error> {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        if self.read.read_buf(&mut piece).await.unwrap_or(0) == 0 {
            return Err(Error::Left);
        }
        self.decoder.feed(&piece);
        while let Some(frame) = self.decoder.next()? {
            self.take(frame).await?;
        }
        // Any read counts as activity.
        self.received.push_back(ClientMessage::Nothing);
        Ok(())
    }

    async fn take(&mut self, frame: Frame) -> Result<(), Error> {
        match frame {
            Frame::Open { stream, headers, .. } => {
                let field = headers.get("streamtype").and_then(|kind| self.numbers.of(kind));
                let reply = match field.filter(|field| **field == 0) {
                    Some(field) => {
                        *field = stream;
                        spdy::accept(stream, &mut self.deflater)
                    }
                    None => spdy::refuse(stream),
                };
                send_frame(&self.out, reply).await?;
            }
            // 0 is not a valid stream ID, and would match the streams that are not open.
            Frame::Data { stream: 0, .. } => {}
            Frame::Data { stream, bytes, is_last } if stream == self.numbers.stdin => {
                if !bytes.is_empty() {
                    self.received.push_back(ClientMessage::Input(bytes));
                }
                if is_last {
                    self.received.push_back(ClientMessage::InputEnded);
                }
            }
            Frame::Data { stream, bytes, .. } if stream == self.numbers.resize && !bytes.is_empty() => {
                let size = serde_json::from_slice(&bytes).map_err(|_| Malformed::Size)?;
                self.received.push_back(ClientMessage::Size(size));
            }
            Frame::Ping { number } => send_frame(&self.out, spdy::pong(number)).await?,
            Frame::Data { .. } | Frame::Reset { .. } | Frame::GoAway => {}
        }
        Ok(())
    }
}

async fn send_frame(out: &mpsc::Sender<Bytes>, frame: Bytes) -> Result<(), Error> {
    out.send(frame).await.map_err(|_| Error::Left)
}
