//! Enforces quotas, so that concurrent writes through any members never exceed them.
//!
//! Each namespace with a quota has a *fence*: an empty key that every write which could raise usage compares in its
//! transaction. A member that rewrites the fence thereby fails all such writes in flight. It can then count usage
//! exactly, and admit further writes from that count in memory, concurrently and with no extra round trip, until another
//! member rewrites the fence. Deletes and failed writes leave the count too high, so a write that does not fit is decided
//! by a fresh count. Writing a quota's spec rewrites the fence too, so that a lagging member cannot miss it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use isopod_raft_store::{Compare, Op, Revision, Snapshot, Store, Txn};
use isopod_spec::quantity::Amount;
use isopod_spec::resource::Update;
use isopod_spec::status::Status;
use isopod_storage::admission::{Quota, Request};
use isopod_storage::objects::{propose_failed, read_failed};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use k8s_openapi::jiff::Timestamp;
use tokio::time::Instant;

use crate::count::{Counter, has_quotas, quota_range, quotas};
use crate::limit::{CLAIMS, Limit, PODS, SERVICES};
use crate::usage::{Amounts, Usage};

/// The prefix of the fences, which the namespace's name follows.
pub(crate) const FENCES: &str = "/isopod/quota-fences/v1/";

/// A member that loses a fence this soon after taking it is contending with another one. It waits for a random part of
/// this time before it takes the fence back, so that each commits a batch in turn.
const CONTENTION: Duration = Duration::from_millis(30);

pub(crate) fn fence(namespace: &str) -> Bytes {
    [FENCES, namespace].concat().into()
}

/// The quota step of one member's admission chain.
pub struct Gate {
    store: Store,
    accounts: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Account>>>>,
}

/// A member's quota state for one namespace.
#[derive(Default)]
struct Account {
    /// The revisions of the quotas from which `limits` were read.
    revisions: Vec<(Bytes, Revision)>,
    limits: Vec<Limit>,
    counter: Counter,
    ledger: Option<Ledger>,
}

/// An upper bound of each limit's usage, which holds while the fence is at this revision.
struct Ledger {
    fence: Revision,
    taken: Instant,
    used: Vec<Amounts>,
}

impl Gate {
    /// A gate for the member that owns `store`.
    pub fn new(store: Store) -> Gate {
        Gate { store, accounts: Mutex::default() }
    }

    async fn additions(&self, request: &Request<'_>, attempt: usize) -> Result<Txn, Status> {
        let mut txn = Txn::default();
        if let Some(quota) = request.object.get::<ResourceQuota>()
            && request.old.and_then(|old| old.get::<ResourceQuota>()).is_none_or(|old| old.spec != quota.spec)
        {
            txn.ops.push(Op::Put(fence(request.namespace), Bytes::new()));
        }
        let may_raise_usage = match request.old {
            None => request.kind.namespaced(),
            Some(_) => {
                matches!(Update::new(request.target, request.kind.message()), Update::Main | Update::Resize)
                    && [PODS, SERVICES, CLAIMS].contains(&request.kind.root())
            }
        };
        if may_raise_usage {
            let snapshot = self.store.snapshot();
            txn.compares.push(match has_quotas(&snapshot, request.namespace) {
                true => Box::pin(self.admit(request, attempt)).await?,
                false => unchanged(&snapshot, request.namespace),
            });
        }
        Ok(txn)
    }

    /// Returns the compare under which the write fits.
    async fn admit(&self, request: &Request<'_>, attempt: usize) -> Result<Compare, Status> {
        let (namespace, key) = (request.namespace, fence(request.namespace));
        let write = Write {
            request,
            new: Usage::of(request.object).unwrap_or_default(),
            old: request.old.and_then(Usage::of),
        };
        let account = self.account(namespace);
        let mut account = account.lock().await;
        let snapshot = self.store.snapshot();
        let fenced = snapshot.get(&key).map(|entry| entry.modified);
        if !request.dry_run
            && let Ok(charges) = account.charges(&snapshot, &write)
            && (charges.iter().all(Amounts::is_empty) || account.spend(fenced, &charges).is_ok())
        {
            return Ok(unchanged(&snapshot, namespace));
        }
        let is_lost = |ledger: &Ledger| Some(ledger.fence) != fenced && ledger.taken.elapsed() < CONTENTION;
        if attempt > 0 || account.ledger.as_ref().is_some_and(is_lost) {
            tokio::time::sleep(CONTENTION.mul_f64(rand::random())).await;
        }
        // Only the newest state may deny, and a denial writes nothing.
        let snapshot = self.store.linearizable().await.map_err(|error| read_failed(&error))?;
        let denied = |why: String| Status::forbidden(request.kind, request.object.name(), &why);
        let charges = account.charges(&snapshot, &write).map_err(denied)?;
        let used = account.count(&snapshot, namespace);
        check(&account.limits, &used, &charges).map_err(denied)?;
        if request.dry_run {
            return Ok(unchanged(&snapshot, namespace));
        }
        let taken = self.store.propose(Txn::of(vec![Op::Put(key.clone(), Bytes::new())])).await;
        let fence = taken.map_err(|error| propose_failed(&error))?.revision;
        let snapshot = self.store.snapshot();
        let charges = account.charges(&snapshot, &write).map_err(denied)?;
        let used = account.count(&snapshot, namespace);
        account.ledger = Some(Ledger { fence, taken: Instant::now(), used });
        account.spend(Some(fence), &charges).map_err(denied)?;
        Ok(Compare::Modified(key, fence))
    }

    fn account(&self, namespace: &str) -> Arc<tokio::sync::Mutex<Account>> {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(account) = accounts.get(namespace) {
            return Arc::clone(account);
        }
        if accounts.len().is_power_of_two() {
            let snapshot = self.store.snapshot();
            accounts.retain(|namespace, _| has_quotas(&snapshot, namespace));
        }
        Arc::clone(accounts.entry(namespace.to_owned()).or_default())
    }
}

impl Quota for Gate {
    fn reserve<'a>(&'a self, request: &'a Request<'_>, attempt: usize) -> BoxFuture<'a, Result<Txn, Status>> {
        Box::pin(self.additions(request, attempt))
    }
}

/// A write with the usage of its objects.
struct Write<'a> {
    request: &'a Request<'a>,
    new: Usage,
    old: Option<Usage>,
}

impl Account {
    /// The write's charge under each quota of this state.
    fn charges(&mut self, snapshot: &Snapshot, write: &Write<'_>) -> Result<Vec<Amounts>, String> {
        let Write { request, new, old } = write;
        self.read_limits(snapshot, request.namespace);
        let (now, mut charges) = (Timestamp::now(), Vec::new());
        for limit in &self.limits {
            let enters = limit.selects(new) && !old.as_ref().is_some_and(|old| limit.selects(old));
            let is_resized =
                limit.selects(new) && Update::new(request.target, request.kind.message()) == Update::Resize;
            if let Some(pod) = request.object.get::<Pod>().filter(|_| enters || is_resized) {
                limit.check_stated(pod)?;
            }
            charges.push(limit.charge(request.kind.root(), new, old.as_ref(), now));
        }
        Ok(charges)
    }

    fn read_limits(&mut self, snapshot: &Snapshot, namespace: &str) {
        let stored = snapshot.range(&quota_range(Some(namespace)));
        let revisions: Vec<_> = stored.map(|(key, entry)| (key.clone(), entry.modified)).collect();
        if revisions == self.revisions {
            return;
        }
        let limits: Vec<Limit> = quotas(snapshot, namespace).iter().map(Limit::of).collect();
        if limits != self.limits {
            (self.limits, self.ledger) = (limits, None);
        }
        self.revisions = revisions;
    }

    fn count(&mut self, snapshot: &Snapshot, namespace: &str) -> Vec<Amounts> {
        self.counter.count(snapshot, namespace, &self.limits, Timestamp::now())
    }

    /// Adds the charges to the ledger, if it is that of `fence` and they fit.
    fn spend(&mut self, fence: Option<Revision>, charges: &[Amounts]) -> Result<(), String> {
        let ledger = self.ledger.as_mut().filter(|ledger| Some(ledger.fence) == fence);
        let ledger = ledger.ok_or_else(|| "usage has not been counted".to_owned())?;
        check(&self.limits, &ledger.used, charges)?;
        for (used, charge) in ledger.used.iter_mut().zip(charges) {
            for (resource, amount) in used.iter_mut() {
                *amount += charge.get(resource).copied().unwrap_or(Amount::ZERO);
            }
        }
        Ok(())
    }
}

fn check(limits: &[Limit], used: &[Amounts], charges: &[Amounts]) -> Result<(), String> {
    limits.iter().zip(used).zip(charges).try_for_each(|((limit, used), charge)| limit.check(used, charge))
}

/// Holds while the namespace's fence is as in this state.
fn unchanged(snapshot: &Snapshot, namespace: &str) -> Compare {
    let key = fence(namespace);
    match snapshot.get(&key) {
        Some(entry) => Compare::Modified(key, entry.modified),
        None => Compare::Absent(key),
    }
}
