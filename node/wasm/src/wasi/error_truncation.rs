//! Truncates the error messages that a WASI 0.3 guest writes to `wasi:http` futures.
//!
//! The host keeps such a message until it is read, outside the memory limit. So every future from a guest is piped through one that
//! shortens it.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use isopod_spec::component::WASI3_VERSION;
use tokio::sync::oneshot;
use wasmtime::StoreContextMut;
use wasmtime::component::{
    Access, FutureConsumer, FutureReader, Lift, Linker, Lower, Resource, Source, StreamReader,
};
use wasmtime_wasi_http::p3::bindings::http::types::{
    DnsErrorPayload, ErrorCode, FieldSizePayload, Fields, HostRequestWithStore, HostResponseWithStore,
    Request, RequestOptions, Response, TlsAlertReceivedPayload,
};
use wasmtime_wasi_http::{WasiHttp, WasiHttpView as _};

use crate::wasi::guest::Guest;

/// The length to which messages are truncated. An instance can have tens of thousands of futures.
pub(crate) const TEXT_BYTES: usize = 256;

type Outcome<T> = FutureReader<Result<T, ErrorCode>>;
type Trailers = Outcome<Option<Resource<Fields>>>;
type Contents = Option<StreamReader<u8>>;

fn truncate(error: &mut ErrorCode) {
    if let ErrorCode::DnsError(DnsErrorPayload { rcode: Some(text), .. })
    | ErrorCode::TlsAlertReceived(TlsAlertReceivedPayload { alert_message: Some(text), .. })
    | ErrorCode::HttpRequestHeaderSize(Some(FieldSizePayload { field_name: Some(text), .. }))
    | ErrorCode::HttpRequestTrailerSize(FieldSizePayload { field_name: Some(text), .. })
    | ErrorCode::HttpResponseHeaderSize(FieldSizePayload { field_name: Some(text), .. })
    | ErrorCode::HttpResponseTrailerSize(FieldSizePayload { field_name: Some(text), .. })
    | ErrorCode::HttpResponseTransferCoding(Some(text))
    | ErrorCode::HttpResponseContentCoding(Some(text))
    | ErrorCode::InternalError(Some(text)) = error
    {
        *text = text[..text.floor_char_boundary(TEXT_BYTES)].to_owned();
    }
}

/// The success value of a future.
trait Success: Lift + Lower + Send + Sync + 'static {
    /// The handle that it owns.
    fn fields(&self) -> Option<u32>;
}

impl Success for () {
    fn fields(&self) -> Option<u32> {
        None
    }
}

impl Success for Option<Resource<Fields>> {
    fn fields(&self) -> Option<u32> {
        self.as_ref().map(Resource::rep)
    }
}

/// Forwards the value that the guest writes, truncated.
struct Truncating<T> {
    reader: Option<oneshot::Sender<Result<T, ErrorCode>>>,
    /// Signalled when the reader has the value, and closed if the reader is dropped. The write completes only then,
    /// because the instance may end right after it.
    passed: oneshot::Receiver<()>,
    /// Trailers in transit, which must be dropped here if the reader does not take them.
    fields: Option<u32>,
}

impl<T: Success> FutureConsumer<Guest> for Truncating<T> {
    type Item = Result<T, ErrorCode>;

    fn poll_consume(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut store: StoreContextMut<'_, Guest>,
        mut source: Source<'_, Self::Item>,
        finish: bool,
    ) -> Poll<wasmtime::Result<()>> {
        if let Some(reader) = self.reader.take() {
            let mut written = None;
            source.read(&mut store, &mut written)?;
            if let Some(mut written) = written {
                written.as_mut().err().into_iter().for_each(truncate);
                self.fields = written.as_ref().ok().and_then(T::fields);
                // A reader treats a missing value the same as this one.
                let says_nothing = written.is_ok() && self.fields.is_none();
                // The reader may have been dropped.
                let _ = reader.send(written);
                if says_nothing {
                    return Poll::Ready(Ok(()));
                }
            }
        }
        match (self.passed.poll_unpin(cx), self.fields) {
            (Poll::Pending, _) if !finish => return Poll::Pending,
            (Poll::Ready(Err(_)), Some(fields)) => {
                drop(store.data_mut().table.delete(Resource::<Fields>::new_own(fields))?)
            }
            _ => {}
        }
        Poll::Ready(Ok(()))
    }
}

/// Wraps a future so that its error message is truncated.
fn short<T: Success>(
    store: &mut StoreContextMut<'_, Guest>,
    outcome: Outcome<T>,
) -> wasmtime::Result<Outcome<T>> {
    let ((reader, written), (passing, passed)) = (oneshot::channel(), oneshot::channel());
    outcome.pipe(&mut *store, Truncating { reader: Some(reader), passed, fields: None })?;
    FutureReader::new(store, written.inspect(move |_| passing.send(()).unwrap_or_default()))
}

fn http(store: StoreContextMut<'_, Guest>) -> Access<'_, Guest, WasiHttp> {
    Access::<_, WasiHttp>::new(store, Guest::http)
}

/// Replaces all WASI 0.3 functions that take a future.
pub(crate) fn add_to_linker(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut types = linker.instance(&format!("wasi:http/types@{WASI3_VERSION}"))?;
    type NewRequest = (Resource<Fields>, Contents, Trailers, Option<Resource<RequestOptions>>);
    types.func_wrap(
        "[static]request.new",
        |mut store, (headers, contents, trailers, options): NewRequest| {
            let trailers = short(&mut store, trailers)?;
            Ok((HostRequestWithStore::new(http(store), headers, contents, trailers, options)?,))
        },
    )?;
    type NewResponse = (Resource<Fields>, Contents, Trailers);
    types.func_wrap("[static]response.new", |mut store, (headers, contents, trailers): NewResponse| {
        let trailers = short(&mut store, trailers)?;
        Ok((HostResponseWithStore::new(http(store), headers, contents, trailers)?,))
    })?;
    type Consumed<T> = (Resource<T>, Outcome<()>);
    types.func_wrap("[static]request.consume-body", |mut store, (request, outcome): Consumed<Request>| {
        let outcome = short(&mut store, outcome)?;
        Ok((HostRequestWithStore::consume_body(http(store), request, outcome)?,))
    })?;
    types.func_wrap("[static]response.consume-body", |mut store, (response, outcome): Consumed<Response>| {
        let outcome = short(&mut store, outcome)?;
        Ok((HostResponseWithStore::consume_body(http(store), response, outcome)?,))
    })
}
