//! A body that fails when it stalls or runs past a deadline.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Version};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::body::{Body, BoxError};

/// A client's request body that sends nothing for this long fails.
const REQUEST_STALL: Duration = Duration::from_secs(60);

struct Timed<B> {
    body: B,
    /// Created beforehand, since guests poll bodies on threads outside the runtime.
    timer: Pin<Box<Sleep>>,
    /// If set, the timer restarts whenever the reader begins to wait.
    stall: Option<Duration>,
    is_waiting: bool,
}

/// Makes the body of a client's request fail when it stalls. gRPC streams are exempt.
pub fn limit_stalls(request: Request<Body>) -> Request<Body> {
    if request.body().is_end_stream() || is_grpc(&request) {
        return request;
    }
    request.map(|body| with_stall_timeout(body, REQUEST_STALL))
}

fn is_grpc(request: &Request<Body>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Fails if the reader has to wait for `stall` at a time.
pub fn with_stall_timeout(body: Body, stall: Duration) -> Body {
    let timer = Box::pin(sleep_until(Instant::now() + stall));
    Timed { body, timer, stall: Some(stall), is_waiting: false }.boxed_unsync()
}

/// Fails if the reader has to wait at or after `deadline`.
pub fn with_deadline<B>(body: B, deadline: Instant) -> Body
where
    B: HttpBody<Data = Bytes, Error = BoxError> + Send + Unpin + 'static,
{
    Timed { body, timer: Box::pin(sleep_until(deadline)), stall: None, is_waiting: false }.boxed_unsync()
}

impl<B: HttpBody<Data = Bytes, Error = BoxError> + Unpin> HttpBody for Timed<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) {
            this.is_waiting = false;
            return Poll::Ready(frame);
        }
        if let Some(stall) = this.stall.filter(|_| !this.is_waiting) {
            this.timer.as_mut().reset(Instant::now() + stall);
        }
        this.is_waiting = true;
        ready!(this.timer.as_mut().poll(cx));
        Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::TimedOut, "the body timed out").into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use http_body_util::StreamBody;

    use super::*;

    /// One frame after each of these pauses, in seconds.
    fn slow(pauses: &'static [u64]) -> Body {
        let frames = futures::stream::iter(pauses.to_vec()).then(|pause| async move {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            Ok::<_, BoxError>(Frame::data(Bytes::from_static(b"x")))
        });
        Body::new(StreamBody::new(frames))
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_from_the_last_frame_and_a_deadline_from_the_start() {
        let limit = Duration::from_secs(60);
        assert!(with_stall_timeout(slow(&[50, 50, 50]), limit).collect().await.is_ok());
        assert!(with_stall_timeout(slow(&[1, 61]), limit).collect().await.is_err());
        assert!(with_deadline(slow(&[20, 20]), Instant::now() + limit).collect().await.is_ok());
        assert!(with_deadline(slow(&[50, 50]), Instant::now() + limit).collect().await.is_err());
    }
}
