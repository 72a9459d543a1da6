//! The message framing of unary gRPC calls, shared by the client and the server.

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::RecvStream;
use http::{HeaderName, HeaderValue};
use prost::Message;

pub(super) const MEDIA_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
pub(super) const STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// HTTP/2 connection window, large enough that flow control never limits a load.
pub(super) const WINDOW_BYTES: u32 = 16 << 20;

/// The compression flag and the length.
const PREFIX_BYTES: usize = 5;

pub(super) fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("messages are small"));
    message.encode(&mut frame).expect("the buffer grows");
    frame.freeze()
}

/// Copies the fields out of `frame`, so that a stored value does not keep a whole buffer alive.
pub(super) fn decode<M: Message + Default>(mut frame: &[u8]) -> anyhow::Result<M> {
    ensure!(frame.len() >= PREFIX_BYTES, "truncated gRPC message");
    ensure!(frame.get_u8() == 0, "compressed gRPC messages are not supported");
    ensure!(frame.get_u32() as usize == frame.len(), "wrong length of a gRPC message");
    M::decode(frame).context("invalid protobuf message")
}

pub(super) async fn read_body(body: &mut RecvStream) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}
