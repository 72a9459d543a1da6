//! Tracks a connection's open requests, idle time and authentication.
//!
//! Idle connections are closed, unauthenticated ones sooner. Pings, settings and partial headers do not count as
//! activity.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use isopod_kubelet_client::body::{BoxError, ResponseBody};
use tokio::time::Instant;

use super::stall::{Chunk, Progress, Responses};

/// Maximum unsent response bytes per unauthenticated connection, and the minimum charged per response.
const UNSENT_BYTES_MAX: usize = 256 << 10;
const RESPONSE_BYTES_MIN: usize = 1 << 10;

/// Idle timeouts: how long a connection may have no open request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Idle {
    /// For authenticated connections.
    pub(super) known: Duration,
    /// For unauthenticated connections.
    pub(super) unauthenticated: Duration,
}

/// The activity of one connection.
pub(super) struct Activity {
    began: Instant,
    open: AtomicUsize,
    /// Milliseconds from `began` to the end of the last request.
    last: AtomicU64,
    is_known: AtomicBool,
    /// Bytes of unauthenticated responses that are not completely sent.
    unsent: AtomicUsize,
    /// The progress of its responses.
    pub(super) answers: Responses,
}

impl Activity {
    /// The activity of a new connection.
    pub(super) fn new() -> Arc<Activity> {
        Arc::new(Activity {
            began: Instant::now(),
            open: AtomicUsize::new(0),
            last: AtomicU64::new(0),
            is_known: AtomicBool::new(false),
            unsent: AtomicUsize::new(0),
            answers: Responses::default(),
        })
    }

    /// Counts a request until the guard is dropped.
    pub(super) fn begin(self: &Arc<Activity>) -> Open {
        self.open.fetch_add(1, Ordering::Relaxed);
        Open { activity: Arc::clone(self), unsent: None }
    }

    /// Marks the connection as authenticated; returns true the first time.
    pub(super) fn mark_authenticated(&self) -> bool {
        !self.is_known.swap(true, Ordering::Relaxed)
    }

    /// Returns when the idle timeout expires.
    pub(super) async fn idle(&self, limits: Idle) {
        loop {
            let limit =
                if self.is_known.load(Ordering::Relaxed) { limits.known } else { limits.unauthenticated };
            let last = self.began + Duration::from_millis(self.last.load(Ordering::Relaxed));
            let is_busy = self.open.load(Ordering::Relaxed) > 0;
            let since = if is_busy { Instant::now() } else { last };
            if !is_busy && last.elapsed() >= limit {
                return;
            }
            tokio::time::sleep_until(since + limit).await;
        }
    }
}

/// A request whose response is not completely sent.
pub(super) struct Open {
    activity: Arc<Activity>,
    unsent: Option<UnsentBytes>,
}

/// Charges bytes to an unauthenticated connection until dropped.
struct UnsentBytes(Arc<Activity>, usize);

impl Drop for UnsentBytes {
    fn drop(&mut self) {
        self.0.unsent.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// Bytes that are charged until they are sent: HTTP/2 takes a whole body as soon as the client's window has room for
/// one byte.
struct Counted {
    bytes: Bytes,
    _untaken: UnsentBytes,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Open {
    /// Records that the response is ready. False if the connection is unauthenticated and has too many unsent bytes,
    /// which no caller's quota covers.
    pub(super) fn is_answered(&mut self, body: &ResponseBody) -> bool {
        if self.activity.is_known.load(Ordering::Relaxed) {
            return true;
        }
        let bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        let bytes = bytes.clamp(RESPONSE_BYTES_MIN, UNSENT_BYTES_MAX);
        self.unsent = Some(UnsentBytes(Arc::clone(&self.activity), bytes));
        self.activity.unsent.fetch_add(bytes, Ordering::Relaxed) < UNSENT_BYTES_MAX
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let activity = &self.activity;
        let at = u64::try_from(activity.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        activity.last.store(at, Ordering::Relaxed);
        activity.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A response body that keeps its request open until it is sent.
pub(super) struct TrackedBody {
    body: ResponseBody,
    open: Open,
    progress: Arc<Progress>,
}

impl TrackedBody {
    /// Wraps `body`, with stall detection.
    pub(super) fn new(body: ResponseBody, open: Open) -> TrackedBody {
        TrackedBody { body, progress: open.activity.answers.begin(), open }
    }

    /// Wraps `body` without stall detection, for a response whose reader may pause indefinitely.
    pub(super) fn without_stall_detection(body: ResponseBody, open: Open) -> TrackedBody {
        TrackedBody { body, progress: Arc::default(), open }
    }
}

impl Body for TrackedBody {
    type Data = Chunk;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, BoxError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        polled.map_ok(|frame| {
            frame.map_data(|bytes| {
                let bytes = match self.open.unsent.take() {
                    Some(_untaken) => Bytes::from_owner(Counted { bytes, _untaken }),
                    None => bytes,
                };
                Chunk::new(bytes, &self.progress)
            })
        })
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
    use super::*;

    const LIMITS: Idle = Idle { known: Duration::from_secs(3600), unauthenticated: Duration::from_millis(2) };

    async fn is_idle(activity: &Activity) -> bool {
        tokio::time::timeout(Duration::from_millis(50), activity.idle(LIMITS)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_when_no_request_is_open_for_long() {
        let activity = Activity::new();
        let (first, second) = (activity.begin(), activity.begin());
        drop(first);
        assert!(!is_idle(&activity).await, "one is open");
        drop(second);
        assert!(is_idle(&activity).await);
        assert!(activity.mark_authenticated() && !activity.mark_authenticated());
        assert!(!is_idle(&activity).await, "who is known has more time");
    }

    #[tokio::test(start_paused = true)]
    async fn unsent_responses_are_limited_without_authentication() {
        use http_body_util::{BodyExt as _, Full};
        let body = Full::new(Bytes::from(vec![0; UNSENT_BYTES_MAX / 2])).map_err(Into::into).boxed_unsync();
        let activity = Activity::new();
        let mut open = [(); 3].map(|()| activity.begin());
        assert_eq!(open.each_mut().map(|open| open.is_answered(&body)), [true, true, false]);
        let [first, second, third] = open;
        let handed_on = TrackedBody::new(body, first).frame().await;
        drop(third);
        let none = Full::new(Bytes::new()).map_err(Into::into).boxed_unsync();
        assert!(!activity.begin().is_answered(&none), "its bytes have not left");
        drop((handed_on, second));
        assert!(activity.begin().is_answered(&none));
    }
}
