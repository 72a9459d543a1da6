//! What the adapters share: access to the backends, to the guest's handles, and streams of results.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use isopod_capabilities::{Capabilities, Reservation};
use wasmtime::component::{
    Accessor, Destination, FutureReader, Lift, Lower, Resource, StreamProducer, StreamReader, StreamResult,
    VecBuffer,
};
use wasmtime::error::Context as _;
use wasmtime::{Result, StoreContextMut};

use crate::wasi::guest::{Guest, HasGuest};

/// An `async` function's access to its guest.
pub(super) type Access = Accessor<Guest, HasGuest>;

/// The outer error traps; the inner one is the interface's own.
pub(super) type Outcome<T, E> = Result<Result<T, E>>;

/// A stream of items, and a future that says whether it is complete.
pub(super) type Streamed<T, E> = (StreamReader<T>, FutureReader<Result<(), E>>);

impl Guest {
    pub(super) fn capabilities(&self) -> Result<&Arc<Capabilities>> {
        self.grants.capabilities.as_ref().context("the component imports no capability")
    }

    /// Gives the guest a handle to what was opened.
    pub(super) fn push_opened<T: Send + 'static, E>(
        &mut self,
        opened: Result<T, impl Into<E>>,
    ) -> Outcome<Resource<T>, E> {
        match opened {
            Ok(value) => Ok(Ok(self.table.push(value)?)),
            Err(error) => Ok(Err(error.into())),
        }
    }

    pub(super) fn drop_handle<T: 'static>(&mut self, handle: Resource<T>) -> Result<()> {
        self.table.delete(handle)?;
        Ok(())
    }
}

pub(super) fn capabilities(access: &Access) -> Result<Arc<Capabilities>> {
    access.with(|mut guest| guest.get().capabilities().cloned())
}

pub(super) fn push_opened<T: Send + 'static, E>(
    access: &Access,
    opened: Result<T, impl Into<E>>,
) -> Outcome<Resource<T>, E> {
    access.with(|mut guest| guest.get().push_opened(opened))
}

/// Clones the target of a handle, so that it can be held across an `await`.
pub(super) fn cloned<T: Clone + 'static>(access: &Access, handle: &Resource<T>) -> Result<T> {
    access.with(|mut guest| Ok(guest.get().table.get(handle)?.clone()))
}

/// Converts a backend's error into the interface's.
pub(super) fn outcome<T, E>(result: Result<T, impl Into<E>>) -> Outcome<T, E> {
    Ok(result.map_err(Into::into))
}

/// Streams a result that is already in memory, or an error.
pub(super) fn stream<T, E>(
    access: &Access,
    result: Result<(Vec<T>, Reservation), E>,
) -> Result<Streamed<T, E>>
where
    T: Lift + Lower + Unpin + Send + Sync + 'static,
    E: Lift + Lower + Send + Sync + 'static,
{
    let (items, end) = match result {
        Ok((items, reservation)) => (Reserved { items, _reservation: Some(reservation) }, Ok(())),
        Err(error) => (Reserved { items: Vec::new(), _reservation: None }, Err(error)),
    };
    access.with(|mut guest| {
        let end = std::future::ready(Ok::<_, Infallible>(end));
        Ok((StreamReader::new(&mut guest, items)?, FutureReader::new(&mut guest, end)?))
    })
}

/// Items that count against the component's memory budget until their stream is read or dropped.
struct Reserved<T> {
    items: Vec<T>,
    _reservation: Option<Reservation>,
}

impl<T: Unpin + Send + Sync + 'static> StreamProducer<Guest> for Reserved<T> {
    type Item = T;
    type Buffer = VecBuffer<T>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: StoreContextMut<'a, Guest>,
        mut destination: Destination<'a, T, VecBuffer<T>>,
        _: bool,
    ) -> Poll<Result<StreamResult>> {
        // Wasmtime polls again only when the guest has read the whole buffer.
        let items = std::mem::take(&mut self.get_mut().items);
        let result = if items.is_empty() { StreamResult::Dropped } else { StreamResult::Completed };
        destination.set_buffer(items.into());
        Poll::Ready(Ok(result))
    }
}
