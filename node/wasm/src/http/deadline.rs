//! Request deadlines, and how long a guest may continue after its response.
//!
//! A container's request timeout covers the whole request, including the response body. Without one, only the wait for
//! the response head is limited, and each chunk of the request body restarts that wait. So by default no upload or
//! stream is cut off.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt as _;
use isopod_node_net::body::{Body, BoxError, empty_body};
use isopod_spec::core::pod::annotations::REQUEST_TIMEOUT;
use tokio::time::{Instant, Sleep};

use super::{FINISH_TIME, RequestLine};
use crate::wasi::guest::Grants;

/// The wait for the response head in a container without a request timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

/// How a response ended, which decides how long its guest may continue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResponseEnd {
    /// The guest wrote all of it, and may do other work now, as with JavaScript's `waitUntil`.
    Complete,
    /// The client disconnected or the deadline passed. The guest sees a closed stream, and may clean up.
    Abandoned,
}

impl ResponseEnd {
    pub(super) fn grace(self) -> Duration {
        match self {
            Self::Complete => FINISH_TIME,
            Self::Abandoned => Duration::from_secs(1),
        }
    }

    /// Reports that `what` has used up its grace period.
    pub(super) fn log_stop(self, grants: &Grants, what: &dyn Display) {
        let when = match self {
            Self::Complete => format!("{} s after its response", FINISH_TIME.as_secs()),
            Self::Abandoned => "after its response was abandoned".to_owned(),
        };
        grants.log.write(&format_args!("stopped {what}: it was still running {when}"));
    }
}

/// The deadline of one request.
pub(super) struct Deadline {
    started: Instant,
    timeout: Option<Duration>,
    /// When the guest last read from the request body.
    last_read: Option<Arc<Mutex<Instant>>>,
}

impl Deadline {
    pub(super) fn start(timeout: Option<Duration>, request: Request<Body>) -> (Self, Request<Body>) {
        let started = Instant::now();
        if timeout.is_some() || request.body().is_end_stream() {
            return (Self { started, timeout, last_read: None }, request);
        }
        let last_read = Arc::new(Mutex::new(started));
        let request = request.map(|body| Upload { body, last_read: last_read.clone() }.boxed_unsync());
        (Self { started, timeout, last_read: Some(last_read) }, request)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Resolves when the response head is overdue.
    pub(super) async fn expired(&self) {
        loop {
            let due = self.due();
            tokio::time::sleep_until(due).await;
            if self.due() == due {
                return;
            }
        }
    }

    fn due(&self) -> Instant {
        let last_read = self.last_read.as_ref().map(|at| *at.lock().unwrap_or_else(PoisonError::into_inner));
        last_read.unwrap_or(self.started) + self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    pub(super) fn log_expiry(&self, grants: &Grants, line: &RequestLine) {
        let seconds = self.timeout.unwrap_or(DEFAULT_TIMEOUT).as_secs();
        grants.log.write(&format_args!(
            "{line} timed out after {seconds} s; the annotation {REQUEST_TIMEOUT} sets this limit"
        ));
    }

    /// Applies the deadline to the response body, if it covers that.
    pub(super) fn limit(self, body: Body, grants: Arc<Grants>, line: RequestLine) -> Body {
        if self.timeout.is_none() || body.size_hint().exact().is_some() {
            return body;
        }
        let expiry = Box::pin(tokio::time::sleep_until(self.due()));
        Limited { body, expiry, report: Some((self, grants, line)) }.boxed_unsync()
    }
}

/// A request body that records when it was last read.
struct Upload {
    body: Body,
    last_read: Arc<Mutex<Instant>>,
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_some() {
            *self.last_read.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A response body that fails at the deadline. Its guest then ends as if the client had disconnected.
struct Limited {
    body: Body,
    expiry: Pin<Box<Sleep>>,
    report: Option<(Deadline, Arc<Grants>, RequestLine)>,
}

impl HttpBody for Limited {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.expiry.as_mut().poll(cx).is_pending() {
            return Pin::new(&mut self.body).poll_frame(cx);
        }
        if let Some((deadline, grants, line)) = self.report.take() {
            deadline.log_expiry(&grants, &line);
        }
        self.body = empty_body();
        Poll::Ready(Some(Err("the request timed out".into())))
    }
}
