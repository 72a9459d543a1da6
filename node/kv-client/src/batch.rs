//! Merges the calls that arrive while requests are in flight into the next request. A lone call is never delayed.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use isopod_capabilities::key_value::Error;
use isopod_spec::key_value::Size;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

/// Maximum requests in flight: while one waits for the disks, the next is in transit.
const MAX_IN_FLIGHT: usize = 2;
/// Capacity of the call queue; callers wait when it is full.
const MAX_QUEUED: usize = 1024;
/// Calls are merged up to this size, which fits into a request body however its keys are escaped.
const MAX_MERGED_BYTES: usize = 1 << 20;
/// The timeout of a call, including queueing and all retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

struct Call<O, R> {
    operation: O,
    size: Size,
    reply: oneshot::Sender<Result<R, Error>>,
}

pub(crate) struct Batcher<O, R> {
    queue: mpsc::Sender<Call<O, R>>,
    _task: AbortOnDropHandle<()>,
}

impl<O: Send + 'static, R: Send + 'static> Batcher<O, R> {
    /// `send` returns one result for each operation.
    pub(crate) fn spawn<F>(runtime: &Handle, send: impl Fn(Vec<O>) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
    {
        let (queue, calls) = mpsc::channel(MAX_QUEUED);
        Batcher { queue, _task: AbortOnDropHandle::new(runtime.spawn(run(calls, send))) }
    }

    pub(crate) async fn call(&self, operation: O, size: Size) -> Result<R, Error> {
        let (reply, result) = oneshot::channel();
        let call = async {
            self.queue.send(Call { operation, size, reply }).await.ok()?;
            result.await.ok()
        };
        match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Some(result)) => result,
            Ok(None) => Err(Error::Unavailable("the request was abandoned".to_owned())),
            Err(_) => Err(Error::Unavailable(format!("no member responded within {CALL_TIMEOUT:?}"))),
        }
    }
}

async fn run<O, R, F>(mut calls: mpsc::Receiver<Call<O, R>>, send: impl Fn(Vec<O>) -> F)
where
    F: Future<Output = Result<Vec<R>, Error>>,
{
    let mut in_flight = FuturesUnordered::new();
    // A call that did not fit into the previous batch.
    let mut overflow = None;
    loop {
        let next = async {
            match overflow.take() {
                Some(call) => Some(call),
                None => calls.recv().await,
            }
        };
        // Cancel-safe: `next` takes a call only when it completes.
        let mut next = tokio::select! {
            Some(()) = in_flight.next() => continue,
            call = next, if in_flight.len() < MAX_IN_FLIGHT => call,
        };
        if next.is_none() {
            return;
        }
        let (mut operations, mut replies, mut total) = (Vec::new(), Vec::new(), Size::default());
        while let Some(call) = next {
            match total.plus(call.size) {
                _ if call.reply.is_closed() => {}
                Ok(size) if operations.is_empty() || size.bytes() <= MAX_MERGED_BYTES => {
                    total = size;
                    operations.push(call.operation);
                    replies.push(call.reply);
                }
                _ => {
                    overflow = Some(call);
                    break;
                }
            }
            next = calls.try_recv().ok();
        }
        if !operations.is_empty() {
            in_flight.push(deliver(send(operations), replies));
        }
    }
}

async fn deliver<R>(
    results: impl Future<Output = Result<Vec<R>, Error>>,
    replies: Vec<oneshot::Sender<Result<R, Error>>>,
) {
    match results.await {
        Ok(results) => {
            replies.into_iter().zip(results).for_each(|(reply, result)| drop(reply.send(Ok(result))))
        }
        Err(error) => replies.into_iter().for_each(|reply| drop(reply.send(Err(error.clone())))),
    }
}
