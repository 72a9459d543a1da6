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
const THINK: Duration = Duration::from_millis(15);

/// The watch switches to another member after this many events, which is a few times in the shortest history.
const WATCHED_AT_ONE: usize = 6;

/// Timeout of a call; after it the outcome is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// State shared by all clients.
struct Common {
    stop: AtomicBool,
    /// A logical clock that orders events; each reading increments it.
    clock: AtomicU64,
    /// The last value issued; no value is written twice.
    values: AtomicU64,
    acknowledged: AtomicU64,
}

/// One call and its result, as the client observed it.
#[derive(Debug, Clone, Copy)]
struct Told {
    object: usize,
    act: Act,
    fate: Fate,
    begun: u64,
    ended: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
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
    common: Arc<Common>,
    clients: Vec<JoinHandle<Vec<Told>>>,
    observer: Observer,
    kubeconfigs: Vec<PathBuf>,
    first: Vec<Told>,
}

impl History {
    /// Creates the objects and starts the clients.
    #[track_caller]
    pub(crate) fn begin(servers: &[Server]) -> History {
        let runtime = Runtime::new().expect("a runtime can be made");
        let kubeconfigs: Vec<PathBuf> = servers.iter().map(Server::kubeconfig).collect();
        let common = Arc::new(Common {
            stop: AtomicBool::new(false),
            clock: AtomicU64::new(0),
            values: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
        });
        let first = runtime.block_on(create(&kubeconfigs[0], &common));
        let from = first.iter().filter_map(|told| told.revision()).min().expect("they were created") - 1;
        let observer = Observer::start(runtime.handle(), kubeconfigs.clone(), from, WATCHED_AT_ONE);
        let clients = (0..CLIENTS)
            .map(|number| runtime.spawn(run(number, kubeconfigs.clone(), common.clone())))
            .collect();
        History { runtime, common, clients, observer, kubeconfigs, first }
    }

    /// The runtime, for running further observers.
    pub(crate) fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Waits until a few more writes have been acknowledged.
    #[track_caller]
    pub(crate) fn await_writes(&self) {
        let before = self.common.acknowledged.load(Ordering::Relaxed);
        eventually("writes go on", || {
            let now = self.common.acknowledged.load(Ordering::Relaxed);
            if now >= before + 3 { Ok(()) } else { Err(format!("{} since", now - before)) }
        });
    }

    /// Stops the clients and checks the history. All members must be up. Returns the changes that the watch observed.
    #[track_caller]
    pub(crate) fn end(self) -> Seen {
        let History { runtime, common, clients, observer, kubeconfigs, first } = self;
        common.stop.store(true, Ordering::Relaxed);
        let mut told = first;
        for client in clients {
            told.extend(runtime.block_on(client).expect("no client panics"));
        }
        let last = runtime.block_on(last_write(&kubeconfigs[0], &common));
        told.push(last);
        for kubeconfig in &kubeconfigs {
            told.extend(runtime.block_on(read_all(kubeconfig, &common)));
        }
        let seen = observer.end_at(last.revision().expect("the last write is done"));
        assert_eq!(seen.compacted, 0, "nothing is so old that it would be forgotten");
        check(&told, &seen.changes);
        let unknown = told.iter().filter(|told| told.fate == Fate::Unknown).count();
        eprintln!("{} calls, {unknown} of unknown outcome; {} changes seen", told.len(), seen.changes.len());
        seen
    }
}

impl Told {
    fn revision(&self) -> Option<u64> {
        match (self.act, self.fate) {
            (Act::Write(_) | Act::Swap { .. }, Fate::Done(revision)) => Some(revision),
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

impl Common {
    fn moment(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn next_value(&self) -> Value {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }
}

async fn create(kubeconfig: &std::path::Path, common: &Common) -> Vec<Told> {
    let api = Api::<ConfigMap>::namespaced(client(kubeconfig).await, "default");
    let mut told = Vec::new();
    for number in 0..OBJECTS {
        let (begun, value) = (common.moment(), common.next_value());
        let created = api.create(&PostParams::default(), &object(number, value, None)).await;
        let revision = revision_of(&created.expect("it is created"));
        let (act, ended) = (Act::Write(value), common.moment());
        told.push(Told { object: number, act, fate: Fate::Done(revision), begun, ended });
    }
    told
}

/// A final write, ordered after all others.
async fn last_write(kubeconfig: &std::path::Path, common: &Common) -> Told {
    let mut client = Caller::new(0, std::slice::from_ref(&kubeconfig.to_owned())).await;
    client.write(0, None, common).await
}

/// Reads the final state from one member.
async fn read_all(kubeconfig: &std::path::Path, common: &Common) -> Vec<Told> {
    let mut client = Caller::new(0, std::slice::from_ref(&kubeconfig.to_owned())).await;
    let mut told = Vec::new();
    for object in 0..OBJECTS {
        told.push(client.read(object, common).await.expect("a member that is well answers"));
    }
    told
}

async fn run(number: usize, kubeconfigs: Vec<PathBuf>, common: Arc<Common>) -> Vec<Told> {
    let mut caller = Caller::new(number, &kubeconfigs).await;
    let mut told = Vec::new();
    for turn in number.. {
        if common.stop.load(Ordering::Relaxed) {
            break;
        }
        let object = turn % OBJECTS;
        let call = match turn % 4 {
            0 | 2 => caller.read(object, &common).await,
            1 => Some(caller.write(object, None, &common).await),
            _ => Some(caller.write(object, caller.seen[object].clone(), &common).await),
        };
        if call.is_none_or(|told| matches!(told.fate, Fate::Unknown | Fate::Denied)) {
            caller.go_on_elsewhere();
        }
        told.extend(call);
        tokio::time::sleep(THINK).await;
    }
    told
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

    fn go_on_elsewhere(&mut self) {
        self.at = (self.at + 1) % self.members.len();
    }

    /// Returns `None` for a failed read, which provides no information.
    async fn read(&mut self, object: usize, common: &Common) -> Option<Told> {
        let begun = common.moment();
        let call = tokio::time::timeout(CALL_TIMEOUT, self.members[self.at].get(&name(object))).await;
        let found = call.ok()?.ok()?;
        self.note(object, &found);
        let (act, ended) = (Act::Read(value_of(&found)), common.moment());
        Some(Told { object, act, fate: Fate::Done(revision_of(&found)), begun, ended })
    }

    /// Writes a new value. With `seen`, the write is conditional on that version.
    async fn write(&mut self, number: usize, seen: Option<(Value, String)>, common: &Common) -> Told {
        let to = common.next_value();
        let act = match &seen {
            Some((from, _)) => Act::Swap { from: *from, to },
            None => Act::Write(to),
        };
        let wanted = object(number, to, seen.map(|(_, version)| version));
        let (begun, params) = (common.moment(), PostParams::default());
        let name = name(number);
        let call = self.members[self.at].replace(&name, &params, &wanted);
        let fate = match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(written)) => {
                common.acknowledged.fetch_add(1, Ordering::Relaxed);
                self.note(number, &written);
                Fate::Done(revision_of(&written))
            }
            Ok(Err(kube::Error::Api(status))) => match (status.code, act) {
                (409, Act::Swap { .. }) => Fate::Conflict,
                (400..500, _) => Fate::Denied,
                _ => Fate::Unknown,
            },
            _ => Fate::Unknown,
        };
        Told { object: number, act, fate, begun, ended: common.moment() }
    }

    fn note(&mut self, object: usize, found: &ConfigMap) {
        let version = found.metadata.resource_version.clone().unwrap_or_default();
        self.seen[object] = Some((value_of(found), version));
    }
}

/// Checks that every acknowledged write happened once, at its reported revision; that no unrequested or rejected write
/// happened; and that the calls are linearizable.
#[track_caller]
fn check(told: &[Told], changes: &[Change]) {
    for object in 0..OBJECTS {
        let name = name(object);
        let told: Vec<&Told> = told.iter().filter(|told| told.object == object).collect();
        let changes = changes.iter().filter(|change| change.name == name);
        let mut happened = BTreeMap::new();
        for change in changes {
            let value: Value = change.value.as_ref().and_then(|v| v.parse().ok()).expect("it has a number");
            let before = happened.insert(value, change.revision);
            assert_eq!(before, None, "{name}: {value} was written twice");
        }
        let asked = told.iter().filter(|told| matches!(told.fate, Fate::Done(_) | Fate::Unknown));
        let asked: BTreeSet<Value> = asked.filter_map(|told| told.value()).collect();
        let phantoms: Vec<_> = happened.keys().filter(|value| !asked.contains(value)).collect();
        assert!(phantoms.is_empty(), "{name}: nobody wrote {phantoms:?}, or it was refused");
        for told in &told {
            if let (Some(revision), Some(value)) = (told.revision(), told.value()) {
                assert_eq!(happened.get(&value), Some(&revision), "{name}: {told:?} was acknowledged");
            }
        }
        let calls: Vec<Call> = told.iter().filter_map(|told| told.call(&happened)).collect();
        match linearizability::check(&calls) {
            Verdict::Linearizable => {}
            Verdict::Impossible(at) => panic!("{name}: nothing explains {:?}", calls[at]),
            Verdict::Undecided => panic!("{name}: {} calls are too many to judge", calls.len()),
        }
    }
}

impl Told {
    /// Converts the call for the checker. A write of unknown outcome that no watch has seen never happened.
    fn call(&self, happened: &BTreeMap<Value, u64>) -> Option<Call> {
        let (outcome, ended) = match self.fate {
            Fate::Done(_) => (Outcome::Done, self.ended),
            Fate::Conflict => (Outcome::Refused, self.ended),
            Fate::Unknown if self.value().is_some_and(|value| happened.contains_key(&value)) => {
                (Outcome::Unknown, u64::MAX)
            }
            Fate::Denied | Fate::Unknown => return None,
        };
        Some(Call { act: self.act, outcome, begun: self.begun, ended })
    }
}

#[test]
fn a_history_that_lost_a_write_or_has_one_too_many_is_seen() {
    let told = |act, fate, begun| Told { object: 0, act, fate, begun, ended: begun + 1 };
    let change = |revision, value: Value| Change {
        revision,
        name: name(0),
        value: Some(value.to_string()),
        deleted: false,
    };
    let written = [
        told(Act::Write(1), Fate::Done(5), 1),
        told(Act::Write(2), Fate::Unknown, 3),
        told(Act::Swap { from: 1, to: 3 }, Fate::Conflict, 5),
        told(Act::Read(2), Fate::Done(6), 7),
    ];
    check(&written, &[change(5, 1), change(6, 2)]);
    let fails = |changes: &[Change]| {
        let (told, changes) = (written.to_vec(), changes.to_vec());
        std::panic::catch_unwind(move || check(&told, &changes)).is_err()
    };
    assert!(fails(&[change(6, 2)]), "an acknowledged write is missing");
    assert!(fails(&[change(5, 1), change(6, 2), change(7, 3)]), "a refused write happened");
    assert!(fails(&[change(5, 1), change(6, 2), change(7, 9)]), "nobody asked for that");
    assert!(fails(&[change(5, 1), change(6, 2), change(7, 2)]), "one write happened twice");
    assert!(fails(&[change(5, 1)]), "what was read was never written");
}
