//! Writes a guest's standard output and error to the container's log.
//!
//! A guest that writes faster than the log accepts is suspended; no thread blocks. All handles of one stream share a writer, which
//! keeps lines intact.

use std::cell::OnceCell;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use isopod_node_pod::logs::{LogSink, Stream, Writer};
use tokio::io::AsyncWrite;
use wasmtime_wasi::async_trait;
use wasmtime_wasi::cli::{IsTerminal, StdoutStream};
use wasmtime_wasi::p2::{OutputStream, Pollable, StreamError, StreamResult};

use crate::wasi::guest::Grants;

/// The most that one write is granted, which keeps a guest's pending output small.
const WRITE_BYTES: usize = 64 * 1024;
/// The limit on pending writes across all handles of a stream. It is the only enforcement of the granted size.
const WAITING_BYTES_MAX: usize = 16 * WRITE_BYTES;

/// The state that the handles of one stream share.
struct Shared {
    writer: Mutex<Writer>,
    waiting_bytes: AtomicUsize,
}

/// One output stream of one instance. Allocates nothing until the guest opens it.
pub(crate) struct Output {
    logs: LogSink,
    stream: Stream,
    is_terminal: bool,
    shared: OnceCell<Arc<Shared>>,
}

impl Output {
    pub(crate) fn new(grants: &Grants, stream: Stream) -> Self {
        let is_terminal = grants.input.as_ref().is_some_and(|input| input.is_terminal());
        Self { logs: grants.logs.clone(), stream, is_terminal, shared: OnceCell::new() }
    }

    fn handle(&self) -> Handle {
        let shared = self.shared.get_or_init(|| {
            Arc::new(Shared {
                writer: Mutex::new(self.logs.writer(self.stream)),
                waiting_bytes: AtomicUsize::new(0),
            })
        });
        Handle {
            logs: self.logs.clone(),
            shared: shared.clone(),
            rest: Bytes::new(),
            kept_bytes: 0,
            room: None,
        }
    }
}

impl IsTerminal for Output {
    fn is_terminal(&self) -> bool {
        self.is_terminal
    }
}

impl StdoutStream for Output {
    fn async_stream(&self) -> Box<dyn AsyncWrite + Send + Sync> {
        Box::new(self.handle())
    }

    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.handle())
    }
}

/// A guest's handle to the stream.
struct Handle {
    logs: LogSink,
    shared: Arc<Shared>,
    /// The unwritten part of a write whose granted space another writer used first.
    rest: Bytes,
    /// The size of that whole write, which `rest` keeps allocated.
    kept_bytes: usize,
    /// The wait for space in the log, for `AsyncWrite`. In a mutex only to be `Sync`.
    room: Option<Mutex<BoxFuture<'static, ()>>>,
}

impl Handle {
    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.shared.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&mut self) {
        if !self.rest.is_empty() {
            let taken = self.writer().write(&self.rest);
            self.rest.advance(taken);
            if self.rest.is_empty() {
                self.set_pending(Bytes::new());
            }
        }
    }

    /// Replaces the pending write with `bytes`. Returns the pending bytes of all handles.
    fn set_pending(&mut self, bytes: Bytes) -> usize {
        let waiting = &self.shared.waiting_bytes;
        waiting.fetch_sub(self.kept_bytes, Ordering::Relaxed);
        (self.kept_bytes, self.rest) = (bytes.len(), bytes);
        waiting.fetch_add(self.kept_bytes, Ordering::Relaxed) + self.kept_bytes
    }
}

#[async_trait]
impl Pollable for Handle {
    async fn ready(&mut self) {
        self.push();
        while !self.rest.is_empty() || self.logs.room() == 0 {
            self.logs.has_room().await;
            self.push();
        }
    }
}

impl OutputStream for Handle {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if self.set_pending(bytes) > WAITING_BYTES_MAX {
            self.set_pending(Bytes::new());
            return Err(StreamError::trap("the write exceeds what check-write permitted"));
        }
        self.push();
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.push();
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.push();
        Ok(if self.rest.is_empty() { self.logs.room().min(WRITE_BYTES) } else { 0 })
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.push();
        self.set_pending(Bytes::new());
    }
}

impl AsyncWrite for Handle {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, chunk: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let taken = self.writer().write(chunk);
            if taken > 0 || chunk.is_empty() {
                self.room = None;
                return Poll::Ready(Ok(taken));
            }
            let logs = self.logs.clone();
            let room =
                self.room.get_or_insert_with(|| Mutex::new(Box::pin(async move { logs.has_room().await })));
            let room = room.get_mut().unwrap_or_else(PoisonError::into_inner);
            std::task::ready!(room.as_mut().poll(cx));
            self.room = None;
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
