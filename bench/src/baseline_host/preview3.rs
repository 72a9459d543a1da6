//! The baseline host for components that export the HTTP handler of WASI 0.3.

use std::future::poll_fn;

use anyhow::Context as _;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::sync::oneshot;
use wasmtime::Store;
use wasmtime_wasi_http::p3::bindings::ServicePre;
use wasmtime_wasi_http::{WasiBody, WasiHttpView as _, p3};

use super::State;

/// Serves one request with a fresh instance in `store`.
pub(super) async fn handle(
    component: ServicePre<State>,
    mut store: Store<State>,
    request: Request<WasiBody>,
) -> anyhow::Result<Response<WasiBody>> {
    let (request, sent) = p3::Request::from_http(store.data_mut().http().hooks, request);
    let sent: super::Exchange = Box::new(sent);
    let (sender, receiver) = oneshot::channel();
    let task = tokio::spawn(async move {
        let service = component.instantiate_async(&mut store).await?;
        let work = store.run_concurrent(async |guest| {
            let response = service.handle(guest, request).await??;
            let response = guest.with(|guest| response.into_http(guest, Box::into_pin(sent)))?;
            // The body flows through the store, which therefore runs until the body is dropped.
            let (guard, dropped) = oneshot::channel::<()>();
            let holding_guard = move |error| {
                let _guard = &guard;
                error
            };
            let _ = sender.send(response.map(|body| body.map_err(holding_guard).boxed_unsync()));
            let _ = dropped.await;
            poll_fn(|cx| guest.poll_no_interesting_tasks(cx)).await;
            anyhow::Ok(())
        });
        work.await?
    });
    match receiver.await {
        Ok(response) => Ok(response),
        Err(_) => {
            task.await??;
            None.context("the guest sent no response")
        }
    }
}
