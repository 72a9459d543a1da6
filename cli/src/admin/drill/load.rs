//! Generates and records the load of a drill: requests to a Service, and writes to the API.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use http_body_util::BodyExt as _;
use isopod_http::{Body, Pool};
use isopod_retry::chain;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::application::Target;

/// The number of clients, each of which sends its requests sequentially.
const CLIENTS: usize = 8;
const REQUEST_EVERY: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between writes. A write starts only after the previous one was acknowledged.
const WRITE_EVERY: Duration = Duration::from_millis(5);
/// Interval between reads.
const READ_EVERY: Duration = Duration::from_millis(20);
/// After this timeout the client moves to the next member.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// An acknowledged write must be visible on every member after this time.
const SEEN_AFTER: Duration = Duration::from_secs(5);

/// The results so far, shared between clones.
#[derive(Clone, Default)]
pub(super) struct Results(Arc<Mutex<Lists>>);

#[derive(Default)]
struct Lists {
    requests: Vec<Request>,
    writes: Vec<Write>,
    refused: Vec<String>,
}

/// A completed request.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) sent: Instant,
    pub(super) ended: Instant,
    /// Why it failed.
    pub(super) failure: Option<String>,
}

/// A write that was acknowledged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) begun: Instant,
    pub(super) acknowledged: Instant,
}

impl Results {
    fn lists(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests that were sent at or after `since`.
    pub(super) fn requests_since(&self, since: Instant) -> Vec<Request> {
        self.lists().requests.iter().filter(|request| request.sent >= since).cloned().collect()
    }

    /// Requests that completed or failed at or after `since`, including those sent earlier.
    pub(super) fn ended_since(&self, since: Instant) -> Vec<Request> {
        self.lists().requests.iter().filter(|request| request.ended >= since).cloned().collect()
    }

    /// The first write that started at or after `since`.
    pub(super) fn write_after(&self, since: Instant) -> Option<Write> {
        self.lists().writes.iter().find(|write| write.begun >= since).copied()
    }

    /// The newest write that every member must have by now.
    fn older_write(&self) -> Option<u64> {
        let lists = self.lists();
        let all_have = |write: &&Write| write.acknowledged.elapsed() >= SEEN_AFTER;
        lists.writes.iter().rev().find(all_have).map(|write| write.number)
    }

    /// Non-retryable API errors.
    pub(super) fn refused(&self) -> Vec<String> {
        self.lists().refused.clone()
    }

    /// All writes that were acknowledged.
    pub(super) fn writes(&self) -> Vec<Write> {
        self.lists().writes.clone()
    }
}

/// Sends requests to `addresses` and writes through `members`, in `namespace`, until it is stopped.
pub(super) async fn run(
    addresses: Vec<SocketAddr>,
    target: Target,
    members: watch::Receiver<Vec<Client>>,
    namespace: &'static str,
    results: Results,
    stop: CancellationToken,
) {
    let mut tasks = JoinSet::new();
    for client in 0..CLIENTS {
        let work = send_requests(addresses.clone(), target.clone(), client, results.clone(), stop.clone());
        tasks.spawn(work);
    }
    tasks.spawn(read_all(members.clone(), namespace, results.clone(), stop.clone()));
    tasks.spawn(write_all(members, namespace, results, stop));
    while tasks.join_next().await.is_some() {}
}

/// A request is never retried, but after a failure the client moves to the next address.
async fn send_requests(
    addresses: Vec<SocketAddr>,
    target: Target,
    mut current: usize,
    results: Results,
    stop: CancellationToken,
) {
    // A separate HTTP client, so that each task has its own connection, as different users would.
    let client = Pool::tcp(None);
    let mut turn = tokio::time::interval(REQUEST_EVERY);
    turn.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while stop.run_until_cancelled(turn.tick()).await.is_some() {
        let (sent, address) = (Instant::now(), addresses[current % addresses.len()]);
        let failure = send(&client, address, &target).await.err();
        current += usize::from(failure.is_some());
        results.lists().requests.push(Request { sent, ended: Instant::now(), failure });
    }
}

/// Sends one request on a new connection, and returns why it failed.
pub(super) async fn probe(address: SocketAddr, target: &Target) -> Result<(), String> {
    send(&Pool::tcp(None), address, target).await
}

async fn send(client: &Pool, address: SocketAddr, target: &Target) -> Result<(), String> {
    let request = http::Request::get(format!("http://{address}{}", target.path));
    let request = request.header("host", target.host.as_str()).body(Body::default());
    let request = request.map_err(|error| error.to_string())?;
    let exchange = async {
        let response = client.send(request).await.map_err(|error| chain(&error))?;
        let status = response.status();
        response.into_body().collect().await.map_err(|error| chain(&error))?;
        if status.is_success() { Ok(()) } else { Err(format!("status {status}")) }
    };
    let sent = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
    sent.unwrap_or_else(|_| Err(format!("no response within {} s", REQUEST_TIMEOUT.as_secs())))
}

/// Creates objects sequentially through one member, and switches to another when a call fails or the membership
/// changes. A create with an unknown outcome is retried there; AlreadyExists then counts as an acknowledgement.
async fn write_all(
    mut members: watch::Receiver<Vec<Client>>,
    namespace: &str,
    results: Results,
    stop: CancellationToken,
) {
    let mut turn = tokio::time::interval(WRITE_EVERY);
    turn.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut current = 0;
    for number in 0.. {
        if stop.run_until_cancelled(turn.tick()).await.is_none() {
            return;
        }
        let begun = Instant::now();
        while !stop.is_cancelled() {
            if members.has_changed().unwrap_or(false) {
                // Switch to the newest member, which is last in the list.
                current = members.borrow_and_update().len() - 1;
            }
            let api = api_of(&members, current, namespace);
            match classify(write(&api, number)).await {
                Outcome::Done(()) => {
                    results.lists().writes.push(Write { number, begun, acknowledged: Instant::now() });
                    break;
                }
                Outcome::Refused(why) => {
                    results.lists().refused.push(format!("write {number}: {why}"));
                    break;
                }
                Outcome::Retry => current += 1,
            }
        }
    }
}

/// Reads objects that every member must have, rotating through the members.
async fn read_all(
    members: watch::Receiver<Vec<Client>>,
    namespace: &str,
    results: Results,
    stop: CancellationToken,
) {
    let mut turn = tokio::time::interval(READ_EVERY);
    turn.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for current in 0.. {
        if stop.run_until_cancelled(turn.tick()).await.is_none() {
            return;
        }
        let Some(number) = results.older_write() else { continue };
        let (api, name) = (api_of(&members, current, namespace), name_of(number));
        if let Outcome::Refused(why) = classify(api.get(&name)).await {
            results.lists().refused.push(format!("read of {name}: {why}"));
        }
    }
}

fn api_of(members: &watch::Receiver<Vec<Client>>, index: usize, namespace: &str) -> Api<ConfigMap> {
    let clients = members.borrow();
    Api::namespaced(clients[index % clients.len()].clone(), namespace)
}

/// The result of an API call.
pub(super) enum Outcome<T> {
    Done(T),
    /// A connection error, a timeout, or status 429, 503 or 504.
    Retry,
    /// A non-retryable error.
    Refused(String),
}

pub(super) async fn classify<T>(call: impl Future<Output = Result<T, kube::Error>>) -> Outcome<T> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Outcome::Done(response),
        Ok(Err(kube::Error::Api(status))) if !matches!(status.code, 429 | 503 | 504) => {
            Outcome::Refused(format!("{} {}", status.code, status.message))
        }
        Ok(Err(_)) => {
            // A dead member refuses connections immediately, and no other may be available yet, so avoid a busy loop.
            tokio::time::sleep(Duration::from_millis(2)).await;
            Outcome::Retry
        }
        Err(_) => Outcome::Retry,
    }
}

async fn write(api: &Api<ConfigMap>, number: u64) -> Result<(), kube::Error> {
    let metadata = ObjectMeta { name: Some(name_of(number)), ..ObjectMeta::default() };
    let object = ConfigMap { metadata, ..ConfigMap::default() };
    match api.create(&PostParams::default(), &object).await {
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(()),
        created => created.map(drop),
    }
}

/// The name of the object that write `number` creates.
pub(super) fn name_of(number: u64) -> String {
    format!("write-{number}")
}
