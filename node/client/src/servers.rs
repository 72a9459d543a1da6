//! Selects the member that receives API requests, and fails over to the next.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use isopod_http::Pool;
use isopod_retry::chain;
use kube::client::Body;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tower::{BoxError, Service};

use crate::deadline::{Deadline, is_registry};
use crate::{InProcessApi, ResponseBody, clock_remedy};

/// Failures count as an outage after this long: members that start together with the node need a moment.
const OUTAGE_AFTER: Duration = Duration::from_secs(5);

/// The list of servers and the one currently in use. Shared between clones.
#[derive(Clone)]
pub struct ServerList(watch::Sender<List>);

/// The members, and the state of failover between them.
pub struct List {
    /// The URLs of their APIs.
    pub all: Vec<Uri>,
    /// Index of the current server, modulo the length of the list.
    current: usize,
    /// Servers that have failed since the last success.
    failed: usize,
    /// The last success, or the start.
    succeeded_at: Instant,
}

impl List {
    fn server(&self) -> Option<&Uri> {
        self.all.get(self.current.checked_rem(self.all.len())?)
    }

    fn all_failed(&self) -> bool {
        self.failed >= self.all.len()
    }
}

impl ServerList {
    pub(crate) fn new(all: Vec<Uri>) -> ServerList {
        ServerList(watch::Sender::new(List { all, current: 0, failed: 0, succeeded_at: Instant::now() }))
    }

    /// Replaces the servers with `all`, which must not be empty. The current server stays current if it is in the new
    /// list.
    pub fn set(&self, all: Vec<Uri>) {
        self.0.send_modify(|list| {
            list.current = list.server().and_then(|now| all.iter().position(|uri| uri == now)).unwrap_or(0);
            list.all = all;
        });
    }

    /// The server at this index, modulo the length of the list.
    pub(crate) fn nth(&self, index: usize) -> Uri {
        let list = self.0.borrow();
        index.checked_rem(list.all.len()).map(|index| list.all[index].clone()).unwrap_or_default()
    }

    /// Notifies of new lists and of failovers.
    pub fn subscribe(&self) -> watch::Receiver<List> {
        self.0.subscribe()
    }

    /// Whether every server has failed since the last success.
    pub(crate) fn all_failed(&self) -> bool {
        self.0.borrow().all_failed()
    }

    /// Returns once every server has failed and none has worked for [`OUTAGE_AFTER`].
    pub async fn outage(&self) {
        let is_outage = |list: &List| list.all_failed() && list.succeeded_at.elapsed() >= OUTAGE_AFTER;
        // Callers keep retrying, and each failure wakes this. The sender is in `self`.
        drop(self.subscribe().wait_for(is_outage).await);
    }

    /// Records the outcome of a request that was sent while `current` was `place`.
    fn report(&self, place: usize, works: bool) {
        self.0.send_if_modified(|list| {
            // Advance only once, however many requests saw the failure.
            let fails_over = !works && list.current == place;
            if works {
                (list.failed, list.succeeded_at) = (0, Instant::now());
            } else if fails_over {
                (list.current, list.failed) = (place.wrapping_add(1), list.failed.saturating_add(1));
            }
            fails_over
        });
    }
}

/// Sends each request to the current server, and fails over to the next after a connection error, a timeout or a 503.
/// The failed request is not retried: only the caller knows whether it is safe to send twice.
#[derive(Clone)]
pub(crate) struct Servers {
    pub(crate) list: ServerList,
    pub(crate) http: Pool,
    pub(crate) beside: Option<InProcessApi>,
}

impl Service<Request<Body>> for Servers {
    type Response = Response<ResponseBody>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let deadline = Deadline::of(request.uri());
        if let Some(beside) = self.beside.clone() {
            let response: Self::Future = async move {
                let (parts, body) = request.into_parts();
                let whole = Full::new(body.collect().await?.to_bytes());
                Ok(beside(Request::from_parts(parts, whole)).await)
            }
            .boxed();
            return deadline.apply(response).boxed();
        }
        let (place, server) = {
            let list = self.list.0.borrow();
            (list.current, list.server().cloned().unwrap_or_default())
        };
        *request.uri_mut() = at(&server, request.uri());
        let (list, is_registry) = (self.list.clone(), is_registry(request.uri()));
        let response = self
            .http
            .send(request.map(isopod_http::boxed))
            .map_ok(|response| response.map(isopod_http::boxed));
        let response = deadline.apply(response.err_into().boxed()).boxed().map(move |response| {
            match &response {
                // The registry serves blobs without a quorum, so only a 503 from it indicates the member's health.
                Ok(response) if is_registry && response.status() != StatusCode::SERVICE_UNAVAILABLE => {}
                Ok(response) => list.report(place, response.status() != StatusCode::SERVICE_UNAVAILABLE),
                Err(_) => list.report(place, false),
            }
            response.map_err(|error| {
                let cause = chain(&*error);
                let remedy = clock_remedy(&cause).map(|remedy| format!("; {remedy}")).unwrap_or_default();
                BoxError::from(format!("{server}: {cause}{remedy}"))
            })
        });
        // All requests wait for the one that is connecting, so it must progress even if its caller stops polling.
        AbortOnDropHandle::new(tokio::spawn(response)).map(|joined| joined?).boxed()
    }
}

/// The path and query of `uri` at this server.
pub(crate) fn at(server: &Uri, uri: &Uri) -> Uri {
    let mut parts = server.clone().into_parts();
    parts.path_and_query = uri.path_and_query().cloned();
    Uri::from_parts(parts).unwrap_or_else(|_| server.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uri(text: &str) -> Uri {
        text.parse().unwrap()
    }

    #[test]
    fn concurrent_failures_count_as_one_server() {
        let servers = ServerList::new(vec![uri("https://a:1"), uri("https://b:1")]);
        for (place, works, all_failed) in
            [(0, false, false), (0, false, false), (1, false, true), (2, true, false)]
        {
            servers.report(place, works);
            assert_eq!(servers.all_failed(), all_failed);
        }
    }

    #[test]
    fn paths_are_taken_to_the_server() {
        let path = uri("/api/v1/pods?watch=true");
        let taken = at(&uri("https://127.0.0.1:6443"), &path);
        assert_eq!(taken.to_string(), "https://127.0.0.1:6443/api/v1/pods?watch=true");
    }

    #[test]
    fn the_server_that_is_asked_stays_so_while_there_are_others_too() {
        let [a, b, c] = ["https://a:1", "https://b:1", "https://c:1"].map(uri);
        let servers = ServerList::new(vec![a.clone(), b.clone()]);
        servers.report(0, false);
        let now = |servers: &ServerList| servers.0.borrow().server().cloned().unwrap();
        servers.set(vec![c.clone(), a.clone(), b.clone()]);
        assert_eq!(now(&servers), b);
        servers.set(vec![c.clone(), a]);
        assert_eq!(now(&servers), c);
        servers.0.send_modify(|list| list.current = 3);
        assert_eq!(now(&servers), uri("https://a:1"));
    }
}
