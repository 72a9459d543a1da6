//! Drives a fresh instance: in the caller's task until its response has been read, and then in a task of its own.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use http::Response;
use http_body_util::BodyExt as _;
use isopod_node_net::body::Body;
use isopod_node_net::local::CallError;
use tokio::sync::oneshot;
use wasmtime::Store;
use wasmtime_wasi_http::WasiBody;
use wasmtime_wasi_http::p2::bindings::http::types::ErrorCode;

use super::body::{GuestBody, Reader, whole};
use super::{Admitted, HttpContainer, NO_RESPONSE, RequestLine, ResponseEnd, call_error, no_response};
use crate::failure::Failure;
use crate::resources::pool::Lease;
use crate::scheduling::GuestTask;
use crate::wasi::guest::Guest;

/// Runs the guest until it responds, or finishes without a response.
pub(super) async fn respond(
    mut guest: Running,
    line: &RequestLine,
    mut receiver: oneshot::Receiver<Result<Response<WasiBody>, ErrorCode>>,
) -> Result<Response<Body>, CallError> {
    let mut has_ended = false;
    let response = std::future::poll_fn(|cx| {
        // This unregisters the waker. If the guest's response woke its own task, Tokio would wake another thread.
        let early = (&mut receiver).now_or_never();
        if !has_ended {
            match Pin::new(&mut guest).poll(cx) {
                // Nothing has been sent yet, so even a response that was begun can still be an error.
                Poll::Ready(Err(failure)) => return Poll::Ready(Err(call_error(failure))),
                Poll::Ready(Ok(())) => has_ended = true,
                Poll::Pending => {}
            }
        }
        early.map_or_else(|| Pin::new(&mut receiver).poll(cx), Poll::Ready).map(Ok)
    });
    let response = match response.await? {
        Ok(Ok(response)) => response,
        Ok(Err(code)) => return Err(no_response(&guest.container.grants, &code)),
        Err(_) => {
            // A guest that fails in the background may drop the sender just before its task reports the failure.
            if !has_ended
                && guest.work.has_moved()
                && let Ok(Err(failure)) =
                    tokio::time::timeout(ResponseEnd::Abandoned.grace(), &mut guest).await
            {
                return Err(call_error(failure));
            }
            guest.container.grants.log.write(&NO_RESPONSE);
            return Err(CallError::NoResponse);
        }
    };
    let (parts, body) = response.into_parts();
    let body = if has_ended {
        whole(body).await
    } else {
        GuestBody::new(Reader::new(body, line, &parts), guest, line.clone()).boxed_unsync()
    };
    Ok(Response::from_parts(parts, body))
}

/// A guest that runs when polled. Dropping it cancels the guest; [`Running::finish`] lets it complete.
pub(super) struct Running {
    pub(super) container: Arc<HttpContainer>,
    pub(super) work: GuestTask<Result<(), (Failure, Resources)>>,
}

/// The resources that a guest holds. Dropping the store ends the response body as if it were complete, so a failed
/// guest returns these with its failure.
pub(super) struct Resources {
    pub(super) _store: Store<Guest>,
    pub(super) _instance: Lease,
    pub(super) _admitted: Admitted,
}

impl Running {
    /// Lets the guest finish in a task of the container.
    pub(super) fn finish(self, line: RequestLine, end: ResponseEnd) {
        let container = self.container.clone();
        container.host.handle.spawn(container.guests.track_future(async move {
            let grants = self.container.grants.clone();
            // A failure is already recorded, so the result is not needed.
            if tokio::time::timeout(end.grace(), self).await.is_err() {
                end.log_stop(&grants, &line);
            }
        }));
    }
}

impl Future for Running {
    type Output = Result<(), Failure>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { container, work } = &mut *self;
        let scheduler = &container.host.scheduler;
        work.poll(scheduler, cx).map_err(|(failure, resources)| {
            if work.has_moved() {
                scheduler.drop_in_background(&container.grants.meter.cpu, resources);
            }
            failure
        })
    }
}
