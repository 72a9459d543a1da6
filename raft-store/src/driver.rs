//! The thread that owns the member: it drains the inbox, steps the member, and syncs the disk. The transport's tasks
//! also run on it, between its rounds.
//!
//! During a sync, new transactions accumulate in the inbox and share the next one. A second thread does the work on
//! whole files.

mod turns;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use self::turns::{Turns, Work};
use crate::disk::Disk;
use crate::error::DriverError;
use crate::log::Unsynced;
use crate::member::{Member, TICK};
use crate::shared::{Input, Shared};
use crate::transport::{self, Transport};
use crate::worker::Job;

/// How often an idle driver wakes up to expire old history.
const IDLE: Duration = Duration::from_secs(10);

/// After a sync that took at least this long, the driver waits `1 / GATHER_PART` of that time to collect the next
/// batch. For faster syncs, the kernel's timers are too coarse.
const SLOW_SYNC: Duration = Duration::from_micros(400);
const GATHER_PART: u32 = 8;
const GATHER_MAX: Duration = Duration::from_millis(5);

/// `BURST_INPUTS` inputs in one round indicate a burst, which is assumed to last `BURST_ROUNDS` rounds.
const BURST_INPUTS: usize = 4;
const BURST_ROUNDS: u32 = 4;
/// Capacity of the job queue; the member has only a few jobs of each kind.
const JOBS_MAX: usize = 16;

/// Owner of a member; must be run for writes to commit. Dropping it closes the store.
pub struct Driver {
    member: Member,
    disk: Arc<dyn Disk>,
    transport: Arc<dyn Transport>,
    tasks: Vec<Work>,
    shared: CloseOnDrop,
}

/// Stops the thread even if the future that waits for it is dropped.
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        // Fails if the thread has already ended.
        drop(self.0.inbox.push(Input::Shutdown));
    }
}

/// Closes the store however the driver ends, so that no caller is left waiting.
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<Shared>,
        member: Member,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
    ) -> Self {
        Self { member, disk, transport, tasks: Vec::new(), shared: CloseOnDrop(shared) }
    }

    /// Adds a task that runs on the driver's thread and ends with it, such as the transport, which is fastest there. It
    /// is polled while the driver is not waiting for the disk, and must neither block nor compute for long.
    #[must_use]
    pub fn beside(mut self, work: impl Future<Output = ()> + Send + 'static) -> Self {
        self.tasks.push(Box::pin(work));
        self
    }

    /// Runs until `shutdown`, finishes the requests already submitted, then closes. A disk error ends it with that
    /// error: writes then fail, and reads continue.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), DriverError> {
        let stop = StopOnDrop(self.shared.0.clone());
        let (ended, end) = oneshot::channel();
        let thread = std::thread::Builder::new().name("store-driver".to_owned());
        let started = thread.spawn(move || self.run_thread(ended));
        started.map_err(|source| DriverError::Thread { source })?;
        tokio::pin!(end);
        tokio::select! {
            // Cancel-safe: a oneshot receiver does not lose its value.
            result = &mut end => return result.unwrap_or(Err(DriverError::Panicked)),
            // Cancel-safe: it only waits.
            () = shutdown.cancelled() => {}
        }
        drop(stop);
        end.await.unwrap_or(Err(DriverError::Panicked))
    }

    /// Sends the result only after the co-located tasks have ended, so that a restart can bind the same addresses.
    fn run_thread(mut self, ended: oneshot::Sender<Result<(), DriverError>>) {
        let turns = Turns::start(std::mem::take(&mut self.tasks));
        let outcome = turns.map_err(|source| DriverError::Thread { source }).and_then(|turns| {
            let outcome = self.drive(&turns);
            turns.end();
            outcome
        });
        drop(ended.send(outcome));
    }

    fn drive(mut self, turns: &Turns) -> Result<(), DriverError> {
        let worker = Worker::start(self.shared.0.clone(), self.disk.clone())?;
        let result = self.serve(&worker, turns);
        self.member.close();
        self.shared.0.close();
        worker.stop();
        if let Err(error) = &result {
            tracing::error!(error = error as &dyn std::error::Error, "the store has stopped");
        }
        result
    }

    fn serve(&mut self, worker: &Worker, turns: &Turns) -> Result<(), DriverError> {
        let shared = self.shared.0.clone();
        let clock = shared.clock();
        let mut inputs = Vec::new();
        let mut burst_rounds_left = 0_u32;
        let mut ticked = Duration::ZERO;
        // The first round does the member's own startup work, without waiting for input.
        let mut wait = Duration::ZERO;
        while !self.member.is_stopping() || self.member.wants_more() {
            turns.until_filled(&shared.inbox, wait);
            if burst_rounds_left > 0 && !self.member.needs_ticks() {
                // In a burst, the first writer wakes this thread, which would preempt the threads that prepare the next
                // writes and sync a tiny batch. Let them run first. With peers, the round trip has the same effect.
                std::thread::yield_now();
            }
            shared.inbox.take(&mut inputs);
            burst_rounds_left =
                if inputs.len() >= BURST_INPUTS { BURST_ROUNDS } else { burst_rounds_left.saturating_sub(1) };
            let now = clock.elapsed();
            if inputs.is_empty() {
                shared.history.expire(now);
            }
            if self.member.needs_ticks() && now >= ticked + TICK {
                ticked = now;
                self.member.tick();
            }
            let answered = shared.counters.txns.load(Ordering::Relaxed);
            let mut unsynced = self.member.step(inputs.drain(..), now)?;
            let mut slowest = Duration::ZERO;
            self.send();
            while let Some(written) = unsynced {
                turns.poll_tasks();
                slowest = slowest.max(sync(&shared, &written)?);
                unsynced = self.member.synced(&written)?;
                // If more input is waiting, the remaining messages are sent with those of the next round.
                if unsynced.is_some() || shared.inbox.len() == 0 {
                    self.send();
                }
            }
            self.member.take_jobs().into_iter().try_for_each(|job| worker.submit(job))?;
            let answered = shared.counters.txns.load(Ordering::Relaxed) - answered;
            self.gather(answered, slowest, turns);
            wait = self.wait(ticked, clock.elapsed());
        }
        self.send();
        turns.poll_tasks();
        Ok(())
    }

    /// Briefly waits for the writers that were just acknowledged to submit their next write. Otherwise many concurrent
    /// writers split into two groups, each waiting for the other's sync. Skipped for a fast disk or a single writer.
    fn gather(&mut self, answered: u64, sync: Duration, turns: &Turns) {
        if answered > 1 && sync >= SLOW_SYNC {
            self.send();
            let answered = usize::try_from(answered).unwrap_or(usize::MAX);
            turns.gather(&self.shared.0.inbox, answered, (sync / GATHER_PART).min(GATHER_MAX));
        }
    }

    fn send(&mut self) {
        for envelope in self.member.take_messages() {
            if let Some(bytes) = transport::encode(self.shared.0.cluster, &envelope) {
                self.transport.send(envelope.to, bytes);
            }
        }
    }

    fn wait(&self, ticked: Duration, now: Duration) -> Duration {
        if self.member.wants_more() {
            return Duration::ZERO;
        }
        // Never tick sooner than a full tick after the last one: promises that are counted in ticks rely on it.
        let next = if self.member.needs_ticks() { ticked + TICK } else { now + IDLE };
        let wake = self.member.wake_at().map_or(next, |at| next.min(at));
        wake.saturating_sub(now)
    }
}

/// Waits for the disk; returns how long it took.
fn sync(shared: &Shared, written: &Unsynced) -> Result<Duration, DriverError> {
    let begun = Instant::now();
    written.sync()?;
    let took = begun.elapsed();
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    shared.counters.syncs.fetch_add(1, Ordering::Relaxed);
    shared.counters.sync_micros.fetch_add(micros, Ordering::Relaxed);
    Ok(took)
}

/// The thread that works on whole files.
struct Worker {
    jobs: SyncSender<Job>,
    thread: JoinHandle<()>,
}

impl Worker {
    fn start(shared: Arc<Shared>, disk: Arc<dyn Disk>) -> Result<Self, DriverError> {
        let (jobs, queue) = sync_channel(JOBS_MAX);
        let thread = std::thread::Builder::new().name("store-files".to_owned());
        let thread = thread.spawn(move || work(&queue, &shared, &*disk));
        Ok(Self { jobs, thread: thread.map_err(|source| DriverError::Thread { source })? })
    }

    /// Fails only when the worker has panicked.
    fn submit(&self, job: Job) -> Result<(), DriverError> {
        self.jobs.send(job).map_err(|_| DriverError::Panicked)
    }

    /// Waits for the current job to finish.
    fn stop(self) {
        drop(self.jobs);
        drop(self.thread.join());
    }
}

fn work(queue: &Receiver<Job>, shared: &Shared, disk: &dyn Disk) {
    for job in queue {
        // Fails if the store is closed, in which case the result is not needed.
        drop(shared.inbox.push(Input::Done(job.run(disk))));
    }
}

#[cfg(test)]
mod tests;
