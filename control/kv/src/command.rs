//! Log commands, which are a stored format, and the deterministic procedure that applies them on every member.
//!
//! Increments, comparisons, quotas and duplicate detection are all decided here, in log order, so writers never
//! conflict or retry. The effect of a logged command must never change: new behaviour needs a new [`FORMAT`].

use std::collections::BTreeMap;

use bytes::Bytes;
use isopod_raft_store::{KeyRange, Op, Snapshot, Txn};
use isopod_spec::key_value::Write;
use prost::Message;

use crate::data::{self, EVICTED, SESSIONS, TOTAL, Usage};

/// A command is proposed as a put of this key.
const FORMAT: &[u8] = b"1";
/// At this many sessions, the half that was used least recently is evicted.
pub(crate) const MAX_SESSIONS: usize = 8192;
/// Maximum number of keys that one [`Action::Purge`] deletes.
const PURGE_KEYS: usize = 1000;

#[derive(Clone, PartialEq, Message)]
struct Command {
    #[prost(oneof = "Action", tags = "1, 2")]
    action: Option<Action>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Action {
    #[prost(message, tag = "1")]
    Write(Request),
    /// Deletes some keys of the namespace with this UID.
    #[prost(string, tag = "2")]
    Purge(String),
}

/// One write request, including every input from outside the group that affects its outcome.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) session: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    /// A revision from before the first attempt.
    #[prost(uint64, tag = "3")]
    pub(crate) since: u64,
    #[prost(string, tag = "4")]
    pub(crate) namespace: String,
    #[prost(string, tag = "5")]
    pub(crate) uid: String,
    #[prost(string, tag = "6")]
    pub(crate) store: String,
    #[prost(uint64, tag = "7")]
    pub(crate) quota: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) total_quota: u64,
    #[prost(message, repeated, tag = "9")]
    pub(crate) operations: Vec<Operation>,
}

/// Changes that are applied atomically.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Operation {
    #[prost(message, repeated, tag = "1")]
    changes: Vec<Change>,
}

#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(string, tag = "1")]
    key: String,
    /// The new value; `None` deletes the key.
    #[prost(bytes = "vec", optional, tag = "2")]
    value: Option<Vec<u8>>,
    /// Instead of `value`: add this to the counter.
    #[prost(sint64, optional, tag = "3")]
    delta: Option<i64>,
    /// Whether the current value must equal `expected`.
    #[prost(bool, tag = "4")]
    compare: bool,
    #[prost(bytes = "vec", optional, tag = "5")]
    expected: Option<Vec<u8>>,
}

/// The last request of a session.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Session {
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) outcomes: Vec<Outcome>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Outcome {
    #[prost(enumeration = "Refusal", optional, tag = "1")]
    pub(crate) refusal: Option<i32>,
    #[prost(sint64, optional, tag = "2")]
    pub(crate) counter: Option<i64>,
}

/// Why an operation changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Refusal {
    Conflict = 0,
    NotACounter = 1,
    NamespaceFull = 2,
    ClusterFull = 3,
}

impl Action {
    pub(crate) fn into_txn(self) -> Txn {
        let command = Command { action: Some(self) }.encode_to_vec();
        Txn::of(vec![Op::Put(Bytes::from_static(FORMAT), command.into())])
    }
}

impl Session {
    pub(crate) fn read(state: &Snapshot, id: &[u8]) -> Option<Session> {
        Session::decode(&*state.get(&data::join(SESSIONS, id))?.value).ok()
    }
}

impl Request {
    /// Makes every operation but the deletes fail with [`Refusal::ClusterFull`], and keeps their values out of the log: each
    /// instead adds a random key under a total quota of zero. The request still goes through the log, so that a retry of one
    /// that was applied gets its first outcome.
    pub(crate) fn allow_only_deletes(&mut self) {
        (self.quota, self.total_quota) = (u64::MAX, 0);
        let adds = |change: &Change| change.value.is_some() || change.delta.is_some();
        let key = format!("{:032x}", rand::random::<u128>());
        for operation in self.operations.iter_mut().filter(|operation| operation.changes.iter().any(adds)) {
            operation.changes =
                vec![Change { key: key.clone(), value: Some(Vec::new()), ..Change::default() }];
        }
    }
}

impl From<Write> for Operation {
    fn from(write: Write) -> Operation {
        let on = |key| Change { key, ..Change::default() };
        let changes = match write {
            Write::Set(pairs) => {
                pairs.into_iter().map(|(key, value)| Change { value: Some(value.0), ..on(key) }).collect()
            }
            Write::Delete(keys) => keys.into_iter().map(on).collect(),
            Write::Increment { key, delta } => vec![Change { delta: Some(delta), ..on(key) }],
            Write::CompareAndSwap { key, expected, value } => {
                let expected = expected.map(|expected| expected.0);
                vec![Change { value: Some(value.0), compare: true, expected, ..on(key) }]
            }
        };
        Operation { changes }
    }
}

/// The group's [`isopod_raft_store::Procedure`].
pub(crate) fn apply(state: &Snapshot, ops: Vec<Op>) -> Vec<Op> {
    let command = match &*ops {
        [Op::Put(format, command)] if format == FORMAT => Command::decode(&**command).ok(),
        _ => None,
    };
    match command.and_then(|command| command.action) {
        Some(Action::Write(request)) => write(state, request),
        Some(Action::Purge(uid)) => purge(state, &uid),
        None => {
            // The descriptor's version keeps members of this release out of a group with newer commands.
            tracing::error!("skipping a key-value command that this release cannot decode");
            Vec::new()
        }
    }
}

fn write(state: &Snapshot, mut request: Request) -> Vec<Op> {
    let mut ops = match Session::read(state, &request.session) {
        Some(session) if session.sequence >= request.sequence => return Vec::new(),
        Some(_) => Vec::new(),
        // An earlier attempt may have been applied, and its session evicted since.
        None if !(evicted(state)..=state.revision().0).contains(&request.since) => return Vec::new(),
        None => evict_sessions(state),
    };
    let operations = std::mem::take(&mut request.operations);
    let mut draft = Draft::new(state, &request.uid, &request.namespace);
    let prefix = data::store_prefix(&request.uid, &request.store);
    let outcome = |operation| match draft.perform(&request, &prefix, operation) {
        Ok(counter) => Outcome { refusal: None, counter },
        Err(refusal) => Outcome { refusal: Some(refusal.into()), counter: None },
    };
    let session =
        Session { sequence: request.sequence, outcomes: operations.into_iter().map(outcome).collect() };
    ops.push(Op::Put(data::join(SESSIONS, &request.session), session.encode_to_vec().into()));
    ops.extend(draft.into_ops());
    ops
}

pub(crate) fn evicted(state: &Snapshot) -> u64 {
    state.get(EVICTED).and_then(|entry| entry.value[..].try_into().ok()).map_or(0, u64::from_le_bytes)
}

/// Makes room for a new session.
fn evict_sessions(state: &Snapshot) -> Vec<Op> {
    let range = KeyRange::prefix(SESSIONS);
    if state.count(&range) < MAX_SESSIONS {
        return Vec::new();
    }
    let mut sessions: Vec<_> = state.range(&range).map(|(key, entry)| (entry.modified, key)).collect();
    sessions.sort_unstable();
    sessions.truncate(MAX_SESSIONS / 2);
    let newest = sessions.last().map_or(0, |(revision, _)| revision.0);
    let mark = Op::Put(Bytes::from_static(EVICTED), newest.to_le_bytes().to_vec().into());
    sessions.into_iter().map(|(_, key)| Op::Delete(key.clone())).chain([mark]).collect()
}

fn purge(state: &Snapshot, uid: &str) -> Vec<Op> {
    let mut draft = Draft::new(state, uid, &Usage::read(state, &data::usage_key(uid)).namespace);
    let keys = state.range(&KeyRange::prefix(data::namespace_prefix(uid))).take(PURGE_KEYS);
    let changes: Changes = keys.map(|(key, _)| (key.clone(), None)).collect();
    draft.growth = draft.growth_by(&changes);
    draft.changes = changes;
    draft.into_ops()
}

/// New values by key; `None` deletes.
type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// The changes of one command to one namespace, on top of the state.
struct Draft<'a> {
    state: &'a Snapshot,
    changes: Changes,
    usage_key: Bytes,
    usage: Usage,
    total: Usage,
    /// Bytes that `changes` add to the namespace's and the total usage.
    growth: i64,
}

impl<'a> Draft<'a> {
    fn new(state: &'a Snapshot, uid: &str, namespace: &str) -> Draft<'a> {
        let usage_key = data::usage_key(uid);
        let usage = Usage { namespace: namespace.to_owned(), ..Usage::read(state, &usage_key) };
        Draft {
            state,
            changes: Changes::new(),
            usage_key,
            usage,
            total: Usage::read(state, TOTAL),
            growth: 0,
        }
    }

    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        match self.changes.get(key) {
            Some(value) => value.as_deref(),
            None => self.state.get(key).map(|entry| &*entry.value),
        }
    }

    fn growth_by(&self, changes: &Changes) -> i64 {
        let cost = |key, value: Option<&[u8]>| value.map_or(0, |value| data::cost(key, value).cast_signed());
        changes.iter().map(|(key, value)| cost(key, value.as_deref()) - cost(key, self.get(key))).sum()
    }

    /// Returns the new value of a counter that it increments.
    fn perform(
        &mut self,
        request: &Request,
        prefix: &[u8],
        operation: Operation,
    ) -> Result<Option<i64>, Refusal> {
        let (mut changes, mut counter) = (Changes::new(), None);
        for Change { key, mut value, delta, compare, expected } in operation.changes {
            let key = data::join(prefix, key.as_bytes());
            if compare && self.get(&key) != expected.as_deref() {
                return Err(Refusal::Conflict);
            }
            if let Some(delta) = delta {
                let sum =
                    self.get(&key).map_or(Some(0), parse_counter).and_then(|old| old.checked_add(delta));
                let sum = sum.ok_or(Refusal::NotACounter)?;
                (counter, value) = (Some(sum), Some(sum.to_string().into_bytes()));
            }
            changes.insert(key, value.map(Bytes::from));
        }
        let growth = self.growth_by(&changes);
        let exceeds = |usage: &Usage, quota| {
            growth > 0 && usage.bytes.saturating_add_signed(self.growth + growth) > quota
        };
        if exceeds(&self.usage, request.quota) {
            return Err(Refusal::NamespaceFull);
        }
        if exceeds(&self.total, request.total_quota) {
            return Err(Refusal::ClusterFull);
        }
        self.growth += growth;
        self.changes.extend(changes);
        Ok(counter)
    }

    fn into_ops(mut self) -> Vec<Op> {
        if self.growth != 0 {
            for (key, mut usage) in [(self.usage_key, self.usage), (Bytes::from_static(TOTAL), self.total)] {
                usage.bytes = usage.bytes.saturating_add_signed(self.growth);
                self.changes.insert(key, (usage.bytes > 0).then(|| usage.encode_to_vec().into()));
            }
        }
        let op = |(key, value)| match value {
            Some(value) => Op::Put(key, value),
            None => Op::Delete(key),
        };
        self.changes.into_iter().map(op).collect()
    }
}

/// Accepts only the shortest spelling, as Redis does: not `+1`, `01` or `-0`.
fn parse_counter(value: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(value).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == value).then_some(number)
}
