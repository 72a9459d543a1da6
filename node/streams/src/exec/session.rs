//! Copies streams between one client and one program until the program exits, then sends its status.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::sink::{Sink, SinkExt as _};
use futures::stream::{BoxStream, Stream, StreamExt as _};
use isopod_node_pod::console::{Control, Input, Outcome, Program, Size, StreamOptions};
use isopod_node_pod::logs;
use tokio::sync::{Notify, watch};
use tokio_tungstenite::tungstenite;

use super::wire::Malformed;
use crate::spdy;

/// A session without traffic in either direction is closed after this, as upstream. kubectl's pings keep it open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);
/// Timeout for the client to acknowledge the close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of heartbeats, which detect a disconnect while the client's messages are not being read.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// A message from the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClientMessage {
    /// Data for the program's standard input.
    Input(Bytes),
    /// The end of standard input.
    InputEnded,
    /// The terminal was resized.
    Size(Size),
    /// A message that only counts as activity.
    Nothing,
}

/// A message to the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ServerMessage {
    /// The program's output.
    Output(logs::Stream, Bytes),
    /// An empty message whose send fails if the client has disconnected. It needs no response, which would queue behind
    /// the input.
    Heartbeat,
    /// The program's exit status; the final message.
    Outcome(Outcome),
}

/// Why a session ended before its program did.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The client's connection failed.
    #[error("the client's connection failed")]
    WebSocket(#[from] tungstenite::Error),
    /// The client sent a malformed message.
    #[error("the client violated the protocol")]
    Malformed(#[from] Malformed),
    /// The client violated the SPDY protocol.
    #[error("the client violated the protocol")]
    Spdy(#[from] spdy::ProtocolError),
    /// The client disconnected.
    #[error("the client disconnected")]
    Left,
    /// The idle timeout expired.
    #[error("the session was idle for four hours")]
    Idle,
}

/// Relays messages in both directions until the program exits or the client disconnects.
pub(super) async fn run(
    options: &StreamOptions,
    program: impl Future<Output = Result<Program, String>>,
    mut incoming: impl Stream<Item = Result<ClientMessage, Error>> + Unpin,
    mut outgoing: impl Sink<ServerMessage, Error = Error> + Unpin,
) -> Result<(), Error> {
    let outcome = match program.await {
        Ok(program) => relay(options, program, &mut incoming, &mut outgoing).await?,
        Err(why) => Outcome::Failed(format!("error executing command in container: {why}")),
    };
    outgoing.send(ServerMessage::Outcome(outcome)).await?;
    outgoing.close().await?;
    // The client treats it as a failure if the connection closes before it has acknowledged the close.
    let acknowledged = async { while let Some(Ok(_)) = incoming.next().await {} };
    tokio::time::timeout(CLOSE_TIMEOUT, acknowledged).await.ok();
    Ok(())
}

async fn relay(
    options: &StreamOptions,
    program: Program,
    incoming: &mut (impl Stream<Item = Result<ClientMessage, Error>> + Unpin),
    outgoing: &mut (impl Sink<ServerMessage, Error = Error> + Unpin),
) -> Result<Outcome, Error> {
    let Program { output, input, control } = program;
    let (sizes, wanted) = watch::channel(None);
    let (active, stalled) = (Notify::new(), Notify::new());
    let idle = async { while tokio::time::timeout(IDLE_TIMEOUT, active.notified()).await.is_ok() {} };
    let lost = tokio::select! {
        // Cancel-safe: the session ends with whichever ends first.
        result = forward_output(options, output, outgoing, &active, &stalled) => result?,
        disconnect = forward_input(options, input, incoming, &sizes, &active, &stalled) => return Err(disconnect),
        () = resize(&*control, wanted) => None,
        () = idle => return Err(Error::Idle),
    };
    Ok(match lost {
        Some(why) => Outcome::Failed(why),
        None => control.end().await,
    })
}

/// Forwards the program's output. Returns the error that interrupted it, if any.
async fn forward_output(
    options: &StreamOptions,
    mut output: BoxStream<'static, Result<(logs::Stream, Bytes), String>>,
    outgoing: &mut (impl Sink<ServerMessage, Error = Error> + Unpin),
    active: &Notify,
    stalled: &Notify,
) -> Result<Option<String>, Error> {
    // As upstream, an empty message signals that the program is ready for input.
    let first = if options.stdout { logs::Stream::Stdout } else { logs::Stream::Stderr };
    outgoing.send(ServerMessage::Output(first, Bytes::new())).await?;
    loop {
        let piece = tokio::select! {
            // Cancel-safe: neither consumes anything until it completes.
            piece = output.next() => piece,
            () = stalled.notified() => {
                outgoing.send(ServerMessage::Heartbeat).await?;
                continue;
            }
        };
        let (stream, bytes) = match piece {
            Some(Ok(piece)) => piece,
            Some(Err(why)) => return Ok(Some(why)),
            None => return Ok(None),
        };
        active.notify_one();
        if options.hears(stream) && !bytes.is_empty() {
            outgoing.send(ServerMessage::Output(stream, bytes)).await?;
        }
    }
}

/// Forwards the client's input until it disconnects.
async fn forward_input(
    options: &StreamOptions,
    mut input: Box<dyn Input>,
    incoming: &mut (impl Stream<Item = Result<ClientMessage, Error>> + Unpin),
    sizes: &watch::Sender<Option<Size>>,
    active: &Notify,
    stalled: &Notify,
) -> Error {
    while let Some(message) = incoming.next().await {
        active.notify_one();
        match message {
            Ok(ClientMessage::Input(bytes)) if options.stdin => {
                wait_for_program(input.write(bytes), stalled).await
            }
            Ok(ClientMessage::InputEnded) if options.stdin => wait_for_program(input.end(), stalled).await,
            Ok(ClientMessage::Size(size)) => drop(sizes.send_replace(Some(size))),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
    Error::Left
}

/// Waits for the program to accept input. A disconnect cannot be read meanwhile, so this triggers heartbeats.
async fn wait_for_program(mut taken: BoxFuture<'_, ()>, stalled: &Notify) {
    while tokio::time::timeout(HEARTBEAT, &mut taken).await.is_err() {
        stalled.notify_one();
    }
}

/// Forwards the latest size of the client's terminal. Never returns.
async fn resize(control: &dyn Control, mut wanted: watch::Receiver<Option<Size>>) {
    while wanted.changed().await.is_ok() {
        let size = *wanted.borrow_and_update();
        if let Some(size) = size {
            control.resize(size).await;
        }
    }
    std::future::pending().await
}
