//! One member with its disk, and the driver's loop as the simulation runs it: a step up to a sync, the sync, and the
//! work after it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngExt};

use super::Micros;
use crate::config::Config;
use crate::disk::memory::{Faults, MemoryDisk};
use crate::error::{DriverError, OpenError};
use crate::log::Unsynced;
use crate::member::{Member, TICK};
use crate::membership::Founding;
use crate::open;
use crate::shared::{Input, Shared};
use crate::store::Store;
use crate::transport::{self, Envelope};
use crate::worker::{Job, Outcome};

pub(super) struct Node {
    pub(super) id: u64,
    pub(super) config: Config,
    pub(super) disk: MemoryDisk,
    pub(super) running: Option<Running>,
    /// Number of starts.
    pub(super) life: u64,
    /// Speed of its clock, in parts per million of the true speed.
    speed: u64,
    pub(super) paused: bool,
    /// Whether it is a member, or is about to be.
    pub(super) joined: bool,
    /// Whether it has learned of its removal.
    pub(super) removed: bool,
    /// Whether a bit in its memory has flipped and is still undetected.
    pub(super) flipped: bool,
    /// Whether it lost its data and is fetching it from the others.
    pub(super) returning: bool,
    pub(super) faults: Faults,
}

/// A running process.
pub(super) struct Running {
    pub(super) store: Store,
    pub(super) shared: Arc<Shared>,
    pub(super) member: Member,
    /// The sync that the driver is waiting for.
    pub(super) syncing: Option<Unsynced>,
    /// The worker thread's queue.
    pub(super) jobs: VecDeque<Job>,
    /// When the driver next wakes up.
    pub(super) wake: Option<Micros>,
    opened: Micros,
    ticked: Duration,
    election_ticks: usize,
}

/// The outputs of a turn.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) envelopes: Vec<(Bytes, Envelope)>,
    pub(super) jobs: Vec<Job>,
    /// Whether the process has finished its graceful shutdown.
    pub(super) stops: bool,
}

/// Why a process ended.
#[derive(Debug)]
pub(super) enum End {
    /// It was killed during a disk operation.
    Killed,
    /// It was shut down gracefully.
    Stopped,
    Failed(DriverError),
}

impl Node {
    pub(super) fn new(config: Config, disk: MemoryDisk, speed: u64) -> Self {
        let faults = Faults::default();
        let id = config.member.0;
        Self {
            id,
            joined: config.founding == Founding::Alone,
            config,
            disk,
            running: None,
            life: 0,
            speed,
            paused: false,
            removed: false,
            flipped: false,
            returning: false,
            faults,
        }
    }

    pub(super) fn start(&mut self, now: Micros, random: &mut StdRng) -> Result<(), OpenError> {
        self.life += 1;
        let (shared, member) = open::open(
            &self.config,
            crate::Timing::DEFAULT,
            None,
            Arc::new(self.disk.clone()),
            random.next_u64(),
        )?;
        self.running = Some(Running {
            store: Store::of(shared.clone()),
            shared,
            member,
            syncing: None,
            jobs: VecDeque::new(),
            wake: None,
            opened: now,
            ticked: Duration::ZERO,
            election_ticks: 0,
        });
        Ok(())
    }

    pub(super) fn send_one_by_one(&mut self) {
        if let Some(running) = &mut self.running {
            running.member.send_one_by_one();
        }
    }

    /// Kills the process. With `power`, unsynced data may also be lost.
    pub(super) fn crash(&mut self, power: Option<u64>) {
        self.running = None;
        self.paused = false;
        self.flipped = false;
        self.faults.killed_at = None;
        if let Some(seed) = power {
            self.disk = self.disk.crashed(seed);
        }
        self.apply_faults();
    }

    pub(super) fn apply_faults(&self) {
        self.disk.set_faults(self.faults.clone());
    }

    /// Whether the disk operation at which it is killed has been reached.
    fn was_killed(&self) -> bool {
        self.faults.killed_at.is_some_and(|at| self.disk.changes() >= at)
    }

    fn local(&self, opened: Micros, now: Micros) -> Duration {
        Duration::from_micros((now - opened) * self.speed / 1_000_000)
    }

    /// Publishes the simulated time to readers.
    pub(super) fn publish_time(&self, now: Micros) {
        if let Some(running) = &self.running {
            let nanos = self.local(running.opened, now).as_nanos() as u64;
            running.shared.simulated_nanos.store(nanos, Ordering::Relaxed);
        }
    }

    /// One round of the driver: drains the inbox, ticks the clock and steps the member.
    pub(super) fn turn(&mut self, now: Micros, random: &mut StdRng) -> Result<Effects, End> {
        let Some(opened) = self.running.as_ref().map(|running| running.opened) else {
            return Ok(Effects::default());
        };
        let local = self.local(opened, now);
        let running = self.running.as_mut().expect("checked to be there");
        let mut inputs = Vec::new();
        running.shared.inbox.take(&mut inputs);
        if inputs.is_empty() {
            running.shared.history.expire(local);
        }
        if running.member.needs_ticks() && local >= running.ticked + TICK {
            running.ticked = local;
            let draw = |range: std::ops::Range<usize>| random.random_range(range);
            running.member.draw_election_timeout(&mut running.election_ticks, draw);
            running.member.tick();
        }
        let stepped = running.member.step(inputs.into_iter(), local);
        self.go_on(stepped)
    }

    /// Performs the sync that the driver is waiting for, which may fail.
    pub(super) fn synced(&mut self) -> Result<Effects, End> {
        let Some(running) = &mut self.running else { return Ok(Effects::default()) };
        let Some(written) = running.syncing.take() else { return Ok(Effects::default()) };
        let stepped = match written.sync() {
            Ok(()) => running.member.synced(&written),
            Err(error) => Err(error.into()),
        };
        self.go_on(stepped)
    }

    fn go_on(&mut self, stepped: Result<Option<Unsynced>, DriverError>) -> Result<Effects, End> {
        if self.was_killed() {
            return Err(End::Killed);
        }
        let running = self.running.as_mut().expect("only a process that runs goes on");
        running.syncing = stepped.map_err(End::Failed)?;
        let cluster = running.shared.cluster;
        let envelopes = running.member.take_messages();
        let encode = |envelope: Envelope| Some((transport::encode(cluster, &envelope)?, envelope));
        let envelopes = envelopes.into_iter().filter_map(encode).collect();
        let waits = running.syncing.is_some();
        let jobs = if waits { Vec::new() } else { running.member.take_jobs() };
        let stops = !waits && running.member.is_stopping() && !running.member.wants_more();
        Ok(Effects { envelopes, jobs, stops })
    }

    /// Queues jobs for the worker thread; returns whether it was idle.
    pub(super) fn give(&mut self, jobs: Vec<Job>) -> bool {
        let Some(running) = &mut self.running else { return false };
        let was_idle = running.jobs.is_empty();
        running.jobs.extend(jobs);
        was_idle
    }

    /// Runs the worker thread's next job.
    pub(super) fn work(&mut self) -> Result<(), End> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let Some(job) = running.jobs.pop_front() else { return Ok(()) };
        let outcome: Outcome = job.run(&self.disk);
        drop(running.shared.inbox.push(Input::Done(outcome)));
        if self.was_killed() { Err(End::Killed) } else { Ok(()) }
    }

    /// Requests a graceful shutdown.
    pub(super) fn stop(&self) {
        if let Some(running) = &self.running {
            drop(running.shared.inbox.push(Input::Shutdown));
        }
    }

    /// Removes all files; the process will fetch the data from the others.
    pub(super) fn empty(&mut self) {
        self.disk = MemoryDisk::default();
        self.config.founding = Founding::Join;
        self.apply_faults();
    }

    /// As the driver does when the member has failed.
    pub(super) fn close(&mut self) {
        if let Some(running) = &mut self.running {
            running.member.close();
            running.shared.close();
        }
    }

    /// How long the driver sleeps without input.
    pub(super) fn sleep(&self, now: Micros) -> Micros {
        let Some(running) = &self.running else { return 0 };
        let tick = TICK.as_micros() as Micros;
        if running.member.wants_more() {
            return 0;
        }
        let local = self.local(running.opened, now);
        let until = running.member.wake_at().map_or(TICK, |at| TICK.min(at.saturating_sub(local)));
        (until.as_micros() as Micros).min(tick) * 1_000_000 / self.speed + 1
    }

    pub(super) fn has_input(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.shared.inbox.len() > 0)
    }

    pub(super) fn is_serving(&self) -> bool {
        self.running.is_some() && !self.paused
    }

    /// The running process, unless its memory is corrupt.
    pub(super) fn trusted(&self) -> Option<&Running> {
        self.running.as_ref().filter(|_| !self.flipped)
    }

    pub(super) fn leads(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.member.view().leads)
    }
}
