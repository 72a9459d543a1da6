//! The part of etcd's v3 API that the benchmarks use. Names and field numbers are those of `rpc.proto` and `kv.proto`.

use bytes::Bytes;
use prost::Message;

pub(super) const PUT: &str = "/etcdserverpb.KV/Put";
pub(super) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(super) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(super) const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";

#[derive(Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub(super) member_id: u64,
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(int64, tag = "2")]
    pub(super) create_revision: i64,
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) value: Bytes,
}

#[derive(Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: Bytes,
}

#[derive(Message)]
pub(super) struct PutResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
}

/// A linearizable read of one key.
#[derive(Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
}

#[derive(Message)]
pub(super) struct RangeResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
    #[prost(int64, tag = "4")]
    pub(super) count: i64,
}

#[derive(Message)]
pub(super) struct StatusResponse {
    #[prost(message, tag = "1")]
    pub(super) header: Option<ResponseHeader>,
    /// Zero if the member knows no leader.
    #[prost(uint64, tag = "4")]
    pub(super) leader: u64,
}

impl StatusResponse {
    /// The member that responded.
    pub(super) fn member_id(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.member_id)
    }
}

#[derive(Message)]
pub(super) struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    pub(super) target_id: u64,
}
