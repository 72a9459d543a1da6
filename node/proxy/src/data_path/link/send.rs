//! The sending end of the link: requests, connections and UDP sessions to a pod of another node.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use h2::client::ResponseFuture;
use h2::{Reason, SendStream};
use http::header::EXPECT;
use http::{Request, Response, Version};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use isopod_node_net::body::{Body, BoxError, empty_body};
use isopod_node_net::udp_relay::Upstream;
use isopod_node_policy::{Attempt, Origin};
use tokio_util::task::AbortOnDropHandle;

use super::body::{Inbound, Replay, send_body, send_frame};
use super::peer::{Lease, Peer};
use super::protocol::{Envelope, HEADER, Kind, REPLAY_BYTES, Refusal};
use super::tunnel::Tunnel;
use crate::data_path::remote::{ConnectError, Failed};

/// How long a peer that responds to pings may take to connect to its pod.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Peer {
    /// Sends a request to a `wasi:http` pod. A request that the pod did not accept is returned intact.
    pub(crate) async fn request(
        self: &Arc<Self>,
        envelope: Envelope,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failed> {
        let (head, rest) = request.into_parts();
        let mut copy = Request::new(());
        *copy.method_mut() = head.method.clone();
        *copy.uri_mut() = head.uri.clone();
        *copy.headers_mut() = head.headers.clone();
        // Lets h2 send a URI without a scheme.
        *copy.version_mut() = Version::HTTP_11;
        let budget = if head.headers.contains_key(EXPECT) { 0 } else { REPLAY_BYTES };
        let unsent = |body: Replay, error| {
            Failed::Connect(Box::new(Request::from_parts(head, body.boxed_unsync())), error)
        };
        let mut body = Replay { sent: VecDeque::new(), rest };
        let is_empty = body.is_end_stream();
        let (mut response, mut stream, lease) = match self.begin(Kind::Http, envelope, copy, is_empty).await {
            Ok(begun) => begun,
            Err(error) => return Err(unsent(body, error)),
        };
        let progress = match is_empty {
            true => Progress::Complete,
            false => send_start(&mut body, budget, &mut stream, &mut response).await.map_err(Failed::Lost)?,
        };
        let upload = |body: Replay, stream| {
            let sending = self.dialer.close.clone().run_until_cancelled_owned(send_body(body.rest, stream));
            AbortOnDropHandle::new(self.dialer.tasks.spawn(sending))
        };
        let (response, upload) = if progress == Progress::Taken {
            let upload = upload(body, stream);
            (response.await.map_err(|error| Failed::Lost(error.into()))?, Some(upload))
        } else {
            let response = match response.await {
                Ok(response) => response,
                Err(error) if is_unprocessed(&error) => return Err(unsent(body, self.failed(&error))),
                Err(error) => return Err(Failed::Lost(error.into())),
            };
            if let Some(refusal) = Refusal::of(&response) {
                return Err(unsent(body, self.refused(refusal, Kind::Http, envelope)));
            }
            (response, (progress == Progress::Responded).then(|| upload(body, stream)))
        };
        // A pod may read its request after it has responded. The upload ends with the stream.
        drop(upload.map(AbortOnDropHandle::detach));
        let (mut head, stream) = response.into_parts();
        head.version = Version::HTTP_11;
        let body = Inbound::new(stream, &head.headers, Some(lease)).into_body();
        Ok(Response::from_parts(head, body))
    }

    /// Opens a TCP connection to a pod.
    pub(crate) async fn connect(self: &Arc<Self>, envelope: Envelope) -> Result<Tunnel, ConnectError> {
        self.tunnel(Kind::Tcp, envelope).await
    }

    /// Opens a UDP session with a pod. It ends when the pod refuses a datagram or the peer goes down.
    pub(crate) fn datagrams(self: Arc<Self>, envelope: Envelope) -> Upstream {
        Upstream::relayed(move |mut outgoing, replies| async move {
            let tunnel = self.tunnel(Kind::Udp, envelope).await.map_err(io::Error::other)?;
            let (mut sink, mut stream) = tunnel.datagrams().split::<Bytes>();
            let send = async {
                while let Some(datagram) = outgoing.recv().await {
                    sink.send(datagram).await?;
                }
                Ok(())
            };
            let receive = async {
                while let Some(datagram) = stream.next().await {
                    replies.send(&datagram?).await;
                }
                Ok(())
            };
            tokio::select! {
                ended = send => ended,
                ended = receive => ended,
                failure = self.next_failure() => Err(io::Error::other(failure.to_string())),
            }
        })
    }

    async fn tunnel(self: &Arc<Self>, kind: Kind, envelope: Envelope) -> Result<Tunnel, ConnectError> {
        let request =
            Request::connect(envelope.destination.to_string()).body(()).map_err(io::Error::other)?;
        let (response, send, lease) = self.begin(kind, envelope, request, false).await?;
        let response = tokio::select! {
            biased;
            response = response => response.map_err(|error| self.failed(&error))?,
            failure = self.next_failure() => return Err(ConnectError::Link(failure)),
            () = tokio::time::sleep(CONNECT_TIMEOUT) => return Err(ConnectError::Timeout),
        };
        match Refusal::of(&response) {
            Some(refusal) => Err(self.refused(refusal, kind, envelope)),
            None => Ok(Tunnel::new(send, response.into_body(), Some(lease))),
        }
    }

    async fn begin(
        self: &Arc<Self>,
        kind: Kind,
        envelope: Envelope,
        mut request: Request<()>,
        is_complete: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>, Lease), ConnectError> {
        let identity = self.dialer.policy.identity(envelope.source);
        let header =
            envelope.encode(kind, identity.as_deref().unwrap_or_default()).map_err(io::Error::other)?;
        request.headers_mut().try_insert(HEADER, header).map_err(io::Error::other)?;
        let lease = self.lease(kind).await.map_err(ConnectError::Link)?;
        let mut sender = lease.sender.clone().ready().await.map_err(|error| {
            lease.is_usable.store(false, Ordering::Relaxed);
            self.failed(&error)
        })?;
        let (response, stream) =
            sender.send_request(request, is_complete).map_err(|error| self.failed(&error))?;
        Ok((response, stream, lease))
    }

    fn failed(&self, error: &h2::Error) -> ConnectError {
        ConnectError::Link(format!("the link to node {} failed: {error}", self.name).into())
    }

    fn refused(&self, refusal: Refusal, kind: Kind, envelope: Envelope) -> ConnectError {
        match refusal {
            Refusal::Denied(denied) => {
                let (from, to) = (Origin::Pod(envelope.source), envelope.destination);
                self.dialer.policy.record(Attempt { from, to, protocol: kind.protocol() }, denied);
                ConnectError::Denied(denied)
            }
            Refusal::Unavailable => ConnectError::Unavailable,
            Refusal::HttpOnly => ConnectError::HttpOnly,
            Refusal::Closed => ConnectError::Io(io::ErrorKind::ConnectionRefused.into()),
            Refusal::Forbidden => ConnectError::Link(
                format!("node {} does not accept this traffic; check that both nodes are registered and reach the API", self.name).into(),
            ),
        }
    }
}

/// Whether the peer guarantees that it did not act on the stream (RFC 9113 §8.7).
fn is_unprocessed(error: &h2::Error) -> bool {
    let expected = if error.is_go_away() { Reason::NO_ERROR } else { Reason::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(expected)
}

/// How sending the start of a request body ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The whole body was sent.
    Complete,
    /// The pod has begun to read it.
    Taken,
    /// The final response or an error has arrived.
    Responded,
}

/// Sends at most about `budget` bytes of the body, and buffers them for a retry.
async fn send_start(
    body: &mut Replay,
    mut budget: usize,
    stream: &mut SendStream<Bytes>,
    response: &mut ResponseFuture,
) -> Result<Progress, BoxError> {
    loop {
        // Cancel-safe: neither branch consumes anything without returning it.
        let frame = tokio::select! {
            biased;
            interim = poll_fn(|cx| response.poll_informational(cx)) => {
                return Ok(if matches!(interim, Some(Ok(_))) { Progress::Taken } else { Progress::Responded });
            }
            frame = body.rest.frame(), if budget > 0 => frame.transpose()?,
        };
        let data = frame.as_ref().and_then(Frame::data_ref);
        let is_last = data.is_none() || body.rest.is_end_stream();
        budget = budget.saturating_sub(data.map_or(0, Bytes::len));
        body.sent.extend(data.filter(|data| !data.is_empty()).cloned().map(Frame::data));
        body.sent.extend(frame.as_ref().and_then(Frame::trailers_ref).cloned().map(Frame::trailers));
        if send_frame(stream, frame, is_last).is_err() {
            // If the peer has not closed the stream already, this makes the response fail.
            stream.send_reset(Reason::INTERNAL_ERROR);
        }
        if is_last {
            body.rest = empty_body();
            return Ok(Progress::Complete);
        }
    }
}
