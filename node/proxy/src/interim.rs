//! Passes the 1xx responses of an HTTP/1 backend on to the client (RFC 9110 §15.2).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::task::AtomicWaker;
use http::header::EXPECT;
use http::{HeaderMap, Request, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use isopod_node_net::body::{Body, empty_body};
use tokio::sync::Notify;

/// How long a body waits for a backend that may not know `Expect`.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// Beyond this many unwritten bytes, further interim responses are dropped.
const QUEUE_BYTES: usize = 64 * 1024;

/// The interim responses that wait to be written to one client. Its requests carry it as an extension.
#[derive(Clone, Default)]
pub(crate) struct Interim(Arc<(Mutex<Vec<u8>>, AtomicWaker)>);

impl Interim {
    fn queue(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, status: StatusCode, headers: &HeaderMap) {
        let mut queue = self.queue();
        if queue.len() < QUEUE_BYTES {
            let reason = status.canonical_reason().unwrap_or_default();
            queue.extend(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).bytes());
            for (name, value) in headers {
                queue.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
            }
            queue.extend(b"\r\n");
            self.0.1.wake();
        }
    }

    /// Takes what waits; the task is woken when there is more.
    pub(crate) fn take(&self, cx: &Context<'_>) -> Bytes {
        self.0.1.register(cx.waker());
        std::mem::take(&mut *self.queue()).into()
    }

    /// Lets the connection write what waits, and drops what it cannot: nothing may follow the final response.
    pub(crate) async fn finish(&self) {
        if !self.queue().is_empty() {
            tokio::task::yield_now().await;
            self.queue().clear();
        }
    }
}

/// Notified by the backend's `100 Continue`.
#[derive(Clone, Default)]
struct Continue(Arc<Notify>);

/// Prepares a request for an HTTP/1 backend.
pub(crate) fn relay(request: &mut Request<Body>) {
    let Some(client) = request.extensions().get::<Interim>().cloned() else { return };
    let mut proceed = request.extensions().get::<Continue>().cloned();
    if proceed.is_none() && request.headers().contains_key(EXPECT) && !request.body().is_end_stream() {
        // The first read of the body sends `100 Continue` to the client, so it waits for the backend's.
        let Continue(signal) =
            proceed.insert(request.extensions_mut().get_or_insert_default::<Continue>().clone()).clone();
        let body = std::mem::replace(request.body_mut(), empty_body());
        let delayed = async move {
            tokio::time::timeout(CONTINUE_TIMEOUT, signal.notified()).await.ok();
            BodyStream::new(body)
        };
        *request.body_mut() = StreamBody::new(delayed.flatten_stream()).boxed_unsync();
    }
    hyper::ext::on_informational(request, move |response| match (response.status(), &proceed) {
        (StatusCode::CONTINUE, Some(Continue(signal))) => signal.notify_one(),
        (StatusCode::CONTINUE, None) => {}
        (status, _) => client.push(status, response.headers()),
    });
}
