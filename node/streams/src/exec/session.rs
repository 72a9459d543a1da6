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

/// A session in which neither side says anything for so long is over, as upstream. kubectl lives by pings.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);
/// How long a client may take to answer a goodbye.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a client that cannot be heard is sent something, to learn whether it is still there.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// What a client says.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClientMessage {
    /// Something to the program.
    Input(Bytes),
    /// Nothing more will come for the program.
    InputEnded,
    /// Its terminal is this large now.
    Size(Size),
    /// Nothing that means something here.
    Nothing,
}

/// What a client is told.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ServerMessage {
    /// Something that the program said.
    Output(logs::Stream, Bytes),
    /// Nothing, but sending it fails once the client has gone. It asks for no answer, which would wait behind the input.
    Heartbeat,
    /// How the program ended: the last there is to tell.
    Outcome(Outcome),
}

/// Why a session ended before its program did.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The client's connection, or its end.
    #[error("the client's connection failed")]
    WebSocket(#[from] tungstenite::Error),
    /// What the client said.
    #[error("the client violated the protocol")]
    Malformed(#[from] Malformed),
    /// What the client said.
    #[error("the client violated the protocol")]
    Spdy(#[from] spdy::ProtocolError),
    /// The client went.
    #[error("the client disconnected")]
    Left,
    /// Nothing was said for too long.
    #[error("the session was idle for four hours")]
    Idle,
}

/// Carries what both say until the program has ended or the client has gone.
pub(super) async fn run(
    asked: &StreamOptions,
    program: impl Future<Output = Result<Program, String>>,
    mut incoming: impl Stream<Item = Result<ClientMessage, Error>> + Unpin,
    mut outgoing: impl Sink<ServerMessage, Error = Error> + Unpin,
) -> Result<(), Error> {
    let outcome = match program.await {
        Ok(program) => carry(asked, program, &mut incoming, &mut outgoing).await?,
        Err(why) => Outcome::Failed(format!("error executing command in container: {why}")),
    };
    outgoing.send(ServerMessage::Outcome(outcome)).await?;
    outgoing.close().await?;
    // A connection that ends before the client has answered looks to it like a failure.
    let answered = async { while let Some(Ok(_)) = incoming.next().await {} };
    tokio::time::timeout(GOODBYE_TIMEOUT, answered).await.ok();
    Ok(())
}

async fn carry(
    asked: &StreamOptions,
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
        told = tell(asked, output, outgoing, &active, &stalled) => told?,
        heard = hear(asked, input, incoming, &sizes, &active, &stalled) => return Err(heard),
        () = resize(&*control, wanted) => None,
        () = idle => return Err(Error::Idle),
    };
    Ok(match lost {
        Some(why) => Outcome::Failed(why),
        None => control.end().await,
    })
}

/// Passes on what the program says. Returns what kept it from being heard to its end, if anything did.
async fn tell(
    asked: &StreamOptions,
    mut output: BoxStream<'static, Result<(logs::Stream, Bytes), String>>,
    outgoing: &mut (impl Sink<ServerMessage, Error = Error> + Unpin),
    active: &Notify,
    stalled: &Notify,
) -> Result<Option<String>, Error> {
    // As upstream: an empty piece says that the program can be spoken to.
    let first = if asked.stdout { logs::Stream::Stdout } else { logs::Stream::Stderr };
    outgoing.send(ServerMessage::Output(first, Bytes::new())).await?;
    loop {
        let piece = tokio::select! {
            // Cancel-safe: neither takes anything before it is ready.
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
        if asked.hears(stream) && !bytes.is_empty() {
            outgoing.send(ServerMessage::Output(stream, bytes)).await?;
        }
    }
}

/// Passes on what the client says, until it leaves.
async fn hear(
    asked: &StreamOptions,
    mut input: Box<dyn Input>,
    incoming: &mut (impl Stream<Item = Result<ClientMessage, Error>> + Unpin),
    sizes: &watch::Sender<Option<Size>>,
    active: &Notify,
    stalled: &Notify,
) -> Error {
    while let Some(said) = incoming.next().await {
        active.notify_one();
        match said {
            Ok(ClientMessage::Input(bytes)) if asked.stdin => {
                wait_for_program(input.write(bytes), stalled).await
            }
            Ok(ClientMessage::InputEnded) if asked.stdin => wait_for_program(input.end(), stalled).await,
            Ok(ClientMessage::Size(size)) => drop(sizes.send_replace(Some(size))),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
    Error::Left
}

/// Waits until the program has taken some input. The end of the connection is not seen meanwhile, so heartbeats are due.
async fn wait_for_program(mut taken: BoxFuture<'_, ()>, stalled: &Notify) {
    while tokio::time::timeout(HEARTBEAT, &mut taken).await.is_err() {
        stalled.notify_one();
    }
}

/// Passes on the latest size of the client's terminal. Never returns.
async fn resize(control: &dyn Control, mut wanted: watch::Receiver<Option<Size>>) {
    while wanted.changed().await.is_ok() {
        let size = *wanted.borrow_and_update();
        if let Some(size) = size {
            control.resize(size).await;
        }
    }
    std::future::pending().await
}
