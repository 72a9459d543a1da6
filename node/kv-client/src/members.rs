//! Sends one request to the members: failover, retries, and the ids that make a retried write apply at most once.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, header};
use isopod_capabilities::key_value::Error;
use isopod_retry::Backoff;
use isopod_spec::key_value::{
    Read, ReadRequest, ReadResponse, ReadResult, RequestId, VERSION_HEADER, Write, WriteRequest,
    WriteResponse, WriteResult,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

/// No attempt starts later than this after the first.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// Longer than a member waits for a leader, so that the member can report the cause.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(7);
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum idle sessions that are kept for reuse.
const MAX_IDLE_SESSIONS: usize = 64;

/// Sends a request to the member at this index, modulo the member count. The client starts with index 0. The error
/// describes what failed.
pub type Transport =
    Box<dyn Fn(usize, Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, String>> + Send + Sync>;

pub(crate) struct Members {
    transport: Transport,
    /// The member to try first.
    current: AtomicUsize,
    /// The last id of each session that has no request in flight.
    idle_sessions: Mutex<Vec<RequestId>>,
    /// The revision in the latest response to a write.
    revision: AtomicU64,
}

/// The attempts of one request.
struct Attempts {
    deadline: Instant,
    backoff: Backoff,
    /// One of them may have been applied.
    is_uncertain: bool,
}

enum Failure {
    /// Another attempt would fail too.
    Final(Error),
    Retry {
        cause: String,
        is_uncertain: bool,
    },
}

impl Attempts {
    fn new() -> Attempts {
        Attempts {
            deadline: Instant::now() + RETRY_FOR,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            is_uncertain: false,
        }
    }

    async fn wait(&mut self, cause: String) -> Result<(), Error> {
        if Instant::now() >= self.deadline {
            return Err(Error::Unavailable(cause));
        }
        tokio::time::sleep(self.backoff.next_delay().mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;

        Ok(())
    }
}

impl Members {
    pub(crate) fn new(transport: Transport) -> Members {
        let current = AtomicUsize::new(0);
        Members { transport, current, idle_sessions: Mutex::default(), revision: AtomicU64::new(0) }
    }

    pub(crate) async fn read(
        self: Arc<Self>,
        path: String,
        reads: Vec<Read>,
    ) -> Result<Vec<ReadResult>, Error> {
        let (mut request, mut results) = (ReadRequest { reads }, Vec::new());
        while !request.reads.is_empty() {
            let response: ReadResponse = self.post(&path, &request, &mut Attempts::new()).await?;
            if !(1..=request.reads.len()).contains(&response.results.len()) {
                return Err(Error::Unavailable("a member sent the wrong number of results".to_owned()));
            }
            request.reads.drain(..response.results.len());
            results.extend(response.results);
        }
        Ok(results)
    }

    pub(crate) async fn write(
        self: Arc<Self>,
        path: String,
        writes: Vec<Write>,
    ) -> Result<Vec<WriteResult>, Error> {
        let sessions = || self.idle_sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let last =
            sessions().pop().unwrap_or_else(|| RequestId { session: rand::random(), sequence: 0, since: 0 });
        let mut id =
            RequestId { sequence: last.sequence + 1, since: self.revision.load(Ordering::Relaxed), ..last };
        let (mut request, mut attempts) = (WriteRequest { id: None, writes }, Attempts::new());
        let results = loop {
            request.id = Some(id);
            let response: WriteResponse = match self.post(&path, &request, &mut attempts).await {
                Ok(response) => response,
                Err(error) => break Err(error),
            };
            self.revision.store(response.revision, Ordering::Relaxed);
            match response.results {
                Some(results) => break Ok(results),
                None if attempts.is_uncertain || Instant::now() >= attempts.deadline => {
                    break Err(Error::Unavailable("the result of the write is no longer known".to_owned()));
                }
                None => id.since = response.revision,
            }
        };
        let mut idle = sessions();
        if idle.len() < MAX_IDLE_SESSIONS {
            idle.push(id);
        }
        results
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        attempts: &mut Attempts,
    ) -> Result<T, Error> {
        let body =
            Bytes::from(serde_json::to_vec(body).expect("the wire types have only strings and numbers"));
        loop {
            let member = self.current.load(Ordering::Relaxed);
            match self.attempt(member, path, body.clone()).await {
                Ok(response) => return Ok(response),
                // The other errors guarantee that nothing was written.
                Err(Failure::Final(error)) if attempts.is_uncertain => {
                    return Err(Error::Unavailable(error.to_string()));
                }
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Retry { cause, is_uncertain }) => {
                    attempts.is_uncertain |= is_uncertain;
                    // Advance only once, however many requests saw this member fail.
                    let next = member.wrapping_add(1);
                    self.current.compare_exchange(member, next, Ordering::Relaxed, Ordering::Relaxed).ok();
                    attempts.wait(cause).await?;
                }
            }
        }
    }

    async fn attempt<T: DeserializeOwned>(
        &self,
        member: usize,
        path: &str,
        body: Bytes,
    ) -> Result<T, Failure> {
        let uncertain = |cause| Failure::Retry { cause, is_uncertain: true };
        let request = Request::post(path).header(header::CONTENT_TYPE, "application/json").body(body);
        let request = request.map_err(|error| Failure::Final(Error::Invalid(error.to_string())))?;
        let response = tokio::time::timeout(ATTEMPT_TIMEOUT, (self.transport)(member, request)).await;
        let response = response.unwrap_or_else(|_| Err(format!("no response within {ATTEMPT_TIMEOUT:?}")));
        let response = response.map_err(uncertain)?;
        let (code, has_api) = (response.status(), response.headers().contains_key(VERSION_HEADER));
        if code == StatusCode::OK {
            let decoded = serde_json::from_slice(response.body());
            return decoded.map_err(|error| uncertain(format!("cannot decode a member's response: {error}")));
        }
        let status: Status = serde_json::from_slice(response.body()).unwrap_or_default();
        let message = status.message.unwrap_or_else(|| code.to_string());
        Err(match code.as_u16() {
            403 | 404 if !has_api => {
                let cause =
                    "the members run release 0.1.0, which has no key-value store: upgrade them".to_owned();
                Failure::Retry { cause, is_uncertain: false }
            }
            401 | 403 | 404 => Failure::Final(Error::Denied(message)),
            400 | 413 => Failure::Final(Error::Invalid(message)),
            _ => {
                let was_refused = status.details.is_some_and(|details| details.retry_after_seconds.is_some());
                Failure::Retry { cause: message, is_uncertain: !was_refused }
            }
        })
    }
}
