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

/// Extra time to write the status of a pod that used its whole grace period.
const STATUS_WRITE_TIME: Duration = Duration::from_secs(2);

/// How pods are handled at node shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownMode {
    /// Pods are terminated, so that they are replaced on other nodes.
    EndPods {
        /// The total grace period, with a precision of seconds.
        period: Duration,
        /// The part of `period` reserved for critical pods, which stop after the others.
        critical: Duration,
    },
    /// Containers are stopped, and restarted by the node's next run.
    StopContainers {
        /// The grace period.
        period: Duration,
    },
    /// Nothing is stopped: WebAssembly containers end with the process, and Docker containers continue to run.
    AtOnce,
}

/// How long shutdown waits for cleanup. The node's next run removes the rest.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether sidecars still wait for the other containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SidecarOrder {
    Kept,
    Over,
}

/// A shutdown stage: the ordinary or the critical pods, and their grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stage {
    critical: bool,
    period: Duration,
}

/// The progress of a shutdown.
#[derive(Debug)]
pub(super) struct Shutdown {
    /// The remaining stages, in reverse order.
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

    /// The deadline of the current stage.
    pub(super) fn until(&self) -> Instant {
        self.until
    }

    fn next(&mut self) -> Option<Stage> {
        self.current = self.rounds.pop();
        // Sidecars get their minimum grace period even if the other containers used the whole period.
        let time = |round: Stage| round.period + SIDECAR_GRACE_MIN + STATUS_WRITE_TIME;
        self.until = Instant::now() + self.current.map_or(Duration::ZERO, time);
        self.current
    }
}

impl Agent {
    /// Starts the graceful shutdown.
    pub(super) fn begin_shutdown(&mut self) {
        if let ShutdownMode::EndPods { period, critical } = self.shutdown_mode {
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

    /// Starts the next stage when the current one has finished or timed out. Returns true after the last.
    pub(super) fn advance_shutdown(&mut self) -> bool {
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
                // A pod that is already terminating is not marked as failed, but gets the same deadline.
                if let Some(entry) = self.pods.outline(&uid) {
                    entry.state.node_ends = ends;
                }
                self.mark(&uid);
                let message = "Pod was terminated in response to imminent node shutdown.".to_owned();
                self.fail(&uid, Failure { cause: Cause::Terminated, message, grace: Some(round.period) });
            }
            self.reconcile();
        }
    }

    /// Waits for the cleanup of terminated pods, unless `shutdown` is cancelled.
    pub(super) async fn wait_for_cleanup(&mut self, shutdown: &CancellationToken) {
        let deadline = Instant::now() + CLEANUP_TIMEOUT;
        while self.pending_cleanups > 0 {
            // Cancel-safe: a task stays in its set.
            tokio::select! {
                Some(outcome) = self.tasks.join_next() => self.finished(outcome),
                () = tokio::time::sleep_until(deadline) => return,
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Stops all containers and waits for them, without reporting it to the API.
    pub(super) async fn stop_containers(&mut self) {
        let ShutdownMode::StopContainers { period } = self.shutdown_mode else { return };
        let deadline = Instant::now() + period;
        // From then on sidecars are stopped too: a Docker sidecar that was never signalled would outlive the node.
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

    /// Signals the containers to stop. Returns false when none is left.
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
    /// Whether the pod belongs to this stage and has not terminated according to the API.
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
