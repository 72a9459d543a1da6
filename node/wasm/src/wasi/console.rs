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

/// Capacity of the input channel in chunks; clients wait when it is full.
const WAITING: usize = 8;
/// Maximum size of one chunk of client input.
const CHUNK_BYTES: usize = 16 << 10;

/// Whether a command has a standard input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stdin {
    /// Reads return end-of-file at once.
    #[default]
    Closed,
    /// Stays open while clients attach and detach.
    Open,
    /// Closes when the first client that attached to it detaches.
    Once,
}

/// A container's standard stream settings from the pod's spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StdioOptions {
    /// The mode of standard input.
    pub stdin: Stdin,
    /// Whether the guest sees a terminal.
    pub tty: bool,
}

/// The standard input of one command, shared with its clients.
pub(crate) struct Input {
    standard: StdioOptions,
    /// `None` if no further client may write.
    to_guest: Mutex<Option<mpsc::Sender<Bytes>>>,
    /// `None` once the guest has taken it.
    from_clients: Mutex<Option<AsyncStdinStream>>,
    /// Cancelled when a client presses Ctrl-C.
    pub(crate) interrupted: CancellationToken,
}

impl Input {
    /// `None` if the container has neither input nor a terminal.
    pub(crate) fn new(standard: StdioOptions) -> Option<Arc<Self>> {
        if standard == StdioOptions::default() {
            return None;
        }
        let (to_guest, mut from_clients) = mpsc::channel(WAITING);
        // An empty chunk signals end-of-file.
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

    /// Takes the guest's end; there is only one.
    pub(crate) fn take(self: &Arc<Self>) -> Option<GuestInput> {
        let stream = lock(&self.from_clients).take()?;
        Some(GuestInput { stream, is_terminal: self.is_terminal() })
    }

    /// A sender to the guest's input, if it is open.
    fn sender(&self) -> Option<mpsc::Sender<Bytes>> {
        let mut to_guest = lock(&self.to_guest);
        match self.standard.stdin {
            Stdin::Once => to_guest.take(),
            _ => to_guest.clone(),
        }
    }
}

/// The guest's end of standard input.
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

/// The endpoint through which clients attach to a container.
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
        let writable = self.input.as_ref().filter(|_| asked.stdin);
        let keyboard = Keyboard {
            to_guest: writable.and_then(|input| input.sender()),
            terminal: on_terminal.then(Terminal::default),
            logs: self.logs.clone(),
            interrupted: writable.map(|input| input.interrupted.clone()).unwrap_or_default(),
        };
        Program { output: output.boxed(), input: Box::new(keyboard), control: Box::new(Attached) }
    }
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").finish_non_exhaustive()
    }
}

/// Forwards a client's input to the guest.
struct Keyboard {
    to_guest: Option<mpsc::Sender<Bytes>>,
    terminal: Option<Terminal>,
    logs: LogSink,
    interrupted: CancellationToken,
}

impl Keyboard {
    async fn pass_on(&self, bytes: Bytes) {
        if let Some(to_guest) = &self.to_guest {
            // Sending fails if the guest has exited.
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
                let piece = bytes.split_to(bytes.len().min(CHUNK_BYTES));
                match self.terminal {
                    Some(_) => self.press(&piece).await,
                    None => self.pass_on(piece).await,
                }
            }
        }
        .boxed()
    }

    fn end(&mut self) -> BoxFuture<'_, ()> {
        // Dropping the last sender closes the input. With `Stdin::Open`, `Input` holds another.
        self.to_guest = None;
        async {}.boxed()
    }
}

/// The control of an attached client: it ignores resizes and reports no exit code.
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
