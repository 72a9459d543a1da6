//! Connections to a program that has a terminal.
//!
//! The daemon passes on what a terminal shows without frames. The library guesses at every read whether there are any, and
//! would take a program's bytes for a length to wait for. So these requests are made here.

use std::path::Path;
use std::time::Duration;

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::errors::Error as ApiError;
use bytes::Bytes;
use futures::StreamExt as _;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio_util::io::ReaderStream;

use super::CALL_SECONDS;
use super::attach::PIECE_BYTES;

/// Posts `body`, which is JSON or empty, to `path` of the daemon, and keeps the connection as the terminal's.
pub(super) async fn connect(
    socket: &Path,
    path: &str,
    body: &'static str,
) -> Result<AttachContainerResults, ApiError> {
    let request = Request::post(path)
        .header(HOST, "docker")
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .body(Full::new(Bytes::from_static(body.as_bytes())))?;
    let upgraded = tokio::time::timeout(Duration::from_secs(CALL_SECONDS), upgrade(socket, request)).await;
    let upgraded = upgraded.unwrap_or(Err(ApiError::RequestTimeoutError))?;
    let (output, input) = tokio::io::split(TokioIo::new(upgraded));
    let output = ReaderStream::with_capacity(output, PIECE_BYTES)
        .map(|piece| piece.map(|message| LogOutput::Console { message }).map_err(ApiError::from));
    Ok(AttachContainerResults { output: Box::pin(output), input: Box::pin(input) })
}

async fn upgrade(socket: &Path, request: Request<Full<Bytes>>) -> Result<Upgraded, ApiError> {
    let stream = UnixStream::connect(socket).await?;
    let (mut sender, connection) = http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await?;
    let answer = async move { upgraded(sender.send_request(request).await?).await };
    // The connection ends with the upgrade or with the sender; if it breaks, the answer says so.
    tokio::join!(answer, connection.with_upgrades()).0
}

async fn upgraded(response: Response<Incoming>) -> Result<Upgraded, ApiError> {
    let status = response.status();
    if status == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(hyper::upgrade::on(response).await?);
    }
    let said = response.into_body().collect().await?.to_bytes();
    let json: serde_json::Value = serde_json::from_slice(&said).unwrap_or_default();
    let message = json["message"].as_str().map_or_else(|| String::from_utf8_lossy(&said), Into::into);
    Err(ApiError::DockerResponseServerError { status_code: status.as_u16(), message: message.into_owned() })
}
