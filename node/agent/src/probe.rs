//! Runs liveness, readiness and startup probes by the kubelet's rules: thresholds count consecutive results, the
//! startup probe runs first, and a container starts out live but not ready.
//!
//! An in-process HTTP handler is probed by calling it, without a connection.

mod attempt;
mod declared;
mod grpc;
pub mod metrics;
mod streak;

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction, Probe as Declaration};
use tokio::time::Instant;

pub use attempt::Target;

use self::attempt::Outcome;
use self::declared::Probe;
use self::metrics::Results;
use self::streak::{Streak, Verdict};

/// The kind of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Checks whether the container has started.
    Startup,
    /// Checks whether it should receive requests.
    Readiness,
    /// Checks whether it is still alive.
    Liveness,
}

impl Purpose {
    /// The capitalized name, as in the kubelet's messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Readiness => "Readiness",
            Self::Liveness => "Liveness",
        }
    }
}

/// A probe result that the agent must handle.
#[derive(Clone, Debug, PartialEq)]
pub enum Finding {
    /// One attempt failed.
    Failed {
        /// The probe that failed.
        purpose: Purpose,
        /// The failure message.
        message: String,
    },
    /// The startup probe passed.
    Started,
    /// The readiness probe reached its success threshold.
    Ready,
    /// The readiness probe reached its failure threshold.
    NotReady,
    /// The liveness or startup probe reached its failure threshold: the container must be stopped.
    Unhealthy {
        /// The probe that failed.
        purpose: Purpose,
        /// The probe's own `terminationGracePeriodSeconds`, if set.
        grace: Option<Duration>,
    },
}

/// The probes of one running container.
pub struct Prober {
    target: Target,
    started: bool,
    active: Vec<Active>,
    /// Findings that have not been returned yet.
    pending: Vec<Finding>,
}

struct Active {
    purpose: Purpose,
    probe: Probe,
    results: Results,
    streak: Streak,
    due: Instant,
    /// The attempt in progress, stored here so that it survives the caller's cancellation.
    attempt: Option<BoxFuture<'static, Outcome>>,
}

/// Which probes a container has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Declared {
    /// A startup probe.
    pub startup: bool,
    /// A readiness probe.
    pub readiness: bool,
}

/// Which of the probes that gate a container's status it declares.
pub fn declared(container: &Container) -> Declared {
    Declared { startup: container.startup_probe.is_some(), readiness: container.readiness_probe.is_some() }
}

/// All probes that the container declares.
pub(crate) fn all(container: &Container) -> impl Iterator<Item = (Purpose, &Declaration)> {
    let probes = [
        (Purpose::Startup, &container.startup_probe),
        (Purpose::Readiness, &container.readiness_probe),
        (Purpose::Liveness, &container.liveness_probe),
    ];
    probes.into_iter().filter_map(|(purpose, probe)| Some((purpose, probe.as_ref()?)))
}

/// Sends the HTTP request of a lifecycle hook. As in the kubelet, any response is a success; `Err` says why none
/// arrived.
pub(crate) async fn get(
    action: &HTTPGetAction,
    container: &Container,
    target: Target,
    timeout: Duration,
) -> Result<(), String> {
    // Boxed, because the caller's future lives as long as the container, and most containers have no hook.
    match Box::pin(attempt::check(declared::http_check(action, container), timeout, target)).await {
        Outcome::Passed | Outcome::Refused(_) => Ok(()),
        Outcome::Failed(message) | Outcome::Invalid(message) => Err(message),
    }
}

impl Prober {
    /// Creates the probes of a container that has just started; `None` if it declares none. Attempts are counted in
    /// `results`.
    pub(crate) fn new(
        container: &Container,
        target: Target,
        results: impl Fn(Purpose) -> Results,
    ) -> Option<Self> {
        let now = Instant::now();
        let active = all(container).map(|(purpose, declared)| {
            let probe = Probe::read(declared, container);
            let streak = Streak::new(probe.success_threshold, probe.failure_threshold);
            let (due, results) = (now + probe.initial_delay, results(purpose));
            Active { purpose, probe, results, streak, due, attempt: None }
        });
        let active: Vec<_> = active.collect();
        let started = active.iter().all(|active| active.purpose != Purpose::Startup);
        (!active.is_empty()).then(|| Self { target, started, active, pending: Vec::new() })
    }

    /// Retains only the readiness probe, for a container that is being stopped.
    pub(crate) fn only_readiness(mut self) -> Self {
        self.active.retain(|active| active.purpose == Purpose::Readiness);
        self.pending.retain(|finding| matches!(finding, Finding::Ready | Finding::NotReady));
        self
    }

    /// Resumes probing a container that has already run for `age`. Call it before the first finding.
    pub(crate) fn resume(&mut self, started: bool, age: Duration) {
        self.started |= started;
        for active in &mut self.active {
            active.due = Instant::now() + active.probe.initial_delay.saturating_sub(age);
        }
    }

    /// The next finding. Cancel-safe.
    pub async fn next(&mut self) -> Finding {
        loop {
            if let Some(finding) = self.pending.pop() {
                return finding;
            }
            let Self { target, started, active, .. } = self;
            // Only the startup probe runs until it passes; afterwards only the others run.
            let asking = active.iter_mut().filter(|active| (active.purpose == Purpose::Startup) != *started);
            let steps: Vec<_> = asking.map(|active| active.step(target).boxed()).collect();
            if steps.is_empty() {
                return std::future::pending().await;
            }
            let ((purpose, grace, turn, message), _, _) = futures::future::select_all(steps).await;
            self.take(purpose, grace, turn, message);
        }
    }

    fn take(
        &mut self,
        purpose: Purpose,
        grace: Option<Duration>,
        turn: Option<Verdict>,
        failure: Option<String>,
    ) {
        let change = match (purpose, turn) {
            (_, None) => None,
            (Purpose::Startup, Some(Verdict::Good)) => {
                self.started = true;
                Some(Finding::Started)
            }
            (Purpose::Readiness, Some(Verdict::Good)) => Some(Finding::Ready),
            (Purpose::Readiness, Some(Verdict::Bad)) => Some(Finding::NotReady),
            (Purpose::Liveness, Some(Verdict::Good)) => None,
            (Purpose::Startup | Purpose::Liveness, Some(Verdict::Bad)) => {
                Some(Finding::Unhealthy { purpose, grace })
            }
        };
        // Popped from the end, so the failure is reported before its consequence.
        self.pending.extend(change);
        self.pending.extend(failure.map(|message| Finding::Failed { purpose, message }));
    }
}

impl Active {
    /// Waits until the next attempt is due and makes it. Cancel-safe: the next call continues an attempt in progress.
    async fn step(
        &mut self,
        target: &Target,
    ) -> (Purpose, Option<Duration>, Option<Verdict>, Option<String>) {
        if self.attempt.is_none() {
            tokio::time::sleep_until(self.due).await;
        }
        let attempt = self.attempt.get_or_insert_with(|| attempt::attempt(&self.probe, target.clone()));
        let outcome = attempt.await;
        self.attempt = None;
        self.due = Instant::now() + self.probe.period;
        let (turn, message) = match outcome {
            Outcome::Passed => {
                self.results.passed.inc();
                (self.streak.record(Verdict::Good), None)
            }
            // An invalid probe does not count against the container.
            Outcome::Invalid(message) => (None, Some(message)),
            Outcome::Failed(message) | Outcome::Refused(message) => {
                self.results.failed.inc();
                (self.streak.record(Verdict::Bad), Some(message))
            }
        };
        (self.purpose, self.probe.grace, turn, message)
    }
}

#[cfg(test)]
mod tests;
