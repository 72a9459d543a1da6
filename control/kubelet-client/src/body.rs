//! HTTP body types shared by the control plane, and size-limited reading of bodies.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use http_body_util::combinators::{BoxBody, UnsyncBoxBody};

/// An error while sending a body, which ends the connection.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A response body: buffered, or a stream (large lists, watches, logs).
pub type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;

/// Body of a request.
pub type RequestBody = BoxBody<Bytes, BoxError>;

/// Maximum bytes drained from an oversized body.
const DISCARDED_BYTES_MAX: usize = 16 << 20;

/// Why a body could not be read completely.
#[derive(Debug)]
pub enum CollectError {
    /// It exceeds the size limit.
    TooLarge,
    /// The memory quota is exhausted.
    NoRoom,
    /// The connection failed.
    Broken(BoxError),
}

/// Reads a body of at most `bytes_max` bytes; `may_hold` is called before each chunk is buffered.
pub async fn collect<B>(
    mut body: B,
    bytes_max: usize,
    mut may_hold: impl FnMut(usize) -> bool,
) -> Result<Bytes, CollectError>
where
    B: http_body::Body<Data = Bytes, Error = BoxError> + Unpin,
{
    let mut collected = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(CollectError::Broken)?.into_data() else { continue };
        if collected.len() + data.len() > bytes_max {
            discard(&mut body).await;
            return Err(CollectError::TooLarge);
        }
        if !may_hold(data.len()) {
            return Err(CollectError::NoRoom);
        }
        if collected.is_empty() && body.is_end_stream() {
            return Ok(data);
        }
        collected.extend_from_slice(&data);
    }
    Ok(collected.freeze())
}

/// Reads a whole response body of at most `bytes_max` bytes.
pub async fn read_response(body: ResponseBody, bytes_max: usize) -> Result<Bytes, BoxError> {
    collect(body, bytes_max, |_| true).await.map_err(|error| match error {
        CollectError::Broken(error) => error,
        CollectError::TooLarge | CollectError::NoRoom => "the response is too large".into(),
    })
}

/// Drains a limited amount of a body. A client reads no response while it is sending, and would otherwise see the
/// connection reset.
pub async fn discard<B>(body: &mut B)
where
    B: http_body::Body<Data = Bytes, Error = BoxError> + Unpin,
{
    let mut left = DISCARDED_BYTES_MAX;
    while left > 0
        && let Some(Ok(frame)) = body.frame().await
    {
        left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
    }
}
