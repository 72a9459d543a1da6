//! Graceful node shutdown, as in the kubelet: ordinary pods stop first and critical pods last.

use std::mem::replace;
use std::time::Duration;

use isopod_node_pod::state::{Cause, Failure, Phase, spec};
use jiff::Timestamp;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Agent;
use super::entry::Entry;
use crate::health;
use crate::plan::{SIDECAR_GRACE_MIN, is_still_needed};
use crate::supervise::{DesiredState, Drain, Stop};

/// What is over only when its time was up is still told of.
const TELL: Duration = Duration::from_secs(2);

/// What becomes of the pods when the node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownMode {
    /// They end for good, so that others take their place on other nodes.
    EndPods {
        /// How long all of them have, in seconds' precision.
        period: Duration,
        /// How much of that is for those that the system needs, once the others have ended.
        critical: Duration,
    },
    /// Their containers are stopped, and started again by the next run of the node.
    StopContainers {
        /// How long they have.
        period: Duration,
    },
    /// Nothing: WebAssembly containers end with the node, Docker containers go on without it.
    AtOnce,
}

/// What pods no longer need is removed by then, or by the next run of the node.
const TIDY: Duration = Duration::from_secs(10);

/// Whether sidecars still wait for the other containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SidecarOrder {
    Kept,
    Over,
}

/// One part of the pods, and their time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stage {
    critical: bool,
    period: Duration,
}

/// How far the end has come.
#[derive(Debug)]
pub(super) struct Shutdown {
    /// Those that are still to come, the last first.
    rounds: Vec<Stage>,
    current: Option<Stage>,
    until: Instant,
}

impl Shutdown {
    fn new(period: Duration, critical: Duration) -> Self {
        let critical = critical.min(period);
        let rounds = vec![
            Stage { critical: true, period: critical },
            Stage { critical: false, period: period - critical },
        ];
        Self { rounds, current: None, until: Instant::now() }
    }

    /// When the pods that are ending now have had their time.
    pub(super) fn until(&self) -> Instant {
        self.until
    }

    fn next(&mut self) -> Option<Stage> {
        self.current = self.rounds.pop();
        // A sidecar has its least grace also when the other containers took the whole period.
        let time = |round: Stage| round.period + SIDECAR_GRACE_MIN + TELL;
        self.until = Instant::now() + self.current.map_or(Duration::ZERO, time);
        self.current
    }
}

impl Agent {
    /// Begins the end.
    pub(super) fn leave(&mut self) {
        if let ShutdownMode::EndPods { period, critical } = self.leave {
            self.leaving = Some(Shutdown::new(period, critical));
            let message = "Shutdown manager detected shutdown event".to_owned();
            self.starter.events.node(
                &self.node_name,
                isopod_node_client::events::Kind::Normal,
                "Shutdown",
                message,
            );
        }
    }

    /// Ends the next pods when those before them have ended, or had their time. True once all have.
    pub(super) fn has_left(&mut self) -> bool {
        loop {
            let Some(leaving) = &mut self.leaving else { return false };
            let in_time = Instant::now() < leaving.until;
            let current = leaving.current;
            let mut waiting = |round: Stage| self.pods.iter_mut().any(|(_, entry)| round.waits_for(entry));
            if in_time && current.is_some_and(&mut waiting) {
                return false;
            }
            let Some(round) = leaving.next() else { return true };
            let next = self.pods.iter_mut().filter(|(_, entry)| round.waits_for(entry));
            let next: Vec<_> = next.map(|(uid, _)| uid.clone()).collect();
            let ends = Timestamp::now().saturating_add(round.period).ok();
            for uid in next {
                // One that is ending already does not fail for it, but has no longer than the others.
                if let Some(entry) = self.pods.outline(&uid) {
                    entry.state.node_ends = ends;
                }
                self.mark(&uid);
                let message = "Pod was terminated in response to imminent node shutdown.".to_owned();
                self.fail(&uid, Failure { cause: Cause::Terminated, message, grace: Some(round.period) });
            }
            self.settle();
        }
    }

    /// Waits until what pods that have ended no longer need is removed, unless the node is to end at once.
    pub(super) async fn tidied(&mut self, shutdown: &CancellationToken) {
        let deadline = Instant::now() + TIDY;
        while self.tidying > 0 {
            // Cancel-safe: a task stays in its set.
            tokio::select! {
                Some(outcome) = self.tasks.join_next() => self.finished(outcome),
                () = tokio::time::sleep_until(deadline) => return,
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Asks all containers to stop and waits for them, but tells the API nothing of it.
    pub(super) async fn stop_containers(&mut self) {
        let ShutdownMode::StopContainers { period } = self.leave else { return };
        let deadline = Instant::now() + period;
        // Then sidecars wait for their turn no longer: one of Docker that was never asked would outlive the node.
        let last_call = deadline - SIDECAR_GRACE_MIN.min(period);
        loop {
            let now = Instant::now();
            let (turns, until) = if now < last_call {
                (SidecarOrder::Kept, last_call)
            } else {
                (SidecarOrder::Over, deadline)
            };
            if !self.ask_to_stop(deadline, turns) || deadline <= now {
                return;
            }
            // Cancel-safe: a task stays in its set.
            tokio::select! {
                Some(outcome) = self.tasks.join_next() => self.finished(outcome),
                () = tokio::time::sleep_until(until) => {}
            }
        }
    }

    /// False when nothing is left to be stopped.
    fn ask_to_stop(&self, deadline: Instant, turns: SidecarOrder) -> bool {
        let end = DesiredState::Stop(Stop { deadline, drain: Drain::Refuse });
        for entry in self.pods.outlines() {
            for ((slot, container), stop) in entry.state.slots().zip(&entry.stops) {
                let Some(stop) = stop else { continue };
                let runs = matches!(container.phase, Phase::Running(_));
                let waits = turns == SidecarOrder::Kept && runs && is_still_needed(&entry.state, slot);
                let order = if waits { DesiredState::Prepare } else { end };
                stop.send_if_modified(|given| given.stop().is_none() && replace(given, order) != order);
            }
        }
        self.pods.outlines().any(|entry| entry.state.containers.iter().any(|container| container.occupies()))
    }
}

impl Stage {
    /// Whether the pod belongs to it, and the API does not know yet that it has ended.
    fn waits_for(self, entry: &Entry) -> bool {
        let is_over = entry.state.removed || entry.has_final_phase();
        health::is_critical(spec(&entry.state.pod)) == self.critical && !is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_that_the_system_needs_go_last_and_have_their_own_time() {
        let seconds = Duration::from_secs;
        for (period, critical, want) in
            [(30, 10, [(false, 20), (true, 10)]), (5, 10, [(false, 0), (true, 5)])]
        {
            let mut leaving = Shutdown::new(seconds(period), seconds(critical));
            let rounds = want.map(|(critical, period)| Some(Stage { critical, period: seconds(period) }));
            assert_eq!([leaving.next(), leaving.next()], rounds);
            assert_eq!(leaving.next(), None);
        }
    }
}
