//! Increments and reads one counter of the key-value store through all members, and checks that the history is
//! linearizable.
//!
//! A counter's values give the order of its operations, so the check needs no search. No operation may return less than
//! one that ended before it began, or more than the increments begun so far, and no two increments may return the same
//! value.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use isopod_spec::key_value::{
    self, Read, ReadRequest, ReadResponse, ReadResult, RequestId, Write, WriteRequest, WriteResponse,
    WriteResult,
};
use kube::Client;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::load::{Outcome, classify};
use super::{RECOVERY_TIMEOUT, WRITES, pods};

const STORE: &str = "drill";
const KEY: &str = "counter";
/// The number of incrementing clients, and also of reading clients.
const CLIENTS: usize = 2;
/// A client's pause between two calls.
const PAUSE: Duration = Duration::from_millis(25);
/// The maximum number of violations to report.
const VIOLATIONS_MAX: usize = 10;

/// The values that the clients have seen so far.
#[derive(Default)]
pub(super) struct History {
    /// The number of increments that have been sent.
    begun: i64,
    /// The result of each acknowledged increment.
    acknowledged: BTreeSet<i64>,
    /// The highest value that any operation has returned.
    highest: i64,
    reads: usize,
    violations: Vec<String>,
}

impl History {
    /// Records an increment. `floor` is the value of `highest` when it began.
    fn incremented(&mut self, floor: i64, value: i64) {
        if !self.acknowledged.insert(value) || value <= floor {
            self.violated(format!(
                "an increment was lost: one returned {value} after {} was seen",
                self.highest
            ));
        }
        self.saw(value);
    }

    /// Records a read. `floor` is the value of `highest` when it began.
    fn read(&mut self, floor: i64, value: i64) {
        self.reads += 1;
        if value < floor {
            self.violated(format!("a read was stale: it returned {value} after {floor} was seen"));
        }
        self.saw(value);
    }

    fn saw(&mut self, value: i64) {
        if value > self.begun {
            self.violated(format!("an increment was applied twice: {} gave {value}", self.begun));
        }
        self.highest = self.highest.max(value);
    }

    fn violated(&mut self, how: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(how);
        }
    }

    pub(super) fn verify(&self) -> anyhow::Result<()> {
        ensure!(self.violations.is_empty(), "the key-value store failed: {}", self.violations.join("; "));
        Ok(())
    }

    pub(super) fn line(&self) -> String {
        let verdict = if self.violations.is_empty() { "linearizable" } else { "failed" };
        format!(
            "key-value history: {} increments and {} reads, {verdict}",
            self.acknowledged.len(),
            self.reads
        )
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "increments": self.acknowledged.len(), "reads": self.reads, "violations": self.violations })
    }
}

/// The running clients; dropping it stops them.
pub(super) struct Counter {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    members: watch::Receiver<Vec<Client>>,
    history: Mutex<History>,
    stop: CancellationToken,
}

impl Counter {
    pub(super) fn start(members: watch::Receiver<Vec<Client>>) -> Counter {
        let shared = Arc::new(Shared { members, history: Mutex::default(), stop: CancellationToken::new() });
        let mut tasks = JoinSet::new();
        for member in 0..CLIENTS {
            tasks.spawn(shared.clone().keep_incrementing(member));
            tasks.spawn(shared.clone().keep_reading(member));
        }
        Counter { shared, tasks }
    }

    /// Waits until a further increment is acknowledged. Fails at once after a violation.
    pub(super) async fn advances(&self) -> anyhow::Result<()> {
        let before = self.shared.history().begun;
        pods::until("the key-value store acknowledged no write", async || {
            let history = self.shared.history();
            Ok(history.highest > before || !history.violations.is_empty())
        })
        .await?;
        self.shared.history().verify()
    }

    /// Completes the in-flight increments. Every member must then report exactly the total number of increments.
    pub(super) async fn settle(&mut self) -> anyhow::Result<()> {
        self.shared.stop.cancel();
        let settled = async {
            while let Some(ended) = self.tasks.join_next().await {
                ended.context("a key-value client panicked")?;
            }
            let members = self.shared.members.borrow().len();
            for member in 0..members {
                while !self.shared.read(member).await {
                    tokio::time::sleep(PAUSE).await;
                }
            }
            Ok(())
        };
        let settled = tokio::time::timeout(RECOVERY_TIMEOUT, settled).await;
        settled.context("a member does not serve the key-value store after the last fault")?
    }

    pub(super) fn into_history(self) -> History {
        std::mem::take(&mut self.shared.history())
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Retries each increment with the same request ID until a member acknowledges it, as nodes do.
    async fn keep_incrementing(self: Arc<Self>, mut member: usize) {
        let mut id = RequestId { session: rand::random(), sequence: 0, since: 0 };
        let path = key_value::write_path(WRITES, STORE);
        while self.stop.run_until_cancelled(tokio::time::sleep(PAUSE)).await.is_some() {
            id.sequence += 1;
            let request =
                WriteRequest { id: Some(id), writes: vec![Write::Increment { key: KEY.into(), delta: 1 }] };
            self.history().begun += 1;
            let floor = self.history().highest;
            let response: WriteResponse = loop {
                match self.post(member, &path, &request).await {
                    Outcome::Done(response) => break response,
                    Outcome::Refused(why) => {
                        return self.history().violated(format!("an increment got {why}"));
                    }
                    Outcome::Retry => member += 1,
                }
                tokio::time::sleep(PAUSE).await;
            };
            id.since = response.revision;
            match response.results.as_deref() {
                Some(&[WriteResult::Counter(value)]) => self.history().incremented(floor, value),
                other => self.history().violated(format!("an increment returned {other:?}")),
            }
        }
    }

    async fn keep_reading(self: Arc<Self>, mut member: usize) {
        while self.stop.run_until_cancelled(tokio::time::sleep(PAUSE)).await.is_some() {
            self.read(member).await;
            member += 1;
        }
    }

    /// Returns whether the member responded.
    async fn read(&self, member: usize) -> bool {
        let request = ReadRequest { reads: vec![Read::Get(vec![KEY.into()])] };
        let floor = self.history().highest;
        match self.post::<ReadResponse>(member, &key_value::read_path(WRITES, STORE), &request).await {
            Outcome::Done(response) => match number(&response.results) {
                Some(value) => self.history().read(floor, value),
                None => self.history().violated(format!("a read returned {:?}", response.results)),
            },
            Outcome::Refused(why) => self.history().violated(format!("a read got {why}")),
            Outcome::Retry => return false,
        }
        true
    }

    async fn post<T: DeserializeOwned>(
        &self,
        member: usize,
        path: &str,
        body: &impl Serialize,
    ) -> Outcome<T> {
        let client = {
            let members = self.members.borrow();
            members[member % members.len()].clone()
        };
        let body = serde_json::to_vec(body).expect("a request has only strings and numbers");
        let request = http::Request::post(path).header("content-type", "application/json").body(body);
        classify(client.request(request.expect("the path is valid"))).await
    }
}

/// The counter's value in the response to a read. A missing key counts as 0.
fn number(results: &[ReadResult]) -> Option<i64> {
    let [ReadResult::Values(values)] = results else { return None };
    values.first()?.as_ref().map_or(Some(0), |value| str::from_utf8(&value.0).ok()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_repeated_increments_and_stale_reads_are_found() {
        // Three increments were sent, and one has returned 2.
        for (operation, floor, value, expected) in [
            (History::incremented as fn(&mut History, i64, i64), 0, 1, None),
            (History::incremented, 2, 3, None),
            (History::incremented, 0, 2, Some("was lost")),
            (History::incremented, 2, 1, Some("was lost")),
            (History::incremented, 2, 4, Some("applied twice")),
            (History::read, 0, 0, None),
            (History::read, 2, 3, None),
            (History::read, 2, 1, Some("was stale")),
            (History::read, 2, 4, Some("applied twice")),
        ] {
            let mut history = History { begun: 3, ..History::default() };
            history.incremented(0, 2);
            operation(&mut history, floor, value);
            match (history.verify(), expected) {
                (Ok(()), None) => {}
                (Err(error), Some(expected)) if error.to_string().contains(expected) => {}
                (verdict, _) => panic!("{value} after {floor}: {verdict:?}"),
            }
        }
    }
}
