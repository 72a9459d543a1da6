//! Passes one request to an instance, through `wasi:http` 0.2 or 0.3.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::{Request, Response, Uri, header, uri};
use http_body_util::BodyExt as _;
use isopod_node_net::body::Body;
use tokio::sync::oneshot;
use wasmtime::component::Accessor;
use wasmtime::{Engine, Store};
use wasmtime_wasi_http::p2::bindings::http::types::{ErrorCode, Scheme};
use wasmtime_wasi_http::p2::bindings::{Proxy, ProxyPre};
use wasmtime_wasi_http::p3::bindings::{Service, ServicePre};
use wasmtime_wasi_http::{WasiBody, WasiHttpView as _, p3};

use super::IncomingError;
use crate::wasi::guest::Guest;

/// The channel for a guest's response.
pub(super) type ResponseSender = oneshot::Sender<Result<Response<WasiBody>, ErrorCode>>;

/// An HTTP component, linked and ready to instantiate.
#[derive(Clone)]
pub(crate) enum Linked {
    /// It exports `wasi:http/incoming-handler@0.2`.
    P2(ProxyPre<Guest>),
    /// It exports `wasi:http/handler@0.3`.
    P3(ServicePre<Guest>),
}

impl Linked {
    pub(super) fn engine(&self) -> &Engine {
        match self {
            Self::P2(linked) => linked.engine(),
            Self::P3(linked) => linked.engine(),
        }
    }

    /// Handles one request with a fresh instance, including the work that the guest does after responding.
    pub(super) async fn handle_fresh(
        &self,
        store: &mut Store<Guest>,
        request: Request<Body>,
        sender: ResponseSender,
    ) -> wasmtime::Result<()> {
        match self {
            Self::P2(linked) => {
                let proxy = linked.instantiate_async(&mut *store).await?;
                handle_p2(&proxy, store, request, sender).await.map(drop)
            }
            Self::P3(linked) => {
                store.data_mut().outgoing.serve(&request);
                let service = linked.instantiate_async(&mut *store).await?;
                let work = store.run_concurrent(async |guests| {
                    let (is_read, gone) = oneshot::channel::<()>();
                    handle_p3(&service, guests, request, sender, is_read).await?;
                    // Streams and trailers that the guest only forwards need its store to run, even if the guest is
                    // idle.
                    let _ = gone.await;
                    poll_fn(|cx| guests.poll_no_interesting_tasks(cx)).await;
                    Ok(())
                });
                work.await?
            }
        }
    }
}

/// Handles a request with a WASI 0.2 instance, which is done with it on return. Returns false if it set no response;
/// the instance may then still hold `sender`, and must be dropped.
pub(super) async fn handle_p2(
    proxy: &Proxy,
    store: &mut Store<Guest>,
    request: Request<Body>,
    sender: ResponseSender,
) -> wasmtime::Result<bool> {
    let scheme = scheme(&request);
    store.data_mut().outgoing.serve(&request);
    let mut http = store.data_mut().http();
    let request = http.new_incoming_request(scheme, request.map(incoming))?;
    let has_responded = Arc::new(AtomicBool::new(false));
    let flag = has_responded.clone();
    let out = http.new_response_outparam_from_callback(move |response| {
        flag.store(true, Ordering::Relaxed);
        // The caller may have dropped the receiver.
        let _ = sender.send(response);
    })?;
    proxy.wasi_http_incoming_handler().call_handle(store, request, out).await?;
    Ok(has_responded.load(Ordering::Relaxed))
}

/// Handles a request with a WASI 0.3 instance. On return it may still be writing the body, which holds `kept` until it
/// is dropped.
pub(super) async fn handle_p3(
    service: &Service,
    guests: &Accessor<Guest>,
    request: Request<Body>,
    sender: ResponseSender,
    kept: impl Send + 'static,
) -> wasmtime::Result<()> {
    let request = with_whole_uri(request).map(incoming);
    let (request, sent) = guests.with(|mut guest| {
        let (request, sent) = p3::Request::from_http(guest.get().http().hooks, request);
        (request, Box::pin(sent) as Pin<Box<dyn Future<Output = _> + Send>>)
    });
    let response = match service.handle(guests, request).await? {
        Ok(response) => {
            let keeping = move |error| {
                let _kept = &kept;
                error
            };
            Ok(guests
                .with(|guest| response.into_http(guest, sent))?
                .map(|body| body.map_err(keeping).boxed_unsync()))
        }
        Err(code) => Err(ErrorCode::InternalError(Some(format!("{code:?}")))),
    };
    // The caller may have dropped the receiver.
    let _ = sender.send(response);
    Ok(())
}

fn scheme(request: &Request<Body>) -> Scheme {
    match request.uri().scheme() {
        Some(scheme) if *scheme == uri::Scheme::HTTPS => Scheme::Https,
        _ => Scheme::Http,
    }
}

fn incoming(body: Body) -> WasiBody {
    body.map_err(|error| IncomingError(error).into()).boxed_unsync()
}

/// Makes the URI absolute. A 0.3 guest gets authority and scheme only from the target, which in HTTP/1.1 is only a
/// path.
fn with_whole_uri(mut request: Request<Body>) -> Request<Body> {
    if request.uri().authority().is_none()
        && let Some(host) = request.headers().get(header::HOST).and_then(|host| host.to_str().ok())
    {
        let path = request.uri().path_and_query().map_or("/", uri::PathAndQuery::as_str);
        // The host is valid: requests with an invalid one were rejected earlier.
        if let Ok(whole) = Uri::builder().scheme("http").authority(host).path_and_query(path).build() {
            *request.uri_mut() = whole;
        }
    }
    request
}
