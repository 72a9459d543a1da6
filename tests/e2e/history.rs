//! Clients that read and write a few objects through any member during faults, and record the results. The history must
//! be linearizable, and consistent with a watch of all changes.

// The same checker that the store's simulation uses.
#[path = "../../raft-store/src/simulation/linearizability.rs"]
mod linearizability;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use isopod_tests::client::client;
use isopod_tests::control_plane::Server;
use isopod_tests::eventually;
use isopod_tests::observer::{Change, Observer, Seen, revision_of};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::PostParams;
use linearizability::{Act, Call, Outcome, Value, Verdict};
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

/// Objects that the clients share.
const OBJECTS: usize = 3;
const CLIENTS: usize = 4;

/// A client's pause between two calls, which leaves CPU time for the members.
const THINK_TIME: Duration = Duration::from_millis(15);

/// The watch switches to another member after this many events, which is a few times in the shortest history.
const EVENTS_PER_MEMBER: usize = 6;

/// Timeout of a call; after it the outcome is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// State shared by all clients.
struct Shared {
    stop: AtomicBool,
    /// A logical clock that orders events; each reading increments it.
    clock: AtomicU64,
    /// The last value issued; no value is written twice.
    values: AtomicU64,
    acknowledged: AtomicU64,
}

/// One call and its result, as the client observed it.
#[derive(Debug, Clone, Copy)]
struct Record {
    object: usize,
    act: Act,
    result: CallResult,
    begun: u64,
    ended: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallResult {
    /// The call succeeded, with this `resourceVersion`.
    Done(u64),
    /// The object had changed since the client last saw it.
    Conflict,
    /// The call was rejected and had no effect.
    Denied,
    Unknown,
}

/// The running clients.
pub(crate) struct History {
    runtime: Runtime,
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Vec<Record>>>,
    observer: Observer,
    kubeconfigs: Vec<PathBuf>,
    first: Vec<Record>,
}

impl History {
    /// Creates the objects and starts the clients.
    #[track_caller]
    pub(crate) fn begin(servers: &[Server]) -> History {
        let runtime = Runtime::new().expect("a runtime can be made");
        let kubeconfigs: Vec<PathBuf> = servers.iter().map(Server::kubeconfig).collect();
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            clock: AtomicU64::new(0),
            values: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
        });
        let first = runtime.block_on(create(&kubeconfigs[0], &shared));
        let from = first.iter().filter_map(|record| record.revision()).min().expect("they were created") - 1;
        let observer = Observer::start(runtime.handle(), kubeconfigs.clone(), from, EVENTS_PER_MEMBER);
        let clients = (0..CLIENTS)
            .map(|number| runtime.spawn(run(number, kubeconfigs.clone(), shared.clone())))
            .collect();
        History { runtime, shared, clients, observer, kubeconfigs, first }
    }

    /// The runtime, for running further observers.
    pub(crate) fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Waits until a few more writes have been acknowledged.
    #[track_caller]
    pub(crate) fn await_writes(&self) {
        let before = self.shared.acknowledged.load(Ordering::Relaxed);
        eventually("writes go on", || {
            let now = self.shared.acknowledged.load(Ordering::Relaxed);
            if now >= before + 3 { Ok(()) } else { Err(format!("{} since", now - before)) }
        });
    }

    /// Stops the clients and checks the history. All members must be up. Returns the changes that the watch observed.
    #[track_caller]
    pub(crate) fn end(self) -> Seen {
        let History { runtime, shared, clients, observer, kubeconfigs, first } = self;
        shared.stop.store(true, Ordering::Relaxed);
        let mut records = first;
        for client in clients {
            records.extend(runtime.block_on(client).expect("no client panics"));
        }
        let last = runtime.block_on(last_write(&kubeconfigs[0], &shared));
        records.push(last);
        for kubeconfig in &kubeconfigs {
            records.extend(runtime.block_on(read_all(kubeconfig, &shared)));
        }
        let seen = observer.end_at(last.revision().expect("the last write is done"));
        assert_eq!(seen.compacted, 0, "nothing is so old that it would be forgotten");
        check(&records, &seen.changes);
        let unknown = records.iter().filter(|record| record.result == CallResult::Unknown).count();
        eprintln!(
            "{} calls, {unknown} of unknown outcome; {} changes seen",
            records.len(),
            seen.changes.len()
        );
        seen
    }
}

impl Record {
    fn revision(&self) -> Option<u64> {
        match (self.act, self.result) {
            (Act::Write(_) | Act::Swap { .. }, CallResult::Done(revision)) => Some(revision),
            _ => None,
        }
    }

    /// The value that the call wrote or tried to write.
    fn value(&self) -> Option<Value> {
        match self.act {
            Act::Write(to) | Act::Swap { to, .. } => Some(to),
            Act::Read(_) => None,
        }
    }
}

fn name(object: usize) -> String {
    format!("shared-{object}")
}

fn object(number: usize, value: Value, version: Option<String>) -> ConfigMap {
    let mut object = ConfigMap::default();
    object.metadata.name = Some(name(number));
    object.metadata.resource_version = version;
    object.data = Some(BTreeMap::from([("v".to_owned(), value.to_string())]));
    object
}

fn value_of(object: &ConfigMap) -> Value {
    let value = object.data.as_ref().and_then(|data| data.get("v"));
    value.and_then(|value| value.parse().ok()).expect("every shared object has a number")
}

impl Shared {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn next_value(&self) -> Value {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }
}

async fn create(kubeconfig: &std::path::Path, shared: &Shared) -> Vec<Record> {
    let api = Api::<ConfigMap>::namespaced(client(kubeconfig).await, "default");
    let mut records = Vec::new();
    for number in 0..OBJECTS {
        let (begun, value) = (shared.tick(), shared.next_value());
        let created = api.create(&PostParams::default(), &object(number, value, None)).await;
        let revision = revision_of(&created.expect("it is created"));
        let (act, ended) = (Act::Write(value), shared.tick());
        records.push(Record { object: number, act, result: CallResult::Done(revision), begun, ended });
    }
    records
}

/// A final write, ordered after all others.
async fn last_write(kubeconfig: &std::path::Path, shared: &Shared) -> Record {
    let mut client = Caller::new(0, std::slice::from_ref(&kubeconfig.to_owned())).await;
    client.write(0, None, shared).await
}

/// Reads the final state from one member.
async fn read_all(kubeconfig: &std::path::Path, shared: &Shared) -> Vec<Record> {
    let mut client = Caller::new(0, std::slice::from_ref(&kubeconfig.to_owned())).await;
    let mut records = Vec::new();
    for object in 0..OBJECTS {
        records.push(client.read(object, shared).await.expect("a member that is well answers"));
    }
    records
}

async fn run(number: usize, kubeconfigs: Vec<PathBuf>, shared: Arc<Shared>) -> Vec<Record> {
    let mut caller = Caller::new(number, &kubeconfigs).await;
    let mut records = Vec::new();
    for turn in number.. {
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        let object = turn % OBJECTS;
        let call = match turn % 4 {
            0 | 2 => caller.read(object, &shared).await,
            1 => Some(caller.write(object, None, &shared).await),
            _ => Some(caller.write(object, caller.seen[object].clone(), &shared).await),
        };
        if call.is_none_or(|record| matches!(record.result, CallResult::Unknown | CallResult::Denied)) {
            caller.switch_member();
        }
        records.extend(call);
        tokio::time::sleep(THINK_TIME).await;
    }
    records
}

/// A client that uses one member at a time.
struct Caller {
    members: Vec<Api<ConfigMap>>,
    at: usize,
    /// The last value and `resourceVersion` that it saw of each object.
    seen: Vec<Option<(Value, String)>>,
}

impl Caller {
    async fn new(at: usize, kubeconfigs: &[PathBuf]) -> Caller {
        let mut members = Vec::new();
        for kubeconfig in kubeconfigs {
            members.push(Api::namespaced(client(kubeconfig).await, "default"));
        }
        Caller { at: at % members.len(), members, seen: vec![None; OBJECTS] }
    }

    fn switch_member(&mut self) {
        self.at = (self.at + 1) % self.members.len();
    }

    /// Returns `None` for a failed read, which provides no information.
    async fn read(&mut self, object: usize, shared: &Shared) -> Option<Record> {
        let begun = shared.tick();
        let call = tokio::time::timeout(CALL_TIMEOUT, self.members[self.at].get(&name(object))).await;
        let found = call.ok()?.ok()?;
        self.note(object, &found);
        let (act, ended) = (Act::Read(value_of(&found)), shared.tick());
        Some(Record { object, act, result: CallResult::Done(revision_of(&found)), begun, ended })
    }

    /// Writes a new value. With `seen`, the write is conditional on that version.
    async fn write(&mut self, number: usize, seen: Option<(Value, String)>, shared: &Shared) -> Record {
        let to = shared.next_value();
        let act = match &seen {
            Some((from, _)) => Act::Swap { from: *from, to },
            None => Act::Write(to),
        };
        let wanted = object(number, to, seen.map(|(_, version)| version));
        let (begun, params) = (shared.tick(), PostParams::default());
        let name = name(number);
        let call = self.members[self.at].replace(&name, &params, &wanted);
        let result = match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(written)) => {
                shared.acknowledged.fetch_add(1, Ordering::Relaxed);
                self.note(number, &written);
                CallResult::Done(revision_of(&written))
            }
            Ok(Err(kube::Error::Api(status))) => match (status.code, act) {
                (409, Act::Swap { .. }) => CallResult::Conflict,
                (400..500, _) => CallResult::Denied,
                _ => CallResult::Unknown,
            },
            _ => CallResult::Unknown,
        };
        Record { object: number, act, result, begun, ended: shared.tick() }
    }

    fn note(&mut self, object: usize, found: &ConfigMap) {
        let version = found.metadata.resource_version.clone().unwrap_or_default();
        self.seen[object] = Some((value_of(found), version));
    }
}

/// Checks that every acknowledged write happened once, at its reported revision; that no unrequested or rejected write
/// happened; and that the calls are linearizable.
#[track_caller]
fn check(records: &[Record], changes: &[Change]) {
    for object in 0..OBJECTS {
        let name = name(object);
        let records: Vec<&Record> = records.iter().filter(|record| record.object == object).collect();
        let changes = changes.iter().filter(|change| change.name == name);
        let mut happened = BTreeMap::new();
        for change in changes {
            let value: Value = change.value.as_ref().and_then(|v| v.parse().ok()).expect("it has a number");
            let before = happened.insert(value, change.revision);
            assert_eq!(before, None, "{name}: {value} was written twice");
        }
        let requested = records
            .iter()
            .filter(|record| matches!(record.result, CallResult::Done(_) | CallResult::Unknown));
        let requested: BTreeSet<Value> = requested.filter_map(|record| record.value()).collect();
        let phantoms: Vec<_> = happened.keys().filter(|value| !requested.contains(value)).collect();
        assert!(phantoms.is_empty(), "{name}: nobody wrote {phantoms:?}, or it was refused");
        for record in &records {
            if let (Some(revision), Some(value)) = (record.revision(), record.value()) {
                assert_eq!(happened.get(&value), Some(&revision), "{name}: {record:?} was acknowledged");
            }
        }
        let calls: Vec<Call> = records.iter().filter_map(|record| record.call(&happened)).collect();
        match linearizability::check(&calls) {
            Verdict::Linearizable => {}
            Verdict::Impossible(at) => panic!("{name}: nothing explains {:?}", calls[at]),
            Verdict::Undecided => panic!("{name}: {} calls are too many to judge", calls.len()),
        }
    }
}

impl Record {
    /// Converts the call for the checker. A write of unknown outcome that no watch has seen never happened.
    fn call(&self, happened: &BTreeMap<Value, u64>) -> Option<Call> {
        let (outcome, ended) = match self.result {
            CallResult::Done(_) => (Outcome::Done, self.ended),
            CallResult::Conflict => (Outcome::Refused, self.ended),
            CallResult::Unknown if self.value().is_some_and(|value| happened.contains_key(&value)) => {
                (Outcome::Unknown, u64::MAX)
            }
            CallResult::Denied | CallResult::Unknown => return None,
        };
        Some(Call { act: self.act, outcome, begun: self.begun, ended })
    }
}

#[test]
fn a_history_that_lost_a_write_or_has_one_too_many_is_seen() {
    let record = |act, result, begun| Record { object: 0, act, result, begun, ended: begun + 1 };
    let change = |revision, value: Value| Change {
        revision,
        name: name(0),
        value: Some(value.to_string()),
        deleted: false,
    };
    let written = [
        record(Act::Write(1), CallResult::Done(5), 1),
        record(Act::Write(2), CallResult::Unknown, 3),
        record(Act::Swap { from: 1, to: 3 }, CallResult::Conflict, 5),
        record(Act::Read(2), CallResult::Done(6), 7),
    ];
    check(&written, &[change(5, 1), change(6, 2)]);
    let fails = |changes: &[Change]| {
        let (records, changes) = (written.to_vec(), changes.to_vec());
        std::panic::catch_unwind(move || check(&records, &changes)).is_err()
    };
    assert!(fails(&[change(6, 2)]), "an acknowledged write is missing");
    assert!(fails(&[change(5, 1), change(6, 2), change(7, 3)]), "a refused write happened");
    assert!(fails(&[change(5, 1), change(6, 2), change(7, 9)]), "nobody asked for that");
    assert!(fails(&[change(5, 1), change(6, 2), change(7, 2)]), "one write happened twice");
    assert!(fails(&[change(5, 1)]), "what was read was never written");
}
