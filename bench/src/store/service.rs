//! Serves the etcd calls of [`super::messages`] from a store. This server exists only for the benchmarks.

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use isopod_raft_store::{MemberId, Op, Revision, Store, Txn};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::grpc::{self, decode, encode};
use super::messages::{
    self, KeyValue, MoveLeaderRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    StatusResponse,
};

const OK: HeaderValue = HeaderValue::from_static("0");
const UNAVAILABLE: HeaderValue = HeaderValue::from_static("14");

/// Serves until it is dropped.
pub(super) async fn serve(listener: TcpListener, store: Store) -> std::io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        while connections.try_join_next().is_some() {}
        // The client reports a failed connection.
        connections.spawn(serve_connection(stream, store.clone()));
    }
}

async fn serve_connection(stream: TcpStream, store: Store) -> anyhow::Result<()> {
    let mut connection = h2::server::Builder::new()
        .initial_connection_window_size(grpc::WINDOW_BYTES)
        .handshake(stream)
        .await?;
    let mut calls = JoinSet::new();
    while let Some((request, responder)) = connection.accept().await.transpose()? {
        while calls.try_join_next().is_some() {}
        calls.spawn(serve_call(request, responder, store.clone()));
    }
    Ok(())
}

async fn serve_call(
    mut request: Request<RecvStream>,
    mut responder: SendResponse<Bytes>,
    store: Store,
) -> anyhow::Result<()> {
    let frame = grpc::read_body(request.body_mut()).await?;
    let result = handle(&store, request.uri().path(), &frame).await;
    let head = Response::builder().header(CONTENT_TYPE, grpc::MEDIA_TYPE).body(())?;
    let mut stream = responder.send_response(head, false)?;
    let status = match result {
        Ok(frame) => stream.send_data(frame, false).map(|()| OK)?,
        Err(_) => UNAVAILABLE,
    };
    Ok(stream.send_trailers(HeaderMap::from_iter([(grpc::STATUS, status)]))?)
}

async fn handle(store: &Store, path: &str, frame: &[u8]) -> anyhow::Result<Bytes> {
    let header = |revision: Revision| {
        Some(ResponseHeader { member_id: store.id().0, revision: revision.0.cast_signed() })
    };
    Ok(match path {
        messages::PUT => {
            let PutRequest { key, value } = decode(frame)?;
            let response = store.propose(Txn::of(vec![Op::Put(key, value)])).await?;
            encode(&PutResponse { header: header(response.revision) })
        }
        messages::RANGE => {
            let RangeRequest { key } = decode(frame)?;
            let snapshot = store.linearizable().await?;
            let found = snapshot.get(&key).map(|entry| KeyValue {
                key: key.clone(),
                create_revision: entry.created.0.cast_signed(),
                mod_revision: entry.modified.0.cast_signed(),
                value: entry.value.clone(),
            });
            let count = i64::from(found.is_some());
            encode(&RangeResponse { header: header(snapshot.revision()), kvs: Vec::from_iter(found), count })
        }
        messages::STATUS => {
            let leader = store.leadership().borrow().leader.map_or(0, |leader| leader.0);
            encode(&StatusResponse { header: header(store.snapshot().revision()), leader })
        }
        messages::MOVE_LEADER => {
            let MoveLeaderRequest { target_id } = decode(frame)?;
            store.transfer_leadership(Some(MemberId(target_id))).await?;
            encode(&())
        }
        _ => anyhow::bail!("unknown method {path}"),
    })
}
