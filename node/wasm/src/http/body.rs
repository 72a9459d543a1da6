//! Response bodies of running and of finished guests.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt as _;
use http::{Method, StatusCode, header, response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use isopod_node_net::body::{Body, BoxError, empty_body, full_body};
use wasmtime_wasi_http::WasiBody;

use super::reuse::PendingResponse;
use super::{Admitted, RequestLine, ResponseEnd, Running};
use crate::failure::Failure;

/// Frames that may be waiting when a body is dropped. A guest cannot write more ahead of its reader.
const BUFFERED_FRAMES: usize = 8;

/// Reads a guest's body and tracks whether the response is complete, since a server need not read a body to its end.
pub(super) struct Reader {
    body: WasiBody,
    /// The bytes that the client still expects, if that is known.
    expected: Option<u64>,
}

impl Reader {
    pub(super) fn new(body: WasiBody, request: &RequestLine, head: &response::Parts) -> Self {
        let has_no_body = request.0 == Method::HEAD
            || matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let length = || head.headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        Self { body, expected: if has_no_body { Some(0) } else { length() } }
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, wasmtime_wasi_http::Error>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.expected = match frame.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)) {
            Some(Ok(Some(data))) => self.expected.map(|bytes| bytes.saturating_sub(data.len() as u64)),
            // Trailers, the guest's own error, or the end.
            _ => Some(0),
        };
        Poll::Ready(frame)
    }

    /// Discards what the guest has written so far, to see whether that was all.
    fn end(&mut self) -> ResponseEnd {
        for _ in 0..BUFFERED_FRAMES {
            if self.expected == Some(0)
                || tokio::task::unconstrained(std::future::poll_fn(|cx| self.poll_frame(cx)))
                    .now_or_never()
                    .is_none()
            {
                break;
            }
        }
        if self.expected == Some(0) { ResponseEnd::Complete } else { ResponseEnd::Abandoned }
    }
}

/// A body that is still being written. Polling it runs its guest.
pub(super) struct GuestBody {
    body: Reader,
    /// `None` once the guest has finished.
    guest: Option<(Running, RequestLine)>,
    failed: bool,
}

/// The container failed after its response had begun.
#[derive(Debug, thiserror::Error)]
#[error("the container failed while responding")]
struct Broken;

impl GuestBody {
    pub(super) fn new(body: Reader, guest: Running, line: RequestLine) -> Self {
        Self { body, guest: Some((guest, line)), failed: false }
    }
}

impl HttpBody for GuestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some((guest, _)) = &mut self.guest
            && let Poll::Ready(ended) = Pin::new(guest).poll(cx)
        {
            self.failed = ended.is_err();
            self.guest = None;
            // A body that the guest only forwards would otherwise stream forever.
            if matches!(ended, Err(Failure::Cancelled)) {
                return Poll::Ready(Some(Err(Box::new(Broken))));
            }
        }
        match std::task::ready!(self.body.poll_frame(cx)) {
            // A failed guest drops its body, which then looks complete.
            None if self.failed => Poll::Ready(Some(Err(Box::new(Broken)))),
            None => Poll::Ready(None),
            Some(frame) => Poll::Ready(Some(frame.map_err(Into::into))),
        }
    }
}

impl Drop for GuestBody {
    fn drop(&mut self) {
        if let Some((guest, line)) = self.guest.take() {
            guest.finish(line, self.body.end());
        }
    }
}

/// A body written by a reused instance, which runs in its own task.
pub(super) struct SharedBody {
    body: Reader,
    pending: PendingResponse,
    _admitted: Admitted,
}

impl SharedBody {
    pub(super) fn new(body: Reader, pending: PendingResponse, admitted: Admitted) -> Self {
        Self { body, pending, _admitted: admitted }
    }
}

impl Drop for SharedBody {
    fn drop(&mut self) {
        self.pending.ended_as(self.body.end());
    }
}

impl HttpBody for SharedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.pending.was_cancelled() {
            return Poll::Ready(Some(Err(Box::new(Broken))));
        }
        match std::task::ready!(self.body.poll_frame(cx)) {
            None if self.pending.has_failed() => Poll::Ready(Some(Err(Box::new(Broken)))),
            None => Poll::Ready(None),
            Some(frame) => Poll::Ready(Some(frame.map_err(Into::into))),
        }
    }
}

/// Collects the body of a finished guest. It is fully buffered, so its length is known.
pub(super) async fn whole(mut body: WasiBody) -> Body {
    let mut frames = VecDeque::new();
    loop {
        // Everything is buffered, so Tokio's cooperative budget must not make this return `Pending`.
        match tokio::task::unconstrained(body.frame()).now_or_never() {
            Some(Some(Ok(frame))) => frames.push_back(frame),
            Some(None) => break,
            // The guest abandoned its body, or wrote less than the declared length.
            Some(Some(Err(error))) => return Rest { frames, error: Some(error.into()) }.boxed_unsync(),
            None => return Rest { frames, error: Some(Box::new(Broken)) }.boxed_unsync(),
        }
    }
    if frames.len() > 1 {
        return Rest { frames, error: None }.boxed_unsync();
    }
    match frames.pop_front().map(Frame::into_data) {
        None => empty_body(),
        Some(Ok(data)) => full_body(data),
        Some(Err(trailers)) => Rest { frames: VecDeque::from([trailers]), error: None }.boxed_unsync(),
    }
}

/// Buffered frames, and the error that follows them, if any.
struct Rest {
    frames: VecDeque<Frame<Bytes>>,
    error: Option<BoxError>,
}

impl HttpBody for Rest {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.frames.pop_front() {
            Some(frame) => Poll::Ready(Some(Ok(frame))),
            None => Poll::Ready(self.error.take().map(Err)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.error.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        // The size is exact only with data alone: trailers need chunked encoding, and a failure must not look complete.
        let mut bytes = 0;
        for frame in &self.frames {
            match frame.data_ref() {
                Some(data) => bytes += data.len() as u64,
                None => return SizeHint::new(),
            }
        }
        if self.error.is_some() { SizeHint::new() } else { SizeHint::with_exact(bytes) }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http_body_util::StreamBody;
    use wasmtime_wasi_http::Error;

    use super::*;

    fn body(frames: Vec<Result<Frame<Bytes>, Error>>) -> WasiBody {
        StreamBody::new(futures::stream::iter(frames)).boxed_unsync()
    }

    fn data(text: &'static str) -> Result<Frame<Bytes>, Error> {
        Ok(Frame::data(Bytes::from_static(text.as_bytes())))
    }

    #[tokio::test]
    async fn length_of_a_whole_body_is_known_unless_more_than_bytes_comes() {
        let trailers = || Ok(Frame::trailers(HeaderMap::new()));
        let cases = [
            (vec![], Some(0)),
            (vec![data("abc")], Some(3)),
            (vec![data("abc"), data("de")], Some(5)),
            (vec![data("abc"), trailers()], None),
            (vec![trailers()], None),
            (vec![data("abc"), Err(Error::HttpProtocolError)], None),
        ];
        for (frames, expected) in cases {
            let shown = format!("{frames:?}");
            assert_eq!(whole(body(frames)).await.size_hint().exact(), expected, "{shown}");
        }
    }

    #[tokio::test]
    async fn a_body_given_up_ends_with_an_error() {
        let whole = whole(body(vec![data("abc"), Err(Error::HttpProtocolError)])).await;
        assert!(whole.collect().await.is_err());
    }
}
