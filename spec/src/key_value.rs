//! The HTTP API of the built-in key-value store: paths, JSON bodies and limits, shared by members, nodes and the CLI.
//!
//! A request carries a list of operations on one store. Each operation is atomic and has its own result. Values are
//! base64. Errors that concern the whole request are `Status` objects; after one with `retryAfterSeconds` nothing was written.

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

/// The resource by which roles name stores, in the API group `isopod.dev`.
pub const RESOURCE: &str = "keyvaluestores";
/// The header on every response of this API. A response without it comes from a release that lacks the API.
pub const VERSION_HEADER: &str = "isopod-key-value";
/// POST a [`RecoverRequest`] here to replace a Raft group that has lost its quorum for good.
pub const RECOVER_PATH: &str = "/isopod/v1/keyvaluestores/recover";

/// Annotation of a namespace: the quota of its stores, as a quantity such as `256Mi`.
pub const QUOTA_ANNOTATION: &str = "isopod.dev/key-value-quota";
/// Annotation of the namespace `kube-system`: the quota of all namespaces together.
pub const TOTAL_QUOTA_ANNOTATION: &str = "isopod.dev/key-value-total-quota";

/// The longest store name: a kind, a dot and an object name.
pub const MAX_NAME_BYTES: usize = 320;
/// The longest key.
pub const MAX_KEY_BYTES: usize = 1024;
/// The largest value.
pub const MAX_VALUE_BYTES: usize = 1 << 20;
/// The most keys in one request, and in one page of a listing.
pub const MAX_BATCH_KEYS: usize = 1000;
/// The most bytes of keys and values in one request, and of values in the result of one read.
pub const MAX_BATCH_BYTES: usize = 4 << 20;

/// GET returns a [`StoreList`]; `?after=NAME` continues it. Needs the verb `list`.
pub fn stores_path(namespace: &str) -> String {
    format!("/isopod/v1/namespaces/{namespace}/{RESOURCE}")
}

/// POST a [`ReadRequest`] here. Needs the verb `get`.
pub fn read_path(namespace: &str, store: &str) -> String {
    format!("{}/{store}/read", stores_path(namespace))
}

/// POST a [`WriteRequest`] here. Needs the verb `update`.
pub fn write_path(namespace: &str, store: &str) -> String {
    format!("{}/{store}/write", stores_path(namespace))
}

/// Input that breaks a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Invalid {
    /// The name cannot be that of a store.
    #[error(
        "invalid store name {0:?}: use up to {MAX_NAME_BYTES} letters, digits, '-', '_' and '.', not starting with '.'"
    )]
    Name(String),
    /// A key is too long.
    #[error("key has {0} bytes, the limit is {MAX_KEY_BYTES}")]
    Key(usize),
    /// A value is too large.
    #[error("value has {0} bytes, the limit is {MAX_VALUE_BYTES}: split it, or use a Redis or blob store")]
    Value(usize),
    /// A batch has too many keys.
    #[error("batch has {0} keys, the limit is {MAX_BATCH_KEYS}: split it")]
    BatchKeys(usize),
    /// A batch has too many bytes.
    #[error("batch has {0} bytes, the limit is {MAX_BATCH_BYTES}: split it")]
    BatchBytes(usize),
}

/// Checks a store name. A valid one needs no escaping in a path.
pub fn check_name(name: &str) -> Result<(), Invalid> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_valid =
        (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_allowed);
    if is_valid { Ok(()) } else { Err(Invalid::Name(name.chars().take(MAX_NAME_BYTES).collect())) }
}

/// The size of operations, as counted against the limits of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    keys: usize,
    bytes: usize,
}

impl Size {
    /// The size of both together, if that fits into one request.
    pub fn plus(self, other: Size) -> Result<Size, Invalid> {
        match (self.keys + other.keys, self.bytes + other.bytes) {
            (keys, _) if keys > MAX_BATCH_KEYS => Err(Invalid::BatchKeys(keys)),
            (_, bytes) if bytes > MAX_BATCH_BYTES => Err(Invalid::BatchBytes(bytes)),
            (keys, bytes) => Ok(Size { keys, bytes }),
        }
    }

    /// Bytes of keys and values.
    pub fn bytes(self) -> usize {
        self.bytes
    }

    /// An operation without keys counts as one, which bounds the number of operations in a request.
    fn of<'a>(
        keys: impl IntoIterator<Item = &'a String>,
        values: impl IntoIterator<Item = &'a ByteString>,
    ) -> Result<Size, Invalid> {
        let mut size = Size::default();
        for key in keys {
            if key.len() > MAX_KEY_BYTES {
                return Err(Invalid::Key(key.len()));
            }
            size = Size { keys: size.keys + 1, bytes: size.bytes + key.len() };
        }
        for ByteString(value) in values {
            if value.len() > MAX_VALUE_BYTES {
                return Err(Invalid::Value(value.len()));
            }
            size.bytes += value.len();
        }
        size.plus(Size { keys: usize::from(size.keys == 0), bytes: 0 })
    }
}

/// Reads from one state, which has every write acknowledged before the request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadRequest {
    /// The operations.
    pub reads: Vec<Read>,
}

/// One read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Read {
    /// The values of these keys.
    Get(Vec<String>),
    /// Whether this key has a value.
    Exists(String),
    /// One page of keys, in byte order.
    List {
        /// The last key of the previous page.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after: Option<String>,
    },
}

impl Read {
    /// Checks the limits and returns the size.
    pub fn size(&self) -> Result<Size, Invalid> {
        match self {
            Read::Get(keys) => Size::of(keys, None),
            Read::Exists(key) => Size::of([key], None),
            Read::List { after } => Size::of(after, None),
        }
    }
}

/// The response to a [`ReadRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadResponse {
    /// The results in the order of the reads. A large response stops early, after at least one: send the rest again.
    pub results: Vec<ReadResult>,
}

/// The result of one [`Read`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReadResult {
    /// One item for each key, `None` where it is missing.
    Values(Vec<Option<ByteString>>),
    /// Whether the key has a value.
    Exists(bool),
    /// One page.
    Page {
        /// Its keys.
        keys: Vec<String>,
        /// Whether more keys follow.
        more: bool,
    },
    /// The values have this many bytes, which is more than [`MAX_BATCH_BYTES`].
    TooLarge(usize),
}

/// Writes that are applied in order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WriteRequest {
    /// With an id, the request may be sent again, to any member, and is applied at most once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<RequestId>,
    /// The operations.
    pub writes: Vec<Write>,
}

/// Identifies a [`WriteRequest`]. A session has one request in flight at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestId {
    /// Random, chosen by the client.
    pub session: [u64; 2],
    /// Greater for each new request of the session.
    pub sequence: u64,
    /// A [`WriteResponse::revision`] that was received before this request was first sent, or 0.
    pub since: u64,
}

/// One write.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum Write {
    /// Sets these keys to these values.
    Set(Vec<(String, ByteString)>),
    /// Removes these keys.
    Delete(Vec<String>),
    /// Adds to a counter: a signed 64-bit number in decimal ASCII. A missing key counts as 0.
    Increment {
        /// The key.
        key: String,
        /// What to add.
        delta: i64,
    },
    /// Sets a key if it has the expected value.
    CompareAndSwap {
        /// The key.
        key: String,
        /// Its current value; `None` for a missing key.
        expected: Option<ByteString>,
        /// Its new value.
        value: ByteString,
    },
}

impl Write {
    /// Checks the limits and returns the size.
    pub fn size(&self) -> Result<Size, Invalid> {
        match self {
            Write::Set(pairs) => Size::of(pairs.iter().map(|pair| &pair.0), pairs.iter().map(|pair| &pair.1)),
            Write::Delete(keys) => Size::of(keys, None),
            Write::Increment { key, .. } => Size::of([key], None),
            Write::CompareAndSwap { key, expected, value } => Size::of([key], expected.iter().chain([value])),
        }
    }
}

/// The response to a [`WriteRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WriteResponse {
    /// The revision of the data, for [`RequestId::since`].
    pub revision: u64,
    /// One result for each write. `None` if this attempt was not applied because the members cannot tell whether an
    /// earlier one was. If there was no earlier one, send the request again with the new `since`.
    pub results: Option<Vec<WriteResult>>,
}

/// The result of one [`Write`]. All but the first two mean that it changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WriteResult {
    /// It was applied.
    Done,
    /// The counter's new value.
    Counter(i64),
    /// The key does not have the expected value.
    Conflict,
    /// The value is not a counter, or the sum overflows.
    NotACounter,
    /// A quota would be exceeded; the text names it and the remedy.
    Full(String),
}

/// One page of the stores of a namespace that have keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreList {
    /// The stores.
    pub stores: Vec<StoreSummary>,
    /// Whether more stores follow.
    pub more: bool,
    /// The namespace's usage against its quota.
    pub used_bytes: u64,
    /// The quota of the namespace.
    pub quota_bytes: u64,
}

/// The size of one store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreSummary {
    /// Its name.
    pub name: String,
    /// The number of keys.
    pub keys: u64,
    /// Its usage against the quota.
    pub used_bytes: u64,
}

/// Makes the receiving member create a new Raft group, which the other members then join.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecoverRequest {
    /// Start without data instead of with this member's copy.
    pub empty: bool,
}

/// The response to a [`RecoverRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverResponse {
    /// The member that created the new group.
    pub member: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_need_escaping_are_refused() {
        for name in ["cache", "deployment.web-1", "user_data"] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", "..", "a/b", "a b", "a%2f", "é", &"a".repeat(MAX_NAME_BYTES + 1)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn each_limit_is_enforced() {
        let set = |count, key: usize, value| {
            Write::Set(vec![("k".repeat(key), ByteString(vec![0; value])); count]).size().map(Size::bytes)
        };
        assert_eq!(set(1, MAX_KEY_BYTES, MAX_VALUE_BYTES), Ok(MAX_KEY_BYTES + MAX_VALUE_BYTES));
        assert_eq!(set(1, MAX_KEY_BYTES + 1, 0), Err(Invalid::Key(MAX_KEY_BYTES + 1)));
        assert_eq!(set(1, 0, MAX_VALUE_BYTES + 1), Err(Invalid::Value(MAX_VALUE_BYTES + 1)));
        assert_eq!(set(MAX_BATCH_KEYS + 1, 1, 0), Err(Invalid::BatchKeys(MAX_BATCH_KEYS + 1)));
        assert_eq!(set(4, 1, MAX_VALUE_BYTES), Err(Invalid::BatchBytes(MAX_BATCH_BYTES + 4)));
    }
}
