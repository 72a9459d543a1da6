//! An object that a guest writes. The guest may name its destination before or after it writes the body.
//!
//! Until there is a destination the body is buffered; from then on it streams. The object appears only when it is finished.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::backend::{Content, Error, MAX_BUFFER_BYTES};
use crate::context::{Context, Reservation};

/// With a destination, the guest waits while this much is buffered.
const WINDOW_BYTES: usize = 256 << 10;

#[derive(Default)]
struct State {
    buffer: Vec<u8>,
    written: usize,
    reservation: Option<Reservation>,
    has_destination: bool,
    /// Set once: the guest finished the body, or either side failed.
    end: Option<Result<(), Error>>,
}

/// An object being written. Dropping it unfinished discards it.
pub struct Upload {
    body: UploadBody,
    is_body_taken: bool,
    /// The task outlives a dropped upload only to remove what it has written.
    task: Option<JoinHandle<Result<(), Error>>>,
}

/// The writing end of an [`Upload`].
#[derive(Clone)]
pub struct UploadBody {
    state: watch::Sender<State>,
    context: Arc<Context>,
}

impl Upload {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self {
            body: UploadBody { state: watch::Sender::default(), context },
            is_body_taken: false,
            task: None,
        }
    }

    /// Returns the writing end; `None` after the first call.
    pub fn take_body(&mut self) -> Option<UploadBody> {
        (!std::mem::replace(&mut self.is_body_taken, true)).then(|| self.body.clone())
    }

    pub(super) fn start<F>(&mut self, write: impl FnOnce(Content) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        if self.task.is_some() {
            return Err(Error::Order("this value already has a destination; create another outgoing-value"));
        }
        self.body.state.send_modify(|state| state.has_destination = true);
        let (writing, body) =
            (write(stream::try_unfold(self.body.clone(), next_chunk).boxed()), self.body.clone());
        self.task =
            Some(tokio::spawn(
                async move { writing.await.inspect_err(|error| body.end(Err(error.clone()))) },
            ));
        Ok(())
    }

    /// Ends the body, and waits until the object is stored.
    pub async fn finish(mut self) -> Result<(), String> {
        self.body.end(Ok(()));
        let task = self
            .task
            .take()
            .ok_or(Error::Order("the value has no destination; call write-data before finish"))?;
        task.await.map_err(|error| error.to_string())?.map_err(String::from)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.body.end(Err(Error::Order(
            "the outgoing-value was dropped without a call of finish, and is discarded",
        )));
    }
}

impl UploadBody {
    fn end(&self, end: Result<(), Error>) {
        self.state.send_modify(|state| _ = state.end.get_or_insert(end));
    }

    /// Returns how many bytes may be written now.
    pub fn room(&self) -> Result<usize, String> {
        self.state.borrow().room().map_err(String::from)
    }

    /// Waits until [`Self::room`] is not 0.
    pub async fn ready(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.state.subscribe().wait_for(|state| !matches!(state.room(), Ok(0))).await;
    }

    /// Appends to the body. A failure also fails the upload.
    pub fn write(&self, bytes: &[u8]) -> Result<(), String> {
        self.room()?;
        let mut result = Ok(());
        self.state.send_modify(|state| result = state.append(bytes, &self.context));
        result.map_err(|error| {
            self.context.report("blob store", &error);
            self.end(Err(error.clone()));
            error.into()
        })
    }
}

impl State {
    fn room(&self) -> Result<usize, Error> {
        match &self.end {
            Some(Ok(())) => Err(Error::Order("the value is finished")),
            Some(Err(error)) => Err(error.clone()),
            None if self.has_destination && self.buffer.len() >= WINDOW_BYTES => Ok(0),
            None => Ok(WINDOW_BYTES),
        }
    }

    fn append(&mut self, bytes: &[u8], context: &Context) -> Result<(), Error> {
        if self.buffer.len() + bytes.len() > MAX_BUFFER_BYTES {
            return Err(Error::BufferFull);
        }
        let more = context.reserve(bytes.len().min(MAX_BUFFER_BYTES.saturating_sub(self.written)))?;
        match &mut self.reservation {
            Some(reservation) => reservation.merge(more),
            None => self.reservation = Some(more),
        }
        self.written += bytes.len();
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}

async fn next_chunk(body: UploadBody) -> Result<Option<(Bytes, UploadBody)>, Error> {
    let _ = body
        .state
        .subscribe()
        .wait_for(|state| state.buffer.len() >= WINDOW_BYTES || state.end.is_some())
        .await;
    let (mut chunk, mut end) = (Vec::new(), None);
    body.state.send_modify(|state| (chunk, end) = (std::mem::take(&mut state.buffer), state.end.clone()));
    end.transpose()?;
    Ok((!chunk.is_empty()).then(|| (chunk.into(), body)))
}
