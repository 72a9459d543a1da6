//! An object that a guest writes. The guest may name its destination before or after it writes the body.
//!
//! Until there is a destination the body is buffered; from then on it streams. The object appears only when it is finished.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::backend::Chunks;
use crate::context::{Context, Reservation};

/// The buffer limit while there is no destination, and the maximum memory of an upload.
const MAX_BUFFER_BYTES: usize = 16 << 20;
/// With a destination, the guest waits while this much is buffered.
const WINDOW_BYTES: usize = 256 << 10;

#[derive(Default)]
struct State {
    buffer: Vec<u8>,
    written: usize,
    reservation: Option<Reservation>,
    has_destination: bool,
    /// Set once: the guest finished the body, or either side failed.
    end: Option<Result<(), String>>,
}

/// An object being written. Dropping it unfinished discards it.
pub struct Upload {
    body: UploadBody,
    is_body_taken: bool,
    /// The task outlives a dropped upload only to remove what it has written.
    task: Option<JoinHandle<Result<(), String>>>,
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

    pub(super) fn start<F>(&mut self, write: impl FnOnce(Chunks) -> F) -> Result<(), String>
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        if self.task.is_some() {
            return Err("this value already has a destination; create another outgoing-value".to_owned());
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
        match self.task.take() {
            Some(task) => task.await.map_err(|error| error.to_string())?,
            None => Err("the value has no destination; call write-data before finish".to_owned()),
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.body
            .end(Err("the outgoing-value was dropped without a call of finish, and is discarded".to_owned()));
    }
}

impl UploadBody {
    fn end(&self, end: Result<(), String>) {
        self.state.send_modify(|state| _ = state.end.get_or_insert(end));
    }

    /// Returns how many bytes may be written now.
    pub fn room(&self) -> Result<usize, String> {
        self.state.borrow().room()
    }

    /// Waits until [`Self::room`] is not 0.
    pub async fn ready(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.state.subscribe().wait_for(|state| state.room() != Ok(0)).await;
    }

    /// Appends to the body. A failure also fails the upload.
    pub fn write(&self, bytes: &[u8]) -> Result<(), String> {
        self.room()?;
        let mut result = Ok(());
        self.state.send_modify(|state| result = state.append(bytes, &self.context));
        result.inspect_err(|error| {
            self.context.report("blob store", error);
            self.end(Err(error.clone()));
        })
    }
}

impl State {
    fn room(&self) -> Result<usize, String> {
        match &self.end {
            Some(Ok(())) => Err("the value is finished".to_owned()),
            Some(Err(error)) => Err(error.clone()),
            None if self.has_destination && self.buffer.len() >= WINDOW_BYTES => Ok(0),
            None => Ok(WINDOW_BYTES),
        }
    }

    fn append(&mut self, bytes: &[u8], context: &Context) -> Result<(), String> {
        if self.buffer.len() + bytes.len() > MAX_BUFFER_BYTES {
            return Err(format!("call write-data before writing more than {} MiB", MAX_BUFFER_BYTES >> 20));
        }
        let more = context.reserve(bytes.len().min(MAX_BUFFER_BYTES.saturating_sub(self.written)));
        let more = more.map_err(|error| error.to_string())?;
        match &mut self.reservation {
            Some(reservation) => reservation.merge(more),
            None => self.reservation = Some(more),
        }
        self.written += bytes.len();
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}

async fn next_chunk(body: UploadBody) -> Result<Option<(Bytes, UploadBody)>, String> {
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
