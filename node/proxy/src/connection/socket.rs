//! A client's socket, with two things that hyper's HTTP/1 server lacks: interim responses, and responses to a client
//! that has closed its sending side.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use crate::interim::Interim;

/// A client that half-closes looks the same as one that has left, whose request should be cancelled. The request is
/// cancelled once its response has made no progress for this long.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct ClientSocket<S> {
    stream: S,
    /// Requests whose responses are not complete.
    open: Arc<AtomicU32>,
    interim: Arc<Interim>,
    /// The unwritten part of an interim response.
    unwritten: Bytes,
    /// hyper has written since it last flushed, so it may have more data buffered.
    is_writing: bool,
    /// Runs while the end of input is withheld from hyper.
    half_closed: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncWrite + Unpin> ClientSocket<S> {
    pub(super) fn new(stream: S, open: Arc<AtomicU32>, interim: Arc<Interim>) -> Self {
        ClientSocket { stream, open, interim, unwritten: Bytes::new(), is_writing: false, half_closed: None }
    }

    fn is_responding(&self) -> bool {
        self.is_writing || self.open.load(Ordering::Relaxed) > 0
    }

    fn poll_interim(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unwritten.is_empty() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unwritten))?;
            self.unwritten.advance(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if buf.filled().len() == before && self.is_responding() {
            ready!(
                self.half_closed.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSE_TIMEOUT))).as_mut().poll(cx)
            );
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientSocket<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_writing = true;
        ready!(self.poll_interim(cx))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs));
        if let Some(timer) = &mut self.half_closed {
            timer.as_mut().reset(Instant::now() + HALF_CLOSE_TIMEOUT);
        }
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper flushes whenever it is polled and its own buffer is empty, so an interim response lands between messages.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_writing = false;
        ready!(self.poll_interim(cx))?;
        if let Some(interim) = self.interim.take() {
            self.unwritten = interim;
            ready!(self.poll_interim(cx))?;
        }
        if !self.is_responding() && self.half_closed.take().is_some() {
            cx.waker().wake_by_ref();
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
