//! Reads the body of a response from its connection.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use http_body::{Frame, SizeHint};
use tokio_util::task::AbortOnDropHandle;

use super::head::{self, Framing};
use super::{Connection, invalid};

/// The body of a response.
pub(crate) struct Download {
    connection: Box<Connection>,
    framing: Framing,
    is_persistent: bool,
    /// Sends the rest of the request's body.
    uploading: Option<AbortOnDropHandle<()>>,
}

impl Download {
    pub(super) fn new(
        connection: Box<Connection>,
        framing: Framing,
        is_persistent: bool,
        uploading: Option<AbortOnDropHandle<()>>,
    ) -> Download {
        Download { connection, framing, is_persistent, uploading }
    }

    /// The connection, if it can be reused.
    pub(crate) fn into_connection(mut self) -> Option<Box<Connection>> {
        if !self.is_end_stream() {
            return None;
        }
        // A server may read the request after it has responded.
        drop(self.uploading.map(AbortOnDropHandle::detach));
        let is_reusable = self.is_persistent && self.connection.unread.is_empty();
        self.connection.shrink();
        is_reusable.then_some(self.connection)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.framing == Framing::End
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match self.framing {
            Framing::End => SizeHint::with_exact(0),
            Framing::Length(length) => SizeHint::with_exact(length),
            _ => SizeHint::default(),
        }
    }

    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame<Bytes>>>> {
        loop {
            let frame = self.decode()?;
            if frame.is_some() || self.is_end_stream() {
                return Poll::Ready(Ok(frame));
            }
            if ready!(self.connection.poll_fill(cx))? == 0 {
                if self.framing != Framing::UntilClose {
                    let message = "the connection was closed before the end of the response";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, message)));
                }
                self.framing = Framing::End;
            }
        }
    }

    /// Decodes the next frame from the received bytes, if there is one.
    fn decode(&mut self) -> io::Result<Option<Frame<Bytes>>> {
        let input = &mut self.connection.unread;
        while !input.is_empty() {
            match self.framing {
                Framing::End => break,
                Framing::UntilClose => return Ok(Some(Frame::data(std::mem::take(input)))),
                Framing::Length(length) | Framing::ChunkData(length) => {
                    let data = input.split_to(usize::try_from(length).unwrap_or(usize::MAX).min(input.len()));
                    self.framing = match (self.framing, length - data.len() as u64) {
                        (Framing::Length(_), 0) => Framing::End,
                        (Framing::Length(_), rest) => Framing::Length(rest),
                        (_, 0) => Framing::ChunkEnd,
                        (_, rest) => Framing::ChunkData(rest),
                    };
                    return Ok(Some(Frame::data(data)));
                }
                Framing::ChunkSize => {
                    let Some((size, length)) = head::parse_chunk_size(input)? else { break };
                    input.advance(length);
                    self.framing = if size == 0 { Framing::Trailers } else { Framing::ChunkData(size) };
                }
                Framing::ChunkEnd => match input.first_chunk() {
                    None => break,
                    Some(b"\r\n") => {
                        input.advance(2);
                        self.framing = Framing::ChunkSize;
                    }
                    Some(_) => return Err(invalid("a chunk is longer than its size")),
                },
                Framing::Trailers => {
                    let Some((trailers, length)) = head::parse_trailers(input)? else { break };
                    input.advance(length);
                    self.framing = Framing::End;
                    return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                }
            }
        }
        Ok(None)
    }
}
