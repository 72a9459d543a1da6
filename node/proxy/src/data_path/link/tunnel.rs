//! A CONNECT stream as a byte stream. Shutting it down is a TCP FIN; dropping it before that is a reset.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::{RecvStream, SendStream};
use isopod_node_net::traffic::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::body::{poll_capacity, poll_data};
use super::peer::Lease;

/// One end of a connection that crosses the link.
pub(crate) struct Tunnel {
    send: SendStream<Bytes>,
    receive: RecvStream,
    unread: Bytes,
    _lease: Option<Lease>,
}

impl Tunnel {
    pub(super) fn new(send: SendStream<Bytes>, receive: RecvStream, lease: Option<Lease>) -> Tunnel {
        Tunnel { send, receive, unread: Bytes::new(), _lease: lease }
    }

    /// The stream as datagrams, each after its length in two bytes.
    pub(super) fn datagrams(self) -> Framed<Tunnel, LengthDelimitedCodec> {
        Framed::with_capacity(
            self,
            LengthDelimitedCodec::builder().length_field_type::<u16>().new_codec(),
            512,
        )
    }
}

impl From<Tunnel> for Stream {
    fn from(tunnel: Tunnel) -> Stream {
        Stream::tunnel(tunnel)
    }
}

fn reset(error: h2::Error) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, error)
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            self.unread = ready!(poll_data(&mut self.receive, cx)).map_err(reset)?.unwrap_or_default();
        }
        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wanted = bufs.iter().map(|buf| buf.len()).sum();
        if wanted == 0 {
            return Poll::Ready(Ok(0));
        }
        let length = ready!(poll_capacity(&mut self.send, wanted, cx)).map_err(reset)?;
        let mut data = Vec::with_capacity(length);
        for buf in bufs {
            data.extend_from_slice(&buf[..buf.len().min(length - data.len())]);
        }
        Poll::Ready(self.send.send_data(data.into(), false).map(|()| length).map_err(reset))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // This fails only on a stream that is closed already, which reading reports.
        self.send.send_data(Bytes::new(), true).ok();
        Poll::Ready(Ok(()))
    }
}
