//! The baseline host with reused instances, through the handler that `wasmtime-wasi-http` provides for that.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use wasmtime::component::GuestTaskId;
use wasmtime::{Store, StoreContextMut};
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::handler::{
    HandlerState, Instance, ProxyHandler, ShouldAccept, WorkerExpiration, WorkerState, WorkerStatus,
};

use super::{BaselineHost, State};
use crate::workload::{REUSED_AT_A_TIME, REUSED_REQUESTS};

/// The handler's source of instances.
pub(crate) struct Source(Arc<BaselineHost>);

/// Instance lifetime policy: a fixed number of requests, with no time limit.
pub(crate) struct Life;

/// Returns a handler that serves `host` with reused instances.
pub(super) fn handler(host: Arc<BaselineHost>) -> ProxyHandler<Source> {
    ProxyHandler::new(Source(host))
}

impl HandlerState for Source {
    type StoreData = State;
    type WorkerExpiration = Life;
    type WorkerState = Life;

    async fn instantiate(&self) -> wasmtime::Result<Instance<State, Life, Life>> {
        let mut store = self.0.store();
        let proxy = self.0.component.instantiate_async(&mut store).await?;
        Ok(Instance { store, proxy, view: State::http, expiration: Life, state: Life })
    }
}

impl WorkerExpiration for Life {
    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>, _: WorkerStatus, _: Instant) -> Poll<()> {
        Poll::Pending
    }
}

impl WorkerState for Life {
    type StoreData = State;
    type RequestData = ();

    fn should_accept_request(&self, concurrent_count: usize, total_count: usize) -> ShouldAccept {
        match () {
            () if total_count >= REUSED_REQUESTS => ShouldAccept::Never,
            () if concurrent_count >= REUSED_AT_A_TIME => ShouldAccept::No,
            () => ShouldAccept::Yes,
        }
    }

    fn on_request_start(
        &self,
        _: StoreContextMut<'_, State>,
        (): (),
        _: GuestTaskId,
    ) -> Pin<Box<dyn Future<Output = ()> + Send + Sync>> {
        Box::pin(pending())
    }

    fn drop(&self, store: Store<State>, _: wasmtime::Result<()>) {
        drop(store);
    }
}
