//! The replicated data: its key layout, which is a stored format, and the reads of it.
//!
//! | key | value |
//! |---|---|
//! | `d/<namespace UID>/<store>/<key>` | the application's value |
//! | `u/<namespace UID>` | [`Usage`] of the namespace, while it has keys |
//! | `t` | [`Usage`] of all namespaces |
//! | `s/<16 bytes>` | the last request of a session, and its outcomes |
//! | `e` | the newest revision at which an evicted session was used, as a little-endian `u64` |
//!
//! Keys contain the namespace's UID and not its name, so a new namespace of the same name starts empty.

use bytes::Bytes;
use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::key_value::{MAX_BATCH_BYTES, MAX_BATCH_KEYS, Read, ReadResult, StoreSummary};
use k8s_openapi::ByteString;
use prost::Message;

pub(crate) const TOTAL: &[u8] = b"t";
pub(crate) const EVICTED: &[u8] = b"e";
pub(crate) const SESSIONS: &[u8] = b"s/";
const USAGE: &[u8] = b"u/";

/// Per-key overhead that counts against quotas: about the index's memory for one key.
const KEY_OVERHEAD_BYTES: u64 = 200;
/// No further read is added to a response once it has this many bytes.
pub(crate) const RESPONSE_BYTES: usize = 1 << 20;

/// Bytes that count against a quota.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Usage {
    #[prost(uint64, tag = "1")]
    pub(crate) bytes: u64,
    /// The name of the namespace; empty in the total.
    #[prost(string, tag = "2")]
    pub(crate) namespace: String,
}

impl Usage {
    pub(crate) fn read(state: &Snapshot, key: &[u8]) -> Usage {
        state.get(key).and_then(|entry| Usage::decode(&*entry.value).ok()).unwrap_or_default()
    }

    /// Every namespace that has keys, by UID.
    pub(crate) fn all(state: &Snapshot) -> impl Iterator<Item = (String, Usage)> {
        let uid = |key: &[u8]| String::from_utf8_lossy(&key[USAGE.len()..]).into_owned();
        state.range(&KeyRange::prefix(USAGE)).map(move |(key, _)| (uid(key), Usage::read(state, key)))
    }
}

pub(crate) fn usage_key(uid: &str) -> Bytes {
    join(USAGE, uid.as_bytes())
}

pub(crate) fn namespace_prefix(uid: &str) -> Bytes {
    format!("d/{uid}/").into()
}

pub(crate) fn store_prefix(uid: &str, store: &str) -> Bytes {
    format!("d/{uid}/{store}/").into()
}

pub(crate) fn join(prefix: &[u8], key: &[u8]) -> Bytes {
    [prefix, key].concat().into()
}

/// The bytes that an entry counts against quotas. `key` includes its prefix.
pub(crate) fn cost(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + KEY_OVERHEAD_BYTES
}

/// Performs reads on the store with this prefix until the response is large. Without a state, all stores are empty.
pub(crate) fn read(state: Option<&Snapshot>, prefix: &Bytes, reads: &[Read]) -> Vec<ReadResult> {
    let get = |key: &String| Some(&state?.get(&join(prefix, key.as_bytes()))?.value);
    let (mut results, mut bytes) = (Vec::with_capacity(reads.len()), 0);
    for read in reads {
        if bytes >= RESPONSE_BYTES {
            break;
        }
        results.push(match read {
            Read::Exists(key) => ReadResult::Exists(get(key).is_some()),
            Read::Get(keys) => {
                let values: Vec<_> = keys.iter().map(get).collect();
                let size: usize = values.iter().flatten().map(|value| value.len()).sum();
                if size > MAX_BATCH_BYTES {
                    ReadResult::TooLarge(size)
                } else {
                    bytes += size;
                    let copy = |value: Option<&Bytes>| value.map(|value| ByteString(value.to_vec()));
                    ReadResult::Values(values.into_iter().map(copy).collect())
                }
            }
            Read::List { after } => {
                let mut keys = state.map(|state| page(state, prefix, after.as_deref())).unwrap_or_default();
                let more = keys.len() > MAX_BATCH_KEYS;
                keys.truncate(MAX_BATCH_KEYS);
                bytes += keys.iter().map(|key| key.len() + size_of::<String>()).sum::<usize>();
                ReadResult::Page { keys, more }
            }
        });
    }
    results
}

/// The keys of one page, and the one after them.
fn page(state: &Snapshot, prefix: &Bytes, after: Option<&str>) -> Vec<String> {
    let mut range = KeyRange::prefix(prefix.clone());
    if let Some(after) = after {
        range.start = [&prefix[..], after.as_bytes(), b"\0"].concat().into();
    }
    let keys = state.range(&range).take(MAX_BATCH_KEYS + 1);
    keys.map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned()).collect()
}

/// One page of the stores of a namespace, and whether more follow. Walks all their keys.
pub(crate) fn stores(state: &Snapshot, uid: &str, after: Option<&str>) -> (Vec<StoreSummary>, bool) {
    let prefix = namespace_prefix(uid);
    let mut range = KeyRange::prefix(prefix.clone());
    if let Some(end) = after.and_then(|after| KeyRange::prefix(store_prefix(uid, after)).end) {
        range.start = end;
    }
    let mut stores: Vec<StoreSummary> = Vec::new();
    for (key, entry) in state.range(&range) {
        let name = key[prefix.len()..].split(|byte| *byte == b'/').next().unwrap_or_default();
        let used_bytes = cost(key, &entry.value);
        if let Some(store) = stores.last_mut().filter(|store| store.name.as_bytes() == name) {
            store.keys += 1;
            store.used_bytes += used_bytes;
        } else if stores.len() == MAX_BATCH_KEYS {
            return (stores, true);
        } else {
            stores.push(StoreSummary {
                name: String::from_utf8_lossy(name).into_owned(),
                keys: 1,
                used_bytes,
            });
        }
    }
    (stores, false)
}
