//! Attaches to, and reads the log of, containers that have a TTY, without bollard.
//!
//! The daemon does not frame TTY output. bollard guesses at every read whether there are frames, and may take a
//! program's bytes for a length. It also buffers a whole log line, however long.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::errors::Error as ApiError;
use bytes::{Buf as _, Bytes, BytesMut};
use futures::stream::{self, BoxStream, Fuse};
use futures::{StreamExt as _, TryFutureExt as _};
use http::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyDataStream, BodyExt as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use isopod_http::Body;
use tokio::net::UnixStream;
use tokio_util::io::ReaderStream;

use crate::CALL_SECONDS;

/// The size of the buffer for reading the daemon's output.
pub(crate) const PIECE_BYTES: usize = 32 << 10;
/// The daemon splits longer lines into parts.
const LINE_BYTES: usize = 16 * 1024;
/// Maximum size of a part, allowing for the daemon replacing each invalid UTF-8 byte with three bytes.
const RECORD_BYTES: usize = 4 * LINE_BYTES;
/// Maximum length of a record's timestamp.
const STAMP_BYTES: usize = 64;

/// The daemon's response to a log request.
struct Log {
    body: Fuse<BodyDataStream<Body>>,
    /// Always starts at a record boundary.
    unread: BytesMut,
}

/// Posts `body`, which is JSON or empty, to the daemon's `path`, and upgrades the connection to the terminal's stream.
pub(crate) async fn connect(
    socket: &Path,
    path: &str,
    body: &'static str,
) -> Result<AttachContainerResults, ApiError> {
    let request = Request::post(path)
        .header(HOST, "docker")
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .body(isopod_http::full(body))?;
    let upgraded = in_time(upgrade(socket, request)).await?;
    let (output, input) = tokio::io::split(TokioIo::new(upgraded));
    let output = ReaderStream::with_capacity(output, PIECE_BYTES)
        .map(|piece| piece.map(|message| LogOutput::Console { message }).map_err(ApiError::from));
    Ok(AttachContainerResults { output: Box::pin(output), input: Box::pin(input) })
}

async fn upgrade(socket: &Path, request: Request<Body>) -> Result<Upgraded, ApiError> {
    Ok(hyper::upgrade::on(send(socket, request, StatusCode::SWITCHING_PROTOCOLS).await?).await?)
}

/// Returns the response if it has this status, or else the daemon's error.
async fn send(socket: &Path, request: Request<Body>, wanted: StatusCode) -> Result<Response<Body>, ApiError> {
    let response = isopod_http::exchange(Box::new(UnixStream::connect(socket).await?), request).await?;
    let status = response.status();
    if status == wanted {
        return Ok(response);
    }
    let body = isopod_http::read(response.into_body(), RECORD_BYTES).await.map_err(io::Error::other)?;
    let json: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = json["message"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
    Err(ApiError::DockerResponseServerError { status_code: status.as_u16(), message: message.into_owned() })
}

async fn in_time<T>(call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let outcome = tokio::time::timeout(Duration::from_secs(CALL_SECONDS), call).await;
    outcome.unwrap_or(Err(ApiError::RequestTimeoutError))
}

/// Follows a container's log, starting at the second `since`. Each chunk is a line or part of a long one, and starts
/// with its timestamp.
pub(crate) fn log(socket: PathBuf, id: &str, since: i32) -> BoxStream<'static, Result<LogOutput, ApiError>> {
    let query = format!("follow=true&stdout=true&stderr=true&timestamps=true&tail=all&since={since}");
    let opened = in_time(Log::open(socket, format!("/containers/{id}/logs?{query}")));
    opened.map_ok(|log| stream::try_unfold(log, Log::read)).try_flatten_stream().boxed()
}

impl Log {
    async fn open(socket: PathBuf, path: String) -> Result<Self, ApiError> {
        let request = Request::get(path).header(HOST, "docker").body(Body::default())?;
        let body = send(&socket, request, StatusCode::OK).await?.into_body().into_data_stream().fuse();
        Ok(Self { body, unread: BytesMut::new() })
    }

    async fn read(mut self) -> Result<Option<(LogOutput, Self)>, ApiError> {
        let message = loop {
            if let Some(record) = take_record(&mut self.unread) {
                break record;
            }
            match self.body.next().await.transpose().map_err(io::Error::other)? {
                Some(more) => self.unread.extend_from_slice(&more),
                None if self.unread.is_empty() => return Ok(None),
                // The last record needs no newline. If the daemon disconnected, it is sent again.
                None => break self.unread.split().freeze(),
            }
        };
        Ok(Some((LogOutput::StdOut { message }, self)))
    }
}

/// Takes the first record, if it is complete. It ends at a newline or where its timestamp repeats, since the daemon
/// prefixes each part of a line with the same one.
fn take_record(unread: &mut BytesMut) -> Option<Bytes> {
    let seen = &unread[..unread.len().min(RECORD_BYTES)];
    let line_end = seen.iter().position(|byte| *byte == b'\n').map(|at| at + 1);
    let seen = &seen[..line_end.unwrap_or(seen.len())];
    let stamp_bytes = seen.iter().take(STAMP_BYTES).position(|byte| *byte == b' ').unwrap_or(0) + 1;
    let (stamp, least) = (seen.get(..stamp_bytes)?, stamp_bytes + LINE_BYTES);
    let part_end = seen.windows(stamp_bytes).skip(least).position(|bytes| bytes == stamp);
    if let Some(end) = part_end.map(|more| least + more).or(line_end) {
        return Some(unread.split_to(end).freeze());
    }
    if seen.len() < RECORD_BYTES {
        return None;
    }
    // Records were lost, or have different timestamps. The remainder gets the same timestamp.
    let record = Bytes::copy_from_slice(seen);
    unread.advance(RECORD_BYTES - stamp_bytes);
    unread[..stamp_bytes].copy_from_slice(&record[..stamp_bytes]);
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: &str = "2026-01-01T00:00:00.500000000Z ";

    /// Returns the records of a log that arrives in chunks of `size` bytes, and the remainder.
    fn records(log: &str, size: usize) -> (Vec<Bytes>, BytesMut) {
        let (mut records, mut unread) = (Vec::new(), BytesMut::new());
        for piece in log.as_bytes().chunks(size) {
            unread.extend_from_slice(piece);
            records.extend(std::iter::from_fn(|| take_record(&mut unread)));
        }
        (records, unread)
    }

    #[test]
    fn a_log_is_cut_into_the_records_of_the_daemon() {
        let full = "a".repeat(LINE_BYTES);
        let (cut, quoted) = (format!("{}\u{fffd}", &full[1..]), format!("{STAMP}\n"));
        let sent = ["a b\n", &quoted, &full, "\n", &cut, &full, "end"].map(|part| format!("{STAMP}{part}"));
        for size in [29, LINE_BYTES, usize::MAX] {
            let (records, left) = records(&sent.concat(), size);
            assert_eq!(records, sent[..6], "{size}");
            assert_eq!(left, sent[6]);
        }
    }

    #[test]
    fn a_line_in_which_no_time_stands_again_is_cut_too() {
        let full = format!("{STAMP}{}", "a".repeat(RECORD_BYTES - STAMP.len()));
        let (records, left) = records(&format!("{full}rest"), LINE_BYTES);
        assert_eq!(records, [full]);
        assert_eq!(left, format!("{STAMP}rest"));
    }
}
