//! Keeps a request open to a member, so that the control plane detects this process's exit without waiting for the
//! Lease to expire.
//!
//! An API server that does not serve the path leaves the node with the Lease alone.

use std::time::Duration;

use http::{Request, StatusCode};
use http_body_util::BodyExt;
use kube::client::Body;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The first retry delay; it doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Maximum length of the response's first line.
const LINE_BYTES_MAX: usize = 256;

/// How a connection ended.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// It was open for a while.
    Lost,
    /// It could not be opened.
    Refused,
    /// The API does not support the endpoint.
    Unknown,
}

/// Maintains a connection until `shutdown` and publishes its number, or `None` while disconnected.
pub(super) async fn maintain(
    client: kube::Client,
    node: String,
    number_sender: watch::Sender<Option<String>>,
    shutdown: CancellationToken,
) {
    let mut failures: u32 = 1;
    loop {
        let ended = shutdown.run_until_cancelled(connect(&client, &node, &number_sender)).await;
        number_sender.send_if_modified(|number| number.take().is_some());
        match ended {
            Some(End::Lost) => failures = 1,
            Some(End::Refused) => failures = failures.saturating_add(1),
            Some(End::Unknown) => return shutdown.cancelled().await,
            None => return,
        }
        let wait = isopod_retry::exponential(RETRY_MIN, RETRY_MAX, failures);
        if shutdown.run_until_cancelled(tokio::time::sleep(wait)).await.is_none() {
            return;
        }
    }
}

async fn connect(client: &kube::Client, node: &str, number_sender: &watch::Sender<Option<String>>) -> End {
    let request = Request::get(format!("/isopod/v1/nodes/{node}/connection")).body(Body::empty());
    let Ok(request) = request else { return End::Unknown };
    let answer = match client.send(request).await {
        Ok(answer) if answer.status() == StatusCode::NOT_FOUND => return End::Unknown,
        Ok(answer) if answer.status().is_success() => answer,
        Ok(answer) => {
            tracing::debug!(status = %answer.status(), "the API rejected the node's presence connection");
            return End::Refused;
        }
        Err(error) => {
            tracing::debug!(error = isopod_retry::chain(&error), "the node's presence connection failed");
            return End::Refused;
        }
    };
    let mut body = Box::pin(answer.into_body());
    let mut line = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        let Ok(data) = frame.into_data() else { continue };
        if number_sender.borrow().is_some() {
            continue;
        }
        line.extend_from_slice(&data);
        if let Some(end) = line.iter().position(|byte| *byte == b'\n') {
            let number = String::from_utf8_lossy(&line[..end]).into_owned();
            number_sender.send_replace(Some(number));
        } else if line.len() > LINE_BYTES_MAX {
            return End::Unknown;
        }
    }
    End::Lost
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::StreamExt;
    use http::Response;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    /// An API that rejects the first request. Later responses begin with two chunks and end when the token is
    /// cancelled.
    fn client(cut: CancellationToken) -> kube::Client {
        let asked = Arc::new(AtomicU32::new(0));
        let service = tower::service_fn(move |_: Request<Body>| {
            let (turn, cut) = (asked.fetch_add(1, Ordering::Relaxed), cut.clone());
            async move {
                let pieces = ["num".to_owned(), format!("ber-{turn}\n")];
                let pieces = futures::stream::iter(
                    pieces.map(|piece| Ok::<_, Infallible>(Frame::data(bytes::Bytes::from(piece)))),
                );
                let rest = futures::stream::once(async move {
                    match turn {
                        1 => cut.cancelled().await,
                        _ => std::future::pending().await,
                    }
                });
                let body = StreamBody::new(pieces.chain(rest.filter_map(|()| std::future::ready(None))));
                let mut response = Response::new(body);
                if turn == 0 {
                    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                }
                Ok::<_, Infallible>(response)
            }
        });
        kube::Client::new(service, "default")
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_made_again_until_there_is_one_and_when_it_is_lost() {
        let (cut, stop) = (CancellationToken::new(), CancellationToken::new());
        let (number_sender, mut number) = watch::channel(None);
        let keeping = tokio::spawn(maintain(client(cut.clone()), "n".into(), number_sender, stop.clone()));
        let until = async |number: &mut watch::Receiver<Option<String>>, wanted: Option<&str>| {
            let changed = number.wait_for(|number| number.as_deref() == wanted);
            drop(tokio::time::timeout(Duration::from_secs(60), changed).await.expect("in time").unwrap());
        };
        until(&mut number, Some("number-1")).await;
        cut.cancel();
        until(&mut number, Some("number-2")).await;
        stop.cancel();
        keeping.await.unwrap();
        assert_eq!(*number.borrow(), None);
    }
}
