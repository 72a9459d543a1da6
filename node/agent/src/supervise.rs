//! Supervises one running container until it exits: runs its probes, reports its traps, and stops it on request.
//!
//! There is one supervisor for each running container, so it keeps as little of the pod as possible.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_node_client::events::{Events, Kind};
use isopod_node_net::local::Registration;
use isopod_node_net::port_relay::PortRelay;
use isopod_node_pod::runtime::{Reason, State};
use isopod_node_pod::state::{Slot, Termination};
use isopod_node_pod::stats::Traps;
use isopod_wasm::first_lines;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Declared, ObjectReference};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::hooks;
use crate::probe::{Finding, Prober, Target};
use crate::workload::Workload;

/// How long a stopping container continues to serve, so that all nodes remove it from their routes first. Less if its
/// grace period is short.
const DRAIN: Duration = Duration::from_millis(500);
/// The minimum interval between events about guest failures.
const TRAP_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Trap messages are truncated to this, since an event's message is limited to a kilobyte.
const TRAP_BYTES: usize = 900;

/// A container's desired state. It only advances in this order.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum DesiredState {
    /// Run.
    Run,
    /// Run the `preStop` hook, but do not stop yet.
    Prepare,
    /// Stop after the `preStop` hook.
    Stop(Stop),
}

impl DesiredState {
    /// The stop request, if any.
    pub(crate) fn stop(self) -> Option<Stop> {
        match self {
            Self::Stop(stop) => Some(stop),
            Self::Run | Self::Prepare => None,
        }
    }
}

/// A container's `preStop` hook, while it is pending or running.
type Hook = Option<BoxFuture<'static, ()>>;

/// A stop request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Stop {
    /// The end of the grace period, on the monotonic clock.
    pub deadline: Instant,
    /// Whether to serve new requests briefly.
    pub drain: Drain,
}

/// How a stopping container handles new requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drain {
    /// Serve them until the routes are updated.
    Serve,
    /// Take the container out of service at once.
    Refuse,
}

/// Something observed about a running or starting container.
#[derive(Debug)]
pub(crate) enum Observation {
    /// A probe result.
    Probe(Finding),
    /// An instance was killed for exceeding the memory limit. Other instances continue.
    OutOfMemory(Termination),
    /// The waiting message of a starting container.
    Progress(Option<String>),
}

/// An observation and the container that it concerns.
#[derive(Debug)]
pub(crate) struct Report {
    /// The pod's UID.
    pub uid: Arc<str>,
    /// The container's position in the pod.
    pub slot: Slot,
    /// The container's id, so that a late report is not attributed to a later run.
    pub id: String,
    /// The observation.
    pub found: Observation,
}

/// A container and everything needed to supervise it.
pub(crate) struct Supervised {
    /// The container.
    pub container: Workload,
    /// Its handler registrations.
    pub registrations: Vec<Registration>,
    /// Its ports on the machine.
    pub open_ports: Vec<PortRelay>,
    /// Its probes.
    pub prober: Option<Prober>,
    /// The target of its hooks.
    pub target: Target,
    /// Its spec, if it has a `preStop` hook.
    pub before_stop: Option<Box<Declared>>,
    /// The reference to the container in events.
    pub about: Box<ObjectReference>,
    /// The pod's UID.
    pub uid: Arc<str>,
    /// The container's position in the pod.
    pub slot: Slot,
    /// The channel for observations.
    pub reports: mpsc::Sender<Report>,
    /// Records failure events.
    pub events: Events,
}

impl Supervised {
    /// Runs until the container exits or is stopped through `stop`, and returns its termination.
    ///
    /// Not an `async fn`, whose future would store the arguments twice.
    #[expect(clippy::manual_async_fn, reason = "it is smaller")]
    pub(crate) fn run(
        mut self,
        mut stop: watch::Receiver<DesiredState>,
    ) -> impl Future<Output = Termination> + Send {
        async move {
            let mut state = self.container.state();
            let mut traps = TrapReporter::new(self.container.traps());
            let mut hook = self.hook(&stop);
            loop {
                // Cancel-safe: each branch only waits on state that is stored elsewhere.
                tokio::select! {
                    biased;
                    ended = exited(&mut state) => {
                        if traps.is_behind() {
                            self.report_traps(&mut traps);
                        }
                        return self.ended(ended);
                    }
                    asked = asked(&mut stop) => return Box::pin(self.stop(asked, stop, hook)).await,
                    () = finish(&mut hook), if hook.is_some() => {}
                    () = traps.due() => if let Some(end) = self.report_traps(&mut traps) {
                        Box::pin(self.report(Observation::OutOfMemory(end))).await;
                    },
                    finding = next_finding(self.prober.as_mut()) => {
                    Box::pin(self.report(Observation::Probe(finding))).await;
                }
                }
            }
        }
    }

    /// The `preStop` hook, which starts as soon as the desired state is not `Run`.
    fn hook(&mut self, stop: &watch::Receiver<DesiredState>) -> Hook {
        let declared = self.before_stop.take()?;
        let (mut stop, target) = (stop.clone(), self.target.clone());
        let (events, about) = (self.events.clone(), self.about.clone());
        Some(Box::pin(async move {
            // A dropped sender also means stop.
            stop.wait_for(|order| *order != DesiredState::Run).await.ok();
            if let Err(error) = Box::pin(hooks::before_stop(&declared, &target)).await {
                let message = format!("PreStopHook failed: {error}");
                events.tell(*about, Kind::Warning, "FailedPreStopHook", message);
            }
        }))
    }

    fn serves(&self) -> bool {
        !self.registrations.is_empty() || !self.open_ports.is_empty() || self.container.listens()
    }

    /// The future does not borrow `self`, which is not `Sync`.
    fn report(&self, found: Observation) -> impl Future<Output = ()> + use<> {
        let (uid, slot, id) = (self.uid.clone(), self.slot, self.container.id().to_owned());
        let reports = self.reports.clone();
        async move {
            // The channel closes only when the agent stops.
            reports.send(Report { uid, slot, id, found }).await.ok();
        }
    }

    /// Emits an event for new traps. Returns a termination if an instance ran out of memory.
    fn report_traps(&self, reporter: &mut TrapReporter) -> Option<Termination> {
        let (more, last, out_of_memory) = reporter.take();
        let failed = match more {
            _ if self.registrations.is_empty() => "Ended".to_owned(),
            1 => "A request failed".to_owned(),
            _ => format!("{more} requests failed, the last one"),
        };
        let (reason, what) = if out_of_memory {
            ("OOMKilled", "it exceeded the container's memory limit")
        } else {
            ("Trapped", "of a trap")
        };
        let message = format!("{failed} because {what}: {last}");
        let message = first_lines(&message, TRAP_BYTES).to_owned();
        self.events.tell((*self.about).clone(), Kind::Warning, reason, message);
        let State::Running { started_at } = *self.container.state().borrow() else { return None };
        // A command exits with its only instance, which is reported as its termination.
        (out_of_memory && !self.registrations.is_empty()).then(|| Termination {
            id: self.container.id().to_owned(),
            exit_code: 137,
            reason: Reason::OomKilled.as_str().to_owned(),
            message: last.to_string(),
            started_at: Some(started_at),
            finished_at: Timestamp::now(),
        })
    }

    /// Reports readiness for as long as it is polled. Never completes.
    fn readiness(&mut self) -> BoxFuture<'static, ()> {
        let mut prober = self.prober.take().map(Prober::only_readiness);
        let (uid, slot, id) = (self.uid.clone(), self.slot, self.container.id().to_owned());
        let reports = self.reports.clone();
        Box::pin(async move {
            loop {
                let found = Observation::Probe(next_finding(prober.as_mut()).await);
                reports.send(Report { uid: uid.clone(), slot, id: id.clone(), found }).await.ok();
            }
        })
    }

    /// Stops the container within its grace period, which a later request may shorten.
    async fn stop(mut self, asked: Stop, mut stop: watch::Receiver<DesiredState>, hook: Hook) -> Termination {
        let mut readiness = self.readiness();
        let mut current = tokio::select! {
            current = self.drain(asked, &mut stop, hook) => current,
            () = &mut readiness => asked,
        };
        self.registrations.clear();
        if !self.container.serves_while_stopping() {
            // It accepts no more requests, and would wait for a probe in flight.
            readiness = Box::pin(std::future::pending());
        }
        // A container with its own process serves until it exits, and its ports close with it.
        loop {
            tokio::select! {
                () = self.container.stop(left(current.deadline)) => break,
                shorter = sooner(&mut stop, current) => current = shorter,
                () = &mut readiness => {}
            }
        }
        let state = self.container.state().borrow().clone();
        self.ended(Some(state))
    }

    /// Finishes the hook and waits for the routes to drop the container. Returns the stop request in effect by then.
    async fn drain(
        &mut self,
        mut current: Stop,
        stop: &mut watch::Receiver<DesiredState>,
        mut hook: Hook,
    ) -> Stop {
        tokio::select! {
            _ = tokio::time::timeout(left(current.deadline), finish(&mut hook)) => {}
            shorter = sooner(stop, current) => current = shorter,
        }
        drop(hook);
        if current.drain == Drain::Serve && self.serves() {
            let pause = DRAIN.min(left(current.deadline) / 4);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                shorter = sooner(stop, current) => current = shorter,
            }
        }
        current
    }

    fn ended(&self, state: Option<State>) -> Termination {
        let id = self.container.id().to_owned();
        match state {
            Some(State::Exited { code, reason, message, started_at, finished_at }) => Termination {
                id,
                exit_code: code,
                reason: reason.as_str().to_owned(),
                message,
                started_at: Some(started_at),
                finished_at,
            },
            // The runtime lost track of it, so it is not running.
            Some(State::Running { .. }) | None => Termination {
                id,
                exit_code: 137,
                reason: Reason::Error.as_str().to_owned(),
                message: "the runtime lost track of the container".to_owned(),
                started_at: None,
                finished_at: Timestamp::now(),
            },
        }
    }
}

/// Waits for the container to exit. `None` if the runtime lost track of it.
async fn exited(state: &mut watch::Receiver<State>) -> Option<State> {
    let exited = state.wait_for(|state| matches!(state, State::Exited { .. })).await;
    exited.ok().map(|state| state.clone())
}

/// Waits for the hook to finish, if it has not yet. Cancel-safe: the future stays in `hook`.
async fn finish(hook: &mut Hook) {
    if let Some(running) = hook {
        running.await;
    }
    *hook = None;
}

/// Waits for a stop request. A dropped sender means an immediate stop.
async fn asked(stop: &mut watch::Receiver<DesiredState>) -> Stop {
    let asked = stop.wait_for(|order| order.stop().is_some()).await.ok().and_then(|order| order.stop());
    asked.unwrap_or_else(|| Stop { deadline: Instant::now(), drain: Drain::Refuse })
}

async fn next_finding(prober: Option<&mut Prober>) -> Finding {
    match prober {
        // Boxed, since most containers have no probes.
        Some(prober) => Box::pin(prober.next()).await,
        None => std::future::pending().await,
    }
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits for a stop request with an earlier deadline than `current`.
async fn sooner(stop: &mut watch::Receiver<DesiredState>, current: Stop) -> Stop {
    let earlier = |order: &DesiredState| order.stop().is_some_and(|asked| asked.deadline < current.deadline);
    match stop.wait_for(earlier).await.map(|order| order.stop()) {
        Ok(Some(asked)) => asked,
        // The sender was dropped.
        _ => std::future::pending().await,
    }
}

/// Tracks guest failures and how many have been reported.
struct TrapReporter {
    traps: Option<watch::Receiver<Traps>>,
    total: u64,
    out_of_memory: u64,
    not_before: Instant,
}

impl TrapReporter {
    fn new(traps: Option<watch::Receiver<Traps>>) -> Self {
        Self { traps, total: 0, out_of_memory: 0, not_before: Instant::now() }
    }

    /// Waits until there are new failures and the report interval has passed.
    async fn due(&mut self) {
        let reported = self.total;
        let more = match &mut self.traps {
            Some(traps) => traps.wait_for(|traps| traps.total > reported).await.is_ok(),
            None => false,
        };
        if !more {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep_until(self.not_before).await;
    }

    /// Whether there are unreported failures, due or not.
    fn is_behind(&self) -> bool {
        self.traps.as_ref().is_some_and(|traps| traps.borrow().total > self.total)
    }

    /// Returns the number of new failures, the last message, and whether any was an out-of-memory failure.
    fn take(&mut self) -> (u64, Arc<str>, bool) {
        let traps = self.traps.as_mut().map(|traps| traps.borrow_and_update().clone()).unwrap_or_default();
        let more = traps.total - self.total;
        let out_of_memory = traps.out_of_memory > self.out_of_memory;
        (self.total, self.out_of_memory) = (traps.total, traps.out_of_memory);
        self.not_before = Instant::now() + TRAP_REPORT_INTERVAL;
        (more, traps.last.unwrap_or_default(), out_of_memory)
    }
}
