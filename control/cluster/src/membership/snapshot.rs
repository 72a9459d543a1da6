//! Streams a snapshot of the store as a response body.

use std::io::{self, Write};

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use isopod_kubelet_client::body::{BoxError, ResponseBody};
use isopod_raft_store::Store;
use tokio::sync::mpsc;

/// Chunk size, and the maximum number of chunks queued for the client.
const PIECE_BYTES: usize = 256 << 10;
const PIECES_MAX: usize = 8;

/// Passes written bytes to the response body; blocks while the client is slow.
struct ChunkWriter {
    gathered: BytesMut,
    sender: mpsc::Sender<Result<Bytes, BoxError>>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.gathered.extend_from_slice(bytes);
        if self.gathered.len() >= PIECE_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        let piece = self.gathered.split().freeze();
        self.sender.blocking_send(Ok(piece)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Streams a state that includes every write acknowledged before the request. The response may be truncated, so the
/// receiver must verify the whole file.
pub(super) fn stream_snapshot(store: Store) -> Response<ResponseBody> {
    let (sender, pieces) = mpsc::channel(PIECES_MAX);
    let saving = async move {
        let into = ChunkWriter { gathered: BytesMut::new(), sender: sender.clone() };
        if let Err(error) = store.save(into).await {
            tracing::warn!(error = &error as &dyn std::error::Error, "failed to send a snapshot");
            // The client may have disconnected.
            sender.send(Err(error.into())).await.ok();
        }
    };
    // The body owns the work, so a client that disconnects ends it.
    let received = futures::stream::unfold(pieces, |mut pieces| async {
        let piece = pieces.recv().await?;
        Some((Some(piece), pieces))
    });
    let work = futures::stream::once(saving).map(|()| None);
    let both = futures::stream::select(received, work);
    let frames = both.filter_map(|piece| std::future::ready(piece.map(|piece| piece.map(Frame::data))));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let binary = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(header::CONTENT_TYPE, binary);
    response
}

#[cfg(test)]
mod tests {
    use isopod_raft_store::{Config, Op, Txn};
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn what_is_sent_is_a_snapshot_of_everything() {
        let directory = tempfile::tempdir().unwrap();
        let (store, driver) = Store::open(Config::new(directory.path().join("store"))).await.unwrap();
        let stop = CancellationToken::new();
        let running = tokio::spawn(driver.run(stop.clone()));
        for key in 0..20 {
            let value = vec![b'x'; 100_000];
            store.propose(Txn::of(vec![Op::Put(format!("/{key}").into(), value.into())])).await.unwrap();
        }
        let file = directory.path().join("file");
        let body = stream_snapshot(store.clone()).into_body().collect().await.unwrap().to_bytes();
        std::fs::write(&file, &body).unwrap();
        let saved = isopod_raft_store::inspect(&file).unwrap();
        assert_eq!((saved.keys, saved.revision), (20, store.snapshot().revision()));
        stop.cancel();
        running.await.unwrap().unwrap();
        // A snapshot fails without a leader to confirm that the state is current.
        assert!(stream_snapshot(store).into_body().collect().await.is_err());
    }
}
