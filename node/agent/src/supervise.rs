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

/// A container that is asked to stop still answers for this long, so that every node's routes lose it first. Less
/// when its grace is short.
const DRAIN: Duration = Duration::from_millis(500);
/// Failures of guests are told at most this often.
const TRAP_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Trap messages are cut here: an event holds a kilobyte of message.
const TRAP_BYTES: usize = 900;

/// What is wanted of a container. It only ever moves on to a later one of these.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum DesiredState {
    /// To run.
    Run,
    /// To run its `preStop`, and to go on until its turn to stop has come.
    Prepare,
    /// To end, after its `preStop`.
    Stop(Stop),
}

impl DesiredState {
    /// The end, if that is asked for.
    pub(crate) fn stop(self) -> Option<Stop> {
        match self {
            Self::Stop(stop) => Some(stop),
            Self::Run | Self::Prepare => None,
        }
    }
}

/// A container's `preStop`, while it is still to come or under way.
type Hook = Option<BoxFuture<'static, ()>>;

/// The end that was asked for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Stop {
    /// When it must be over. By a clock that nobody sets.
    pub deadline: Instant,
    /// Whether new requests may still come for a moment.
    pub drain: Drain,
}

/// What to do with requests that still come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drain {
    /// Answer them until the routes have changed.
    Serve,
    /// Take the container out of service at once.
    Refuse,
}

/// What is found of a container while it runs.
#[derive(Debug)]
pub(crate) enum Observation {
    /// By a probe.
    Probe(Finding),
    /// An instance wanted more memory than it may have, and was ended for that. Others go on.
    OutOfMemory(Termination),
    /// What the container waits for while it is being started.
    Progress(Option<String>),
}

/// What was found, of which container.
#[derive(Debug)]
pub(crate) struct Report {
    /// The pod.
    pub uid: Arc<str>,
    /// The container in it.
    pub slot: Slot,
    /// The run of it, so that a late report is not taken for its successor's.
    pub id: String,
    /// What was found.
    pub found: Observation,
}

/// A container and what is needed to look after it.
pub(crate) struct Supervised {
    /// The container.
    pub container: Workload,
    /// Its places in the table of addresses.
    pub registrations: Vec<Registration>,
    /// Its ports on the machine.
    pub open_ports: Vec<PortRelay>,
    /// Its probes.
    pub prober: Option<Prober>,
    /// Where its hooks are sent.
    pub target: Target,
    /// As the pod declares it, if something is to be done before it stops.
    pub before_stop: Option<Box<Declared>>,
    /// The container, as events name it.
    pub about: Box<ObjectReference>,
    /// The pod's uid.
    pub uid: Arc<str>,
    /// Which container of the pod.
    pub slot: Slot,
    /// Where findings go.
    pub reports: mpsc::Sender<Report>,
    /// Where failures are told.
    pub events: Events,
}

impl Supervised {
    /// Returns how it ended: by itself or, once `stop` says so, because it was asked to.
    ///
    /// Not an `async fn`, which would hold all of it twice.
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
                // Each branch only waits for a change of something kept elsewhere, so dropping it loses nothing.
                tokio::select! {
                    biased;
                    ended = exited(&mut state) => {
                        if traps.is_behind() {
                            self.tell_traps(&mut traps);
                        }
                        return self.ended(ended);
                    }
                    asked = asked(&mut stop) => return Box::pin(self.stop(asked, stop, hook)).await,
                    () = finish(&mut hook), if hook.is_some() => {}
                    () = traps.due() => if let Some(end) = self.tell_traps(&mut traps) {
                        Box::pin(self.report(Observation::OutOfMemory(end))).await;
                    },
                    finding = next_finding(self.prober.as_mut()) => {
                    Box::pin(self.report(Observation::Probe(finding))).await;
                }
                }
            }
        }
    }

    /// Its `preStop`, which begins with the first word of its end.
    fn hook(&mut self, stop: &watch::Receiver<DesiredState>) -> Hook {
        let declared = self.before_stop.take()?;
        let (mut stop, target) = (stop.clone(), self.target.clone());
        let (events, about) = (self.events.clone(), self.about.clone());
        Some(Box::pin(async move {
            // Without anybody left to ask, the end has come too.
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

    /// Not a future of `self`, which cannot be shared between threads.
    fn report(&self, found: Observation) -> impl Future<Output = ()> + use<> {
        let (uid, slot, id) = (self.uid.clone(), self.slot, self.container.id().to_owned());
        let reports = self.reports.clone();
        async move {
            // The agent ends before its channel does; then nobody wants to know.
            reports.send(Report { uid, slot, id, found }).await.ok();
        }
    }

    /// Tells of failed requests. Returns the end of the last instance if that was for want of memory.
    fn tell_traps(&self, told: &mut TrapReporter) -> Option<Termination> {
        let (more, last, out_of_memory) = told.take();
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
        // A command ends with its only instance, and that is told as its end.
        (out_of_memory && !self.registrations.is_empty()).then(|| Termination {
            id: self.container.id().to_owned(),
            exit_code: 137,
            reason: Reason::OomKilled.as_str().to_owned(),
            message: last.to_string(),
            started_at: Some(started_at),
            finished_at: Timestamp::now(),
        })
    }

    /// Tells of its readiness for as long as this is polled: it never ends.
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

    /// Stops it within its grace, or a shorter one that is asked for meanwhile.
    async fn stop(mut self, asked: Stop, mut stop: watch::Receiver<DesiredState>, hook: Hook) -> Termination {
        let mut readiness = self.readiness();
        let mut current = tokio::select! {
            current = self.drain(asked, &mut stop, hook) => current,
            () = &mut readiness => asked,
        };
        self.registrations.clear();
        if !self.container.serves_while_stopping() {
            // It takes no more requests, and would wait for a probe under way.
            readiness = Box::pin(std::future::pending());
        }
        // A process of its own goes on answering until it ends; its ports close with it.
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

    /// Runs what is left of its hook, and lets the routes lose it. Returns the end that is asked for by then.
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
            // The runtime lost it: it certainly does not run.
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

/// Waits for the container's end. `None` if the runtime lost it.
async fn exited(state: &mut watch::Receiver<State>) -> Option<State> {
    let exited = state.wait_for(|state| matches!(state, State::Exited { .. })).await;
    exited.ok().map(|state| state.clone())
}

/// Waits until the hook has run, if it has not yet. Cancel-safe: it stays where it is.
async fn finish(hook: &mut Hook) {
    if let Some(running) = hook {
        running.await;
    }
    *hook = None;
}

/// Waits until the end is asked for. Without anybody left to ask, it is asked for at once.
async fn asked(stop: &mut watch::Receiver<DesiredState>) -> Stop {
    let asked = stop.wait_for(|order| order.stop().is_some()).await.ok().and_then(|order| order.stop());
    asked.unwrap_or_else(|| Stop { deadline: Instant::now(), drain: Drain::Refuse })
}

async fn next_finding(prober: Option<&mut Prober>) -> Finding {
    match prober {
        // Most containers have none.
        Some(prober) => Box::pin(prober.next()).await,
        None => std::future::pending().await,
    }
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Waits until an earlier end is asked for than the one under way.
async fn sooner(stop: &mut watch::Receiver<DesiredState>, current: Stop) -> Stop {
    let earlier = |order: &DesiredState| order.stop().is_some_and(|asked| asked.deadline < current.deadline);
    match stop.wait_for(earlier).await.map(|order| order.stop()) {
        Ok(Some(asked)) => asked,
        // Nobody is left to ask.
        _ => std::future::pending().await,
    }
}

/// Failures of guests, and how many of them were told.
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

    /// Waits until there is something to tell again.
    async fn due(&mut self) {
        let told = self.total;
        let more = match &mut self.traps {
            Some(traps) => traps.wait_for(|traps| traps.total > told).await.is_ok(),
            None => false,
        };
        if !more {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep_until(self.not_before).await;
    }

    /// Whether something is to be told, due or not.
    fn is_behind(&self) -> bool {
        self.traps.as_ref().is_some_and(|traps| traps.borrow().total > self.total)
    }

    /// How many are new, the text of the last, and whether memory was the matter.
    fn take(&mut self) -> (u64, Arc<str>, bool) {
        let traps = self.traps.as_mut().map(|traps| traps.borrow_and_update().clone()).unwrap_or_default();
        let more = traps.total - self.total;
        let out_of_memory = traps.out_of_memory > self.out_of_memory;
        (self.total, self.out_of_memory) = (traps.total, traps.out_of_memory);
        self.not_before = Instant::now() + TRAP_REPORT_INTERVAL;
        (more, traps.last.unwrap_or_default(), out_of_memory)
    }
}
