//! A container that answers requests: by default a fresh instance for each, gone with it.
//!
//! The guest runs inside whoever waits for it: first the call, then the response's body. So it makes progress only
//! as fast as its client reads, costs no task, and a client that is gone is noticed by the guest as a closed
//! stream. What a guest still does after its body has been taken is finished in a task of the container.
//!
//! Where the pod opted into reuse, instances outlive requests, each in a task of its own (`reuse`, `worker`).

mod admission;
mod body;
mod call;
mod reuse;
mod worker;

use std::fmt::{self, Display, Formatter};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::BodyExt as _;
use isopod_node_net::body::{Body, BoxError, full_body};
use isopod_node_net::local::{CallError, Caller, HttpHandler};
use isopod_spec::core::pod::annotations::Instances;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use wasmtime::Store;
use wasmtime_wasi_http::WasiBody;
use wasmtime_wasi_http::p2::bindings::http::types::ErrorCode;

use self::admission::{Admission, CONCURRENT, Place};
use self::body::{GuestBody, SharedBody, whole};
pub(super) use self::call::Linked;
use self::call::ResponseSender;
use self::reuse::{Asking, End, Pool};
use super::background::{Guided, Tally};
use super::commons::{Share, Taken, WAIT};
use super::failure::Failure;
use super::guest::{Grants, Guest};
use super::host::Host;
use super::memory::Written;
use super::traps::TrapLog;

/// After the grace period guests are cancelled; one that computes notices at its next turn, and one whose client does not
/// read not at all.
const CANCEL_WAIT: Duration = Duration::from_millis(10);
/// What a guest may still do once its response has been taken, or nobody wants it any more.
const FINISH_TIME: Duration = Duration::from_secs(30);
/// Written to the container's log.
const NO_RESPONSE: &str = "the handler returned without a response, and its instance was dropped";

/// The instances of one container.
pub(super) struct HttpContainer {
    host: Arc<Host>,
    component: Linked,
    /// None: as many instances as requests.
    pool: Option<Arc<Pool>>,
    grants: Arc<Grants>,
    traps: TrapLog,
    admission: Admission,
    instances: Share,
    guests: TaskTracker,
    cancel: CancellationToken,
}

/// A request, as a log may show it: what comes after a question mark is often secret.
struct Asked(Method, Uri);

impl Display for Asked {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:.200}", self.0, self.1.path())
    }
}

/// What a request holds as long as it is worked on.
struct Admitted {
    _place: Place,
    _guest: TaskTrackerToken,
}

impl HttpContainer {
    pub(super) fn new(
        host: Arc<Host>,
        component: Linked,
        grants: Arc<Grants>,
        traps: TrapLog,
        instances: Instances,
        weight: u32,
    ) -> Arc<Self> {
        let pool = match instances {
            Instances::Fresh => None,
            Instances::Reused(reuse) => Some(Pool::new(reuse, CONCURRENT / weight as usize)),
        };
        Arc::new(Self {
            admission: Admission::new(weight as usize),
            instances: host.instances.share(weight),
            host,
            component,
            pool,
            grants,
            traps,
            guests: TaskTracker::new(),
            cancel: CancellationToken::new(),
        })
    }

    /// Takes no more requests, lets those under way end, and cancels what is left after `grace`. Says whether
    /// nothing had to be cancelled.
    pub(super) async fn drain(&self, grace: Duration) -> bool {
        self.refuse();
        let drained = tokio::time::timeout(grace, self.guests.wait()).await.is_ok();
        self.cancel.cancel();
        // Whatever it finds: the guests are cancelled, and hold nothing that could not go later.
        let _ = tokio::time::timeout(CANCEL_WAIT, self.guests.wait()).await;
        drained
    }

    /// Ends everything at once.
    pub(super) fn abandon(&self) {
        self.refuse();
        self.cancel.cancel();
    }

    fn refuse(&self) {
        self.admission.close();
        self.guests.close();
        if let Some(pool) = &self.pool {
            pool.close();
        }
    }

    async fn serve(
        self: Arc<Self>,
        caller: Caller,
        request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let Some(place) = self.admission.enter(caller).await else {
            return Err(CallError::Refused(Box::new(request)));
        };
        let admitted = Admitted { _place: place, _guest: self.guests.token() };
        let Some(request) = with_authority(request, &self.grants) else {
            let mut response = Response::new(full_body("the Host header is not a host\n"));
            *response.status_mut() = StatusCode::BAD_REQUEST;
            return Ok(response);
        };
        let (began, grants) = (Instant::now(), self.grants.clone());
        self.host.contention.pass(&grants.meter.load).await;
        let response = match self.pool.clone() {
            Some(pool) => self.serve_reused(&pool, request, admitted).await,
            None => self.serve_fresh(caller, request, admitted).await,
        };
        if !matches!(response, Err(CallError::Refused(_))) {
            grants.meter.answered(began.elapsed());
        }
        response
    }

    async fn serve_fresh(
        self: Arc<Self>,
        caller: Caller,
        request: Request<Body>,
        admitted: Admitted,
    ) -> Result<Response<Body>, CallError> {
        let Some(instance) = self.instances.take().await else {
            return Err(CallError::Refused(Box::new(request)));
        };
        let (sender, receiver) = oneshot::channel();
        let (container, meter) = (self.clone(), self.grants.meter.clone());
        let work = Guided::request(&container.host.background, meter, caller.addr, async move {
            let (result, store) = self.run(request, sender).await;
            Ended { result, left: Left { _store: store, _instance: instance, _admitted: admitted } }
        });
        respond(Running { container, work, is_cleared_away: false, cancelled: None }, receiver).await
    }

    async fn run(
        &self,
        request: Request<Body>,
        sender: ResponseSender,
    ) -> (Result<(), Failure>, Store<Guest>) {
        let asked = Asked(request.method().clone(), request.uri().clone());
        let mut store = Guest::store(self.component.engine(), self.grants.clone());
        let written = store.data().memory.written();
        let answer = Written::watch(written, self.component.answer_once(&mut store, request, sender));
        let answered = self.grants.meter.cpu.run(&self.host.ticker, answer).await;
        let failure = match answered {
            Ok(()) => return (Ok(()), store),
            Err(error) => Failure::new(&error, &store.data().memory),
        };
        self.count(&asked, &failure);
        (Err(failure), store)
    }

    /// Notes that `what` failed.
    fn count(&self, what: &dyn Display, failure: &Failure) {
        self.traps.record(what, failure);
        let count = match failure {
            Failure::Trap(_) => &self.host.trapped,
            Failure::OutOfMemory(_) => &self.host.out_of_memory,
            Failure::NoRoom | Failure::Cancelled => return,
        };
        count.fetch_add(1, Ordering::Relaxed);
        self.grants.meter.cpu.note_failure();
    }

    async fn serve_reused(
        self: Arc<Self>,
        pool: &Arc<Pool>,
        request: Request<Body>,
        admitted: Admitted,
    ) -> Result<Response<Body>, CallError> {
        let (sender, receiver) = oneshot::channel();
        let (mut asked, mut until) = ((request, sender), None);
        let asking = loop {
            asked = match pool.give(asked.0, asked.1) {
                Ok(asking) => break asking,
                Err(back) => *back,
            };
            if pool.is_full() {
                let until = *until.get_or_insert_with(|| tokio::time::Instant::now() + WAIT);
                match Box::pin(tokio::time::timeout_at(until, pool.freed.notified())).await {
                    Ok(()) => continue,
                    Err(_) => return Err(CallError::Refused(Box::new(asked.0))),
                }
            }
            // Cancel-safe: a permit that came is given back, a notice that was not taken stays.
            let instance = tokio::select! {
                biased;
                instance = self.instances.take() => instance,
                () = pool.freed.notified() => continue,
            };
            let Some(instance) = instance else {
                return Err(CallError::Refused(Box::new(asked.0)));
            };
            match pool.seat(asked.0, asked.1) {
                Ok((asking, seated)) => {
                    let (host, meter) = (self.host.clone(), self.grants.meter.clone());
                    let tally = Tally::default();
                    let work = worker::run(self.clone(), pool.clone(), seated, tally.clone(), instance);
                    let work = Guided::new(meter, Some(tally), work);
                    let work = self.guests.track_future(async move { work.run(&host.background).await });
                    self.host.handle.spawn(work);
                    break asking;
                }
                Err(back) if !pool.is_closed() => asked = *back,
                Err(back) => return Err(CallError::Refused(Box::new(back.0))),
            }
        };
        self.respond_reused(pool, asking, receiver, admitted).await
    }

    async fn respond_reused(
        self: Arc<Self>,
        pool: &Arc<Pool>,
        mut asking: Asking,
        receiver: oneshot::Receiver<Result<Response<WasiBody>, ErrorCode>>,
        admitted: Admitted,
    ) -> Result<Response<Body>, CallError> {
        let response = match receiver.await {
            Ok(response) => response.map_err(|code| no_response(&self.grants, &code))?,
            Err(_) => {
                return match asking.end().await {
                    End::Untouched(request) => Box::pin(self.serve_reused(pool, *request, admitted)).await,
                    End::Silent => {
                        self.grants.remarks.say(&format_args!(
                            "{NO_RESPONSE}; if the component cannot be reused, remove the annotation isopod.dev/instance-requests"
                        ));
                        Err(CallError::NoResponse)
                    }
                    End::Failed(failure) => Err(call_error(failure)),
                };
            }
        };
        asking.responded();
        let (parts, body) = response.into_parts();
        let is_whole = asking.is_answered() && matches!(self.component, Linked::P2(_));
        let body = if is_whole && !asking.has_failed() {
            whole(body).await
        } else {
            SharedBody::new(body, asking, admitted).boxed_unsync()
        };
        Ok(Response::from_parts(parts, body))
    }
}

/// The request with an authority for the guest to see: its own, else the pod's address, as HTTP/1.0 has none.
/// `None` if its `Host` header cannot be one.
fn with_authority(mut request: Request<Body>, grants: &Grants) -> Option<Request<Body>> {
    if request.uri().authority().is_some() {
        return Some(request);
    }
    match request.headers().get(header::HOST).map(HeaderValue::to_str) {
        Some(Ok(host)) if host.parse::<Authority>().is_ok() => Some(request),
        Some(_) => None,
        None => {
            let path = request.uri().path_and_query().cloned();
            let addr = grants.pod.addr;
            let authority = if addr.is_ipv6() { format!("[{addr}]") } else { addr.to_string() };
            let uri = Uri::builder().scheme("http").authority(authority);
            *request.uri_mut() =
                uri.path_and_query(path.map_or("/".into(), |p| p.to_string())).build().ok()?;
            Some(request)
        }
    }
}

/// Runs the guest until it has a response, or has ended without.
async fn respond(
    mut guest: Running,
    mut receiver: oneshot::Receiver<Result<Response<WasiBody>, ErrorCode>>,
) -> Result<Response<Body>, CallError> {
    let mut has_ended = false;
    let response = std::future::poll_fn(|cx| {
        // This takes the waker back. A task that wakes itself, as by its guest's response, has tokio wake another thread.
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
            guest.container.grants.remarks.say(&NO_RESPONSE);
            return Err(CallError::NoResponse);
        }
    };
    let (parts, body) = response.into_parts();
    let body = match has_ended {
        // What the guest held may still be there, and with it the end of the body.
        true if guest.is_cleared_away => GuestBody::new(body, None).boxed_unsync(),
        true => whole(body).await,
        false => GuestBody::new(body, Some(guest)).boxed_unsync(),
    };
    Ok(Response::from_parts(parts, body))
}

fn no_response(grants: &Grants, code: &ErrorCode) -> CallError {
    let code = format!("{code:?}");
    grants.remarks.say(&format_args!("a request was answered with an error: {code:.300}"));
    CallError::NoResponse
}

fn call_error(failure: Failure) -> CallError {
    match failure {
        Failure::Trap(text) => CallError::Trap(text),
        Failure::OutOfMemory(text) => CallError::Trap(format!("out of memory: {text}")),
        Failure::NoRoom | Failure::Cancelled => CallError::Unavailable,
    }
}

/// A guest that runs when polled. Dropped before its end it is given up, unless [`Running::finish`]ed.
struct Running {
    container: Arc<HttpContainer>,
    work: Guided<Ended>,
    /// What it held is dropped elsewhere, and may still be there.
    is_cleared_away: bool,
    /// Asked for only once the guest waits: most never do.
    cancelled: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

/// A guest that has ended.
struct Ended {
    result: Result<(), Failure>,
    left: Left,
}

/// What it held. The response's body goes with its store, and then looks whole: whoever reads it must know by then how the
/// guest ended.
struct Left {
    _store: Store<Guest>,
    _instance: Taken,
    _admitted: Admitted,
}

impl Running {
    /// Lets the guest end by itself, in a task of the container.
    fn finish(self) {
        let container = self.container.clone();
        container.host.handle.spawn(container.guests.track_future(async move {
            // Failures have been recorded, and nobody else waits for this one.
            let _ = tokio::time::timeout(FINISH_TIME, self).await;
        }));
    }
}

impl Future for Running {
    type Output = Result<(), Failure>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { container, work, is_cleared_away, cancelled, .. } = &mut *self;
        let background = &container.host.background;
        if let Poll::Ready(Ended { result, left }) = work.poll(background, cx) {
            *is_cleared_away = work.is_long();
            if *is_cleared_away {
                background.clear_away(left, container.grants.meter.clone());
            }
            return Poll::Ready(result);
        }
        let wait = || Box::pin(container.cancel.clone().cancelled_owned());
        cancelled.get_or_insert_with(wait).as_mut().poll(cx).map(|()| Err(Failure::Cancelled))
    }
}

/// A request body's error on its way to the guest.
struct IncomingError(BoxError);

impl From<IncomingError> for wasmtime_wasi_http::Error {
    fn from(IncomingError(error): IncomingError) -> Self {
        match error.downcast::<Self>() {
            Ok(error) => *error,
            Err(error) => Self::InternalError(Some(error.to_string())),
        }
    }
}

/// The container as the proxy calls it.
pub(super) struct Handler(pub(super) Arc<HttpContainer>);

impl HttpHandler for Handler {
    fn call(
        &self,
        caller: Caller,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, CallError>> {
        Box::pin(self.0.clone().serve(caller, request))
    }
}
