//! Connects `kubectl attach` clients to a container's output and to a command's standard input.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use isopod_node_pod::console::{Control, Input as ClientInput, Outcome, Program, Size, StreamOptions};
use isopod_node_pod::logs::{LogSink, Stream};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;
use wasmtime_wasi::cli::{AsyncStdinStream, IsTerminal, StdinStream};
use wasmtime_wasi::p2::InputStream;

use crate::wasi::terminal::{self, Terminal, Then};

/// Pieces that wait for the guest to read them; whoever types more is made to wait.
const WAITING: usize = 8;
/// So much of what a client sends is taken at once.
const PIECE_BYTES: usize = 16 << 10;

/// Whether a command has a standard input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stdin {
    /// It reads the end at once.
    #[default]
    Closed,
    /// Clients come and go.
    Open,
    /// It ends when the first client that speaks has left.
    Once,
}

/// What a pod says of a container's standard streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StdioOptions {
    /// Its input.
    pub stdin: Stdin,
    /// Whether the guest is told that it has a terminal.
    pub tty: bool,
}

/// The input of one command, between its clients and itself.
pub(crate) struct Input {
    standard: StdioOptions,
    /// `None` once nobody may speak any more.
    to_guest: Mutex<Option<mpsc::Sender<Bytes>>>,
    /// Until the guest has it.
    from_clients: Mutex<Option<AsyncStdinStream>>,
    /// Somebody pressed ctrl-c.
    pub(crate) interrupted: CancellationToken,
}

impl Input {
    /// `None` where there is nothing to keep.
    pub(crate) fn new(standard: StdioOptions) -> Option<Arc<Self>> {
        if standard == StdioOptions::default() {
            return None;
        }
        let (to_guest, mut from_clients) = mpsc::channel(WAITING);
        // An empty piece is how a client says that this was all.
        let pieces = stream::poll_fn(move |cx| {
            let piece = from_clients.poll_recv(cx);
            piece.map(|piece: Option<Bytes>| piece.filter(|piece| !piece.is_empty()).map(Ok::<_, io::Error>))
        });
        let is_open = standard.stdin != Stdin::Closed;
        Some(Arc::new(Self {
            standard,
            to_guest: Mutex::new(is_open.then_some(to_guest)),
            from_clients: Mutex::new(Some(AsyncStdinStream::new(StreamReader::new(pieces)))),
            interrupted: CancellationToken::new(),
        }))
    }

    /// Whether the guest has a terminal.
    pub(crate) fn is_terminal(&self) -> bool {
        self.standard.tty
    }

    /// The guest's end, which there is one of.
    pub(crate) fn take(self: &Arc<Self>) -> Option<GuestInput> {
        let stream = lock(&self.from_clients).take()?;
        Some(GuestInput { stream, is_terminal: self.is_terminal() })
    }

    /// A way to speak to the guest.
    fn speak(&self) -> Option<mpsc::Sender<Bytes>> {
        let mut to_guest = lock(&self.to_guest);
        match self.standard.stdin {
            Stdin::Once => to_guest.take(),
            _ => to_guest.clone(),
        }
    }
}

/// What the guest reads.
pub(crate) struct GuestInput {
    stream: AsyncStdinStream,
    is_terminal: bool,
}

impl IsTerminal for GuestInput {
    fn is_terminal(&self) -> bool {
        self.is_terminal
    }
}

impl StdinStream for GuestInput {
    fn async_stream(&self) -> Box<dyn AsyncRead + Send + Sync> {
        self.stream.async_stream()
    }

    fn p2_stream(&self) -> Box<dyn InputStream> {
        self.stream.p2_stream()
    }
}

/// A container, as clients are attached to it.
#[derive(Clone)]
pub struct Console {
    pub(crate) logs: LogSink,
    pub(crate) input: Option<Arc<Input>>,
}

impl Console {
    /// Connects a client.
    pub(crate) fn attach(&self, asked: &StreamOptions) -> Program {
        let on_terminal = asked.tty;
        let output = stream::unfold(self.logs.listen(), move |mut tap| async move {
            let (stream, bytes) = tap.next().await?;
            let piece = match on_terminal {
                true => (Stream::Stdout, terminal::shown(&bytes).into()),
                false => (stream, bytes),
            };
            Some((Ok(piece), tap))
        });
        let speaks = self.input.as_ref().filter(|_| asked.stdin);
        let keyboard = Keyboard {
            to_guest: speaks.and_then(|input| input.speak()),
            terminal: on_terminal.then(Terminal::default),
            logs: self.logs.clone(),
            interrupted: speaks.map(|input| input.interrupted.clone()).unwrap_or_default(),
        };
        Program { output: output.boxed(), input: Box::new(keyboard), control: Box::new(Attached) }
    }
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").finish_non_exhaustive()
    }
}

/// What a client says, on its way to the guest.
struct Keyboard {
    to_guest: Option<mpsc::Sender<Bytes>>,
    terminal: Option<Terminal>,
    logs: LogSink,
    interrupted: CancellationToken,
}

impl Keyboard {
    async fn pass_on(&self, bytes: Bytes) {
        if let Some(to_guest) = &self.to_guest {
            // A guest that has ended reads no more.
            to_guest.send(bytes).await.ok();
        }
    }

    async fn press(&mut self, keys: &[u8]) {
        let Some(terminal) = &mut self.terminal else { return };
        let typed = terminal.press(keys);
        self.logs.has_room().await;
        self.logs.tell_listeners(&typed.shown);
        if !typed.lines.is_empty() {
            self.pass_on(typed.lines.into()).await;
        }
        match typed.then {
            Some(Then::End) => self.pass_on(Bytes::new()).await,
            Some(Then::Interrupt) => self.interrupted.cancel(),
            None => {}
        }
    }
}

impl ClientInput for Keyboard {
    fn write(&mut self, mut bytes: Bytes) -> BoxFuture<'_, ()> {
        async move {
            while !bytes.is_empty() {
                let piece = bytes.split_to(bytes.len().min(PIECE_BYTES));
                match self.terminal {
                    Some(_) => self.press(&piece).await,
                    None => self.pass_on(piece).await,
                }
            }
        }
        .boxed()
    }

    fn end(&mut self) -> BoxFuture<'_, ()> {
        // The last to let go of it ends the input, unless the pod wants it to stay open.
        self.to_guest = None;
        async {}.boxed()
    }
}

/// A client that is attached neither changes the guest's terminal nor wants to know its exit code.
struct Attached;

impl Control for Attached {
    fn resize(&self, _: Size) -> BoxFuture<'_, ()> {
        async {}.boxed()
    }

    fn end(&self) -> BoxFuture<'_, Outcome> {
        async { Outcome::Done }.boxed()
    }
}

/// The lock is never held while anything can panic.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
