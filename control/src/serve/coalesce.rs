//! Coalesces the writes of an HTTP/2 connection.
//!
//! One change may wake a hundred watches of one client, and hyper flushes after each frame, which costs a TLS record
//! and a system call. This stream defers a flush until the connection's task is next polled, after the tasks that were
//! already runnable.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum bytes buffered.
const GATHERED_MAX: usize = 32 << 10;
/// Writes of this size are passed through without copying.
const LARGE: usize = 8 << 10;

/// Counts the polls of a task.
#[derive(Clone, Default)]
pub(super) struct Turns(Arc<AtomicU64>);

impl Turns {
    /// Runs `future`, which owns the stream, and counts its polls in `turns` if given.
    pub(super) async fn count<F: Future>(turns: Option<&Turns>, future: F) -> F::Output {
        let mut future = pin!(future);
        std::future::poll_fn(|cx| {
            if let Some(turns) = turns {
                turns.0.fetch_add(1, Ordering::Relaxed);
            }
            future.as_mut().poll(cx)
        })
        .await
    }

    fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Wraps a stream; written data is sent one poll after it is flushed, or when the buffer is full.
pub(super) struct Coalesce<S> {
    stream: S,
    /// `None` disables coalescing.
    turns: Option<Turns>,
    gathered: BytesMut,
    /// The poll in which the first byte of `gathered` was written.
    since: u64,
}

impl<S> Coalesce<S> {
    pub(super) fn new(stream: S, turns: Option<Turns>) -> Self {
        Self { stream, turns, gathered: BytesMut::new(), since: 0 }
    }
}

impl<S: AsyncWrite + Unpin> Coalesce<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.gathered.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.gathered))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.gathered.advance(written),
            }
        }
        // An idle connection holds no buffer.
        self.gathered = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalesce<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalesce<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = bufs.iter().map(|buf| buf.len()).sum::<usize>();
        let is_large = length >= LARGE || self.turns.is_none();
        if !self.gathered.is_empty() && (is_large || self.gathered.len() + length > GATHERED_MAX) {
            ready!(self.poll_drain(cx))?;
        }
        if is_large {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        }
        if self.gathered.is_empty() {
            self.since = self.turns.as_ref().map_or(0, Turns::now);
        }
        bufs.iter().for_each(|buf| self.gathered.extend_from_slice(buf));
        Poll::Ready(Ok(length))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let now = self.turns.as_ref().map_or(0, Turns::now);
        if !self.gathered.is_empty() && self.since == now {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// The bytes currently in the pipe.
    async fn there(far: &mut tokio::io::DuplexStream) -> Vec<u8> {
        let mut bytes = vec![0; 64 << 10];
        let read = tokio::time::timeout(std::time::Duration::ZERO, far.read(&mut bytes)).await;
        bytes.truncate(read.map_or(0, |read| read.expect("it is open")));
        bytes
    }

    #[tokio::test]
    async fn what_is_flushed_in_one_turn_leaves_together_in_the_next() {
        let (near, mut far) = tokio::io::duplex(64 << 10);
        let turns = Turns::default();
        let mut stream = Coalesce::new(near, Some(turns.clone()));
        let mut is_first = true;
        let talk = std::future::poll_fn(|cx| {
            if std::mem::take(&mut is_first) {
                for word in [&b"one "[..], b"two "] {
                    assert!(matches!(Pin::new(&mut stream).poll_write(cx, word), Poll::Ready(Ok(4))));
                    assert!(Pin::new(&mut stream).poll_flush(cx).is_ready());
                }
                assert!(!stream.gathered.is_empty());
                return Poll::Pending;
            }
            // The task was woken without any other event.
            Pin::new(&mut stream).poll_flush(cx)
        });
        Turns::count(Some(&turns), talk).await.expect("it is flushed");
        assert_eq!(there(&mut far).await, b"one two ");
        assert_eq!(stream.gathered.capacity(), 0);
    }

    #[tokio::test]
    async fn much_leaves_at_once_and_in_order() {
        let (near, mut far) = tokio::io::duplex(256 << 10);
        let turns = Turns::default();
        let mut stream = Coalesce::new(near, Some(turns.clone()));
        Turns::count(Some(&turns), async {
            stream.write_all(b"small").await.expect("taken");
            stream.write_all(&[b'x'; LARGE]).await.expect("taken");
            assert_eq!(there(&mut far).await, [&b"small"[..], &[b'x'; LARGE]].concat());
            for _ in 0..=GATHERED_MAX / 4096 {
                stream.write_all(&[b'y'; 4096]).await.expect("taken");
            }
            assert_eq!(there(&mut far).await, [b'y'; GATHERED_MAX]);
            stream.shutdown().await.expect("it ends");
            assert_eq!(there(&mut far).await, [b'y'; 4096]);
        })
        .await;
    }

    #[tokio::test]
    async fn without_turns_everything_leaves_at_once() {
        let (near, mut far) = tokio::io::duplex(64);
        let mut stream = Coalesce::new(near, None);
        stream.write_all(b"now").await.expect("taken");
        assert_eq!(there(&mut far).await, b"now");
    }
}
