//! HTTP body types shared by the control plane, and size-limited reading of bodies.

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use http_body_util::combinators::{BoxBody, UnsyncBoxBody};

/// An error of a body that is being sent: the connection ends.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Body of an answer: whole, or a stream (large lists, watches, logs).
pub type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;

/// Body of a request.
pub type RequestBody = BoxBody<Bytes, BoxError>;

/// So much of a body that is too large is read and thrown away.
const DISCARDED_BYTES_MAX: usize = 16 << 20;

/// Why a body is not there as a whole.
#[derive(Debug)]
pub enum CollectError {
    /// It has more bytes than it may have.
    TooLarge,
    /// No more may be held.
    NoRoom,
    /// The connection broke.
    Broken(BoxError),
}

/// Reads a body of at most `bytes_max` bytes; `may_hold` is asked before each piece is kept.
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

/// The whole answer of somebody who was asked.
pub async fn read_response(body: ResponseBody, bytes_max: usize) -> Result<Bytes, BoxError> {
    collect(body, bytes_max, |_| true).await.map_err(|error| match error {
        CollectError::Broken(error) => error,
        CollectError::TooLarge | CollectError::NoRoom => "the response is too large".into(),
    })
}

/// Reads on for a while: a client hears no answer while it sends, and is cut off if it is not heard out.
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
