//! The health checks behind `/healthz`, `/livez` and `/readyz`.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::StatusCode;
use isopod_raft_store::Store;
use isopod_spec::registry;
use k8s_openapi::api::core::v1::Namespace;
use tokio::sync::Semaphore;

use super::Api;
use super::query::Query;
use super::reply::Reply;

/// A member that takes longer than this to apply all committed entries is lagging.
const CATCH_UP: Duration = Duration::from_secs(1);

/// A health endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The deprecated name of the liveness probe.
    Healthz,
    /// Liveness: whether the process needs a restart.
    Livez,
    /// Readiness: whether it should receive traffic.
    Readyz,
}

impl Probe {
    pub(crate) const ALL: [Probe; 3] = [Probe::Healthz, Probe::Livez, Probe::Readyz];

    /// The path without its slash, as printed in responses.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Probe::Healthz => "healthz",
            Probe::Livez => "livez",
            Probe::Readyz => "readyz",
        }
    }
}

/// A single health check.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Check {
    Ping,
    /// The member has a leader.
    Quorum,
    /// The member has applied all committed entries.
    Applied,
    /// The disk accepts writes.
    Storage,
    /// The authorization index has caught up with the member's state.
    Informers,
    Bootstrap,
    Shutdown,
}

/// Checks whether the member keeps up with the leader. Anonymous callers can trigger it, so only one request at a time
/// reaches the store; concurrent callers get the last result.
pub(crate) struct LagCheck {
    asking: Semaphore,
    last: AtomicBool,
}

impl Check {
    /// The checks of a probe. Those of `/readyz` fail while requests should go elsewhere, the others only when a
    /// restart is needed.
    pub(crate) fn of(probe: Probe) -> &'static [Check] {
        use Check::{Applied, Bootstrap, Informers, Ping, Quorum, Shutdown, Storage};
        match probe {
            Probe::Readyz => &[Ping, Quorum, Applied, Storage, Informers, Bootstrap, Shutdown],
            Probe::Healthz | Probe::Livez => &[Ping],
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Check::Ping => "ping",
            Check::Quorum => "raft-quorum",
            Check::Applied => "raft-applied",
            Check::Storage => "storage",
            Check::Informers => "informer-sync",
            Check::Bootstrap => "bootstrap",
            Check::Shutdown => "shutdown",
        }
    }

    /// Runs the check. Waits at most one second.
    pub(crate) async fn is_healthy(self, api: &Api) -> bool {
        let store = api.objects.store();
        let has_leader = || store.leadership().borrow().leader.is_some();
        match self {
            Check::Ping => true,
            Check::Quorum => has_leader(),
            Check::Applied => has_leader() && api.lag_check.ask(store).await,
            Check::Storage => !store.status().disk_full,
            Check::Informers => api.access.is_synchronized() && api.access.caught_up().await,
            Check::Bootstrap => has_default_namespace(api),
            Check::Shutdown => !api.shutdown.is_cancelled(),
        }
    }
}

impl LagCheck {
    pub(crate) fn new() -> LagCheck {
        LagCheck { asking: Semaphore::new(1), last: AtomicBool::new(false) }
    }

    async fn ask(&self, store: &Store) -> bool {
        if let Ok(_turn) = self.asking.try_acquire() {
            let read = tokio::time::timeout(CATCH_UP, store.linearizable()).await;
            self.last.store(matches!(read, Ok(Ok(_))), Ordering::Relaxed);
        }
        self.last.load(Ordering::Relaxed)
    }
}

/// The paths of all probes and their checks.
pub(crate) fn paths() -> impl Iterator<Item = String> {
    Probe::ALL.into_iter().flat_map(|probe| {
        let checks = Check::of(probe).iter().map(move |check| format!("/{}/{}", probe.name(), check.name()));
        checks.chain([format!("/{}", probe.name())])
    })
}

/// A new cluster is not ready until the `default` namespace exists.
fn has_default_namespace(api: &Api) -> bool {
    let key = registry::kind_of::<Namespace>().key("", "default");
    api.objects.store().snapshot().get(&key).is_some()
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Result {
    Healthy,
    Excluded,
    Failed,
}

/// The results of one probe's checks, as listed in the response.
struct Report<'a> {
    probe: Probe,
    results: Vec<(&'a str, Result)>,
    /// Excluded names that match no check of the probe.
    unknown: Vec<&'a str>,
}

impl Report<'_> {
    fn has_failed(&self) -> bool {
        self.results.iter().any(|(_, result)| *result == Result::Failed)
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, result) in &self.results {
            match result {
                Result::Healthy => writeln!(f, "[+]{name} ok")?,
                Result::Excluded => writeln!(f, "[+]{name} excluded: ok")?,
                // Anonymous callers can read this, so the reason is withheld.
                Result::Failed => writeln!(f, "[-]{name} failed: reason withheld")?,
            }
        }
        if !self.unknown.is_empty() {
            let names: Vec<String> = self.unknown.iter().map(|name| format!("{name:?}")).collect();
            let names = names.join(",");
            writeln!(f, "warn: some health checks cannot be excluded: no matches for {names}")?;
        }
        let outcome = if self.has_failed() { "failed" } else { "passed" };
        writeln!(f, "{} check {outcome}", self.probe.name())
    }
}

/// Serves a probe, or one of its checks.
pub(crate) async fn answer(api: &Api, probe: Probe, only: Option<&str>, query: &Query) -> Reply {
    let checks = Check::of(probe);
    let excluded: Vec<&str> = query.all("exclude").collect();
    let mut results = Vec::new();
    for check in checks.iter().filter(|check| only.is_none_or(|only| only == check.name())) {
        let result = match () {
            () if excluded.contains(&check.name()) => Result::Excluded,
            () if check.is_healthy(api).await => Result::Healthy,
            () => Result::Failed,
        };
        results.push((check.name(), result));
    }
    let is_unknown = |name: &&str| checks.iter().all(|check| check.name() != *name);
    let unknown = excluded.iter().copied().filter(is_unknown).collect();
    let report = Report { probe, results, unknown };
    match () {
        () if report.results.is_empty() => Reply::text(StatusCode::NOT_FOUND, "404 page not found\n"),
        () if report.has_failed() => Reply::text(StatusCode::INTERNAL_SERVER_ERROR, report.to_string()),
        () if query.get("verbose").is_some() => Reply::text(StatusCode::OK, report.to_string()),
        () => Reply::text(StatusCode::OK, "ok"),
    }
}
