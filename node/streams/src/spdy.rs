//! Encodes and decodes the SPDY/3.1 frames that Kubernetes clients use (draft-mbelshe-httpbis-spdy-00 §2.6).
//!
//! Frames for flow control, server push and settings are skipped. Every buffer has a size limit.

mod headers;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

pub(crate) use self::headers::Deflater;
pub use self::headers::Headers;
use self::headers::Inflater;

/// Maximum frame size; clients send tens of kilobytes.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// Size of the frame header.
const PREFIX_BYTES: usize = 8;

const VERSION: u16 = 0x8003;
const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const HEADERS: u16 = 8;
const FIN: u8 = 1;

/// Reset status for a stream that is aborted because its other end is gone.
const CANCEL: u32 = 5;
/// Reset status for a refused stream.
const REFUSED: u32 = 3;

/// A frame from the peer.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Frame {
    /// Opens a stream. `is_last` means that the peer will send nothing on it.
    Open { stream: u32, headers: Headers, is_last: bool },
    /// Data on a stream. `is_last` marks the end of the stream.
    Data { stream: u32, bytes: Bytes, is_last: bool },
    /// Aborts a stream.
    Reset { stream: u32 },
    /// A ping, whose number must be echoed.
    Ping { number: u32 },
    /// No more streams will be opened.
    GoAway,
}

/// An error that ends the session.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The frame is larger than 1 MiB.
    #[error("frame of {0} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLarge(usize),
    /// Not SPDY/3.
    #[error("frame has version {0:#06x}, expected SPDY/3.1")]
    Version(u16),
    /// The frame is truncated.
    #[error("frame is too short for its type {0}")]
    Short(u16),
    /// A malformed header block.
    #[error("invalid headers: {0}")]
    Headers(&'static str),
}

/// Decodes frames from a byte stream.
pub struct Decoder {
    buffer: BytesMut,
    inflater: Inflater,
}

impl Decoder {
    /// A decoder for the start of a session.
    #[expect(clippy::new_without_default, reason = "one constructor is enough")]
    pub fn new() -> Self {
        Self { buffer: BytesMut::new(), inflater: Inflater::new() }
    }

    /// Appends bytes received from the peer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, if there is one, skipping unsupported types.
    #[expect(clippy::should_implement_trait, reason = "`None` means that more input is needed, not the end")]
    pub fn next(&mut self) -> Result<Option<Frame>, ProtocolError> {
        while let Some((head, flags, content)) = self.take()? {
            if let Some(frame) = self.read(head, flags, content)? {
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }

    fn take(&mut self) -> Result<Option<(u32, u8, Bytes)>, ProtocolError> {
        let Some((head, rest)) = self.buffer.split_first_chunk::<4>() else { return Ok(None) };
        let Some((&[flags, high, middle, low], _)) = rest.split_first_chunk::<4>() else { return Ok(None) };
        let (head, length) = (u32::from_be_bytes(*head), u32::from_be_bytes([0, high, middle, low]) as usize);
        if length > FRAME_BYTES_MAX {
            return Err(ProtocolError::TooLarge(length));
        }
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        Ok(Some((head, flags, self.buffer.split_to(length).freeze())))
    }

    fn read(&mut self, head: u32, flags: u8, mut content: Bytes) -> Result<Option<Frame>, ProtocolError> {
        let is_last = flags & FIN != 0;
        if head >> 31 == 0 {
            return Ok(Some(Frame::Data { stream: head, bytes: content, is_last }));
        }
        let (version, kind) = ((head >> 16) as u16, head as u16);
        if version != VERSION {
            return Err(ProtocolError::Version(version));
        }
        let mut number = || {
            let number = content.try_get_u32().map_err(|_| ProtocolError::Short(kind))?;
            Ok(number & (u32::MAX >> 1))
        };
        Ok(match kind {
            SYN_STREAM => {
                let stream = number()?;
                // Skip the associated stream ID, the priority and the slot.
                number()?;
                content.try_get_u16().map_err(|_| ProtocolError::Short(kind))?;
                Some(Frame::Open { stream, headers: self.inflater.headers(&content)?, is_last })
            }
            // All blocks share one zlib stream, so unused ones must be decompressed too.
            SYN_REPLY | HEADERS => {
                number()?;
                self.inflater.headers(&content)?;
                None
            }
            RST_STREAM => Some(Frame::Reset { stream: number()? }),
            PING => {
                Some(Frame::Ping { number: content.try_get_u32().map_err(|_| ProtocolError::Short(kind))? })
            }
            GOAWAY => Some(Frame::GoAway),
            _ => None,
        })
    }
}

/// Accepts a stream that the peer has opened.
pub(crate) fn accept(stream: u32, deflater: &mut Deflater) -> Bytes {
    let block = deflater.no_headers();
    let mut frame = control(SYN_REPLY, 4 + block.len());
    frame.put_u32(stream);
    frame.put_slice(&block);
    frame.freeze()
}

/// Encodes a data frame, which must be smaller than 16 MiB.
pub(crate) fn data(stream: u32, bytes: &[u8], is_last: bool) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + bytes.len());
    frame.put_u32(stream);
    put_length(&mut frame, if is_last { FIN } else { 0 }, bytes.len());
    frame.put_slice(bytes);
    frame.freeze()
}

/// Aborts a stream whose other end is gone.
pub(crate) fn cancel(stream: u32) -> Bytes {
    reset(stream, CANCEL)
}

/// Refuses a stream that the peer has opened.
pub(crate) fn refuse(stream: u32) -> Bytes {
    reset(stream, REFUSED)
}

/// Encodes the response to a ping.
pub(crate) fn pong(number: u32) -> Bytes {
    let mut frame = control(PING, 4);
    frame.put_u32(number);
    frame.freeze()
}

fn reset(stream: u32, status: u32) -> Bytes {
    let mut frame = control(RST_STREAM, 8);
    frame.put_u32(stream);
    frame.put_u32(status);
    frame.freeze()
}

fn control(kind: u16, length: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u16(VERSION);
    frame.put_u16(kind);
    put_length(&mut frame, 0, length);
    frame
}

fn put_length(frame: &mut BytesMut, flags: u8, length: usize) {
    let length = u32::try_from(length).expect("a frame's length fits its field");
    frame.put_u32(u32::from(flags) << 24 | length & 0x00ff_ffff);
}

#[cfg(test)]
pub(crate) mod tests;
