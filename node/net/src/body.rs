//! The boxed HTTP body that the proxy and the runtimes exchange.

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};

/// The error type of a body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request's or response's body: frames of bytes, then perhaps trailers.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// An empty body. Does not allocate.
pub fn empty_body() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// A body of exactly these bytes.
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}
