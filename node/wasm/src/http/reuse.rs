//! The pool of a container's reused instances: assigns requests to them, and decides when each must end.
//!
//! All decisions are made here under one lock. The instances themselves live in their `worker` tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Request;
use isopod_node_net::body::Body;
use isopod_spec::core::pod::annotations::Reuse;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::call::ResponseSender;
use super::{FINISH_TIME, ResponseEnd};
use crate::failure::Failure;

/// The instances of one container.
pub(super) struct Pool {
    pub(super) reuse: Reuse,
    /// Notified when an instance can accept another request.
    pub(super) freed: Notify,
    /// Maximum number of instances. Admission does not bound it, because an instance may keep running after its
    /// response was read.
    most: usize,
    instances: Mutex<Instances>,
}

#[derive(Default)]
struct Instances {
    /// Searched from the end, so the newest instance is tried first.
    all: Vec<Instance>,
    next_id: u64,
    closed: bool,
}

struct Instance {
    id: u64,
    /// `None` once it accepts no more requests.
    jobs: Option<mpsc::Sender<Job>>,
    working_on: u32,
    left: u32,
    next_request: u64,
    /// The deadlines of abandoned requests, by request number.
    abandoned_requests: Vec<(u64, Stop)>,
    /// The deadline for a retired instance to finish.
    retired: Option<Stop>,
    deadline: watch::Sender<Option<Stop>>,
    ended: watch::Receiver<Option<Failure>>,
}

/// An instance's deadline, and the end of the response that set it. `None` if a request was abandoned before its
/// response.
pub(super) type Stop = (Instant, Option<ResponseEnd>);

/// A request that is sent to a worker.
pub(super) struct Job {
    pub(super) request: Request<Body>,
    pub(super) sender: ResponseSender,
    /// Held until the guest is done with the request.
    pub(super) assignment: Assignment,
    /// Resolves when the caller drops the response.
    pub(super) gone: oneshot::Receiver<()>,
}

/// A request that no instance accepted.
pub(super) type Unassigned = Box<(Request<Body>, ResponseSender)>;

/// An assigned request, to be sent after the lock is released, because dropping an assignment takes that lock.
struct Dispatch {
    jobs: mpsc::Sender<Job>,
    job: Job,
    pending: PendingResponse,
}

/// The worker's side of a request's assignment to an instance.
pub(super) struct Assignment {
    pool: Arc<Pool>,
    instance: u64,
    number: u64,
    answered: Arc<AtomicBool>,
    over: Option<oneshot::Sender<Request<Body>>>,
}

/// The caller's side of a request's assignment, held until the response has been read.
pub(super) struct PendingResponse {
    pool: Arc<Pool>,
    instance: u64,
    number: u64,
    answered: Arc<AtomicBool>,
    /// `None` until the response head has arrived.
    response: Option<ResponseEnd>,
    ended: watch::Receiver<Option<Failure>>,
    over: oneshot::Receiver<Request<Body>>,
    _gone: oneshot::Sender<()>,
}

/// Why a request got no response.
pub(super) enum End {
    /// The instance failed before it started the request.
    NotStarted(Box<Request<Body>>),
    /// The guest finished without responding.
    NoResponse,
    /// The instance failed.
    Failed(Failure),
}

/// The channels of a new instance's worker.
pub(super) struct WorkerChannels {
    pub(super) id: u64,
    pub(super) jobs: mpsc::Receiver<Job>,
    pub(super) deadline: watch::Receiver<Option<Stop>>,
    pub(super) ended: watch::Sender<Option<Failure>>,
}

impl Pool {
    pub(super) fn new(reuse: Reuse, most: usize) -> Arc<Self> {
        Arc::new(Self { reuse, freed: Notify::new(), most, instances: Mutex::default() })
    }

    fn instances(&self) -> MutexGuard<'_, Instances> {
        self.instances.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Assigns a request to an instance with spare capacity, or returns it.
    pub(super) fn assign(
        self: &Arc<Self>,
        request: Request<Body>,
        sender: ResponseSender,
    ) -> Result<PendingResponse, Unassigned> {
        let mut instances = self.instances();
        let at_a_time = self.reuse.at_a_time;
        let free = instances
            .all
            .iter_mut()
            .rev()
            .find(|instance| instance.jobs.is_some() && instance.working_on < at_a_time);
        let given = match free {
            Some(instance) => instance.take(self, request, sender)?,
            None => return Err(Box::new((request, sender))),
        };
        drop(instances);
        Ok(given.send())
    }

    /// Whether the instance limit is reached. `freed` is notified when an instance ends.
    pub(super) fn is_full(&self) -> bool {
        let instances = self.instances();
        !instances.closed && instances.all.len() >= self.most
    }

    /// Whether the pool is closed to new instances.
    pub(super) fn is_closed(&self) -> bool {
        self.instances().closed
    }

    /// Assigns a request to a new instance, or returns it if the pool is closed or full.
    pub(super) fn add(
        self: &Arc<Self>,
        request: Request<Body>,
        sender: ResponseSender,
    ) -> Result<(PendingResponse, WorkerChannels), Unassigned> {
        let mut instances = self.instances();
        if instances.closed || instances.all.len() >= self.most {
            return Err(Box::new((request, sender)));
        }
        let id = instances.next_id;
        instances.next_id += 1;
        let (jobs_sender, jobs) = mpsc::channel(self.reuse.at_a_time as usize);
        let (deadline_sender, deadline) = watch::channel(None);
        let (ended, ended_receiver) = watch::channel(None);
        let mut instance = Instance {
            id,
            jobs: Some(jobs_sender),
            working_on: 0,
            left: self.reuse.requests,
            next_request: 0,
            abandoned_requests: Vec::new(),
            retired: None,
            deadline: deadline_sender,
            ended: ended_receiver,
        };
        let given = instance.take(self, request, sender)?;
        instances.all.push(instance);
        drop(instances);
        Ok((given.send(), WorkerChannels { id, jobs, deadline, ended }))
    }

    /// Retires an idle instance and returns true, unless a request has just been assigned to it.
    pub(super) fn retire_if_idle(&self, id: u64) -> bool {
        let mut instances = self.instances();
        let Some(instance) = instances.find(id) else { return true };
        if instance.working_on > 0 {
            return false;
        }
        instance.retire();
        true
    }

    /// Resolves when an instance has had no caller for `time`. This catches a guest that computes continuously and so
    /// never reaches its idle timeout.
    pub(super) async fn abandoned(&self, id: u64, ended: &watch::Sender<Option<Failure>>, time: Duration) {
        let mut before = None;
        loop {
            tokio::time::sleep(time).await;
            // The pool's entry holds one receiver, and each caller holds another.
            let turns = self.instances().find(id).map(|instance| instance.next_request);
            let now = turns.filter(|_| ended.receiver_count() == 1);
            if now.is_some() && now == before {
                return;
            }
            before = now;
        }
    }

    /// Stops assigning requests to this instance.
    pub(super) fn retire(&self, id: u64) {
        if let Some(instance) = self.instances().find(id) {
            instance.retire();
        }
    }

    /// Removes an instance whose worker has exited.
    pub(super) fn remove(&self, id: u64) {
        self.instances().all.retain(|instance| instance.id != id);
        self.freed.notify_one();
    }

    /// Retires all instances; they exit after their assigned requests.
    pub(super) fn close(&self) {
        let mut instances = self.instances();
        instances.closed = true;
        instances.all.iter_mut().for_each(Instance::retire);
    }
}

impl Instances {
    fn find(&mut self, id: u64) -> Option<&mut Instance> {
        self.all.iter_mut().find(|instance| instance.id == id)
    }
}

impl Instance {
    /// Assigns a request to this instance, or returns it if the instance is retired.
    fn take(
        &mut self,
        pool: &Arc<Pool>,
        request: Request<Body>,
        sender: ResponseSender,
    ) -> Result<Dispatch, Unassigned> {
        let Some(jobs) = self.jobs.clone() else { return Err(Box::new((request, sender))) };
        let number = self.next_request;
        let answered = Arc::new(AtomicBool::new(false));
        let (gone_sender, gone) = oneshot::channel();
        let (over_sender, over) = oneshot::channel();
        let assignment = Assignment {
            pool: pool.clone(),
            instance: self.id,
            number,
            answered: answered.clone(),
            over: Some(over_sender),
        };
        self.next_request += 1;
        self.working_on += 1;
        self.left -= 1;
        if self.left == 0 {
            self.jobs = None;
        }
        let (ended, pool) = (self.ended.clone(), pool.clone());
        let pending = PendingResponse {
            pool,
            instance: self.id,
            number,
            answered,
            response: None,
            ended,
            over,
            _gone: gone_sender,
        };
        Ok(Dispatch { jobs, job: Job { request, sender, assignment, gone }, pending })
    }

    fn retire(&mut self) {
        self.jobs = None;
        self.settle();
    }

    /// Recomputes the worker's deadline.
    fn settle(&mut self) {
        if self.jobs.is_none() && self.working_on == 0 && self.retired.is_none() {
            self.retired = Some((Instant::now() + FINISH_TIME, Some(ResponseEnd::Complete)));
        }
        let first =
            self.abandoned_requests.iter().map(|(_, at)| *at).chain(self.retired).min_by_key(|(at, _)| *at);
        self.deadline.send_if_modified(|deadline| std::mem::replace(deadline, first) != first);
    }
}

impl Dispatch {
    fn send(self) -> PendingResponse {
        // The channel's capacity equals the instance's concurrency. If the worker has just failed, the job is dropped
        // with its response sender, which notifies the caller.
        let _ = self.jobs.try_send(self.job);
        self.pending
    }
}

impl Job {
    /// Returns an unstarted request, so that it can be assigned to another instance.
    pub(super) fn give_back(mut self) {
        if let Some(over) = self.assignment.over.take() {
            // The caller may have dropped the receiver.
            let _ = over.send(self.request);
        }
    }
}

impl Assignment {
    /// Records that the guest's call has returned, so the response's length may be known.
    pub(super) fn answered(&self) {
        self.answered.store(true, Ordering::Release);
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        let mut instances = self.pool.instances();
        let Some(instance) = instances.find(self.instance) else { return };
        instance.working_on -= 1;
        instance.abandoned_requests.retain(|(number, _)| *number != self.number);
        instance.settle();
        drop(instances);
        self.pool.freed.notify_one();
    }
}

impl PendingResponse {
    /// Records how the response has ended.
    pub(super) fn ended_as(&mut self, end: ResponseEnd) {
        self.response = Some(end);
    }

    /// Whether the guest's call has returned.
    pub(super) fn has_returned(&self) -> bool {
        self.answered.load(Ordering::Acquire)
    }

    /// Whether the instance failed during the request.
    pub(super) fn has_failed(&self) -> bool {
        self.ended.borrow().is_some()
    }

    /// Whether the instance was cancelled.
    pub(super) fn was_cancelled(&self) -> bool {
        matches!(*self.ended.borrow(), Some(Failure::Cancelled))
    }

    /// Why there is no response.
    pub(super) async fn end(&mut self) -> End {
        // The assignment is dropped however the call ends, so this always resolves.
        if let Ok(request) = (&mut self.over).await {
            return End::NotStarted(Box::new(request));
        }
        if self.has_returned() {
            return End::NoResponse;
        }
        match self.ended.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(failure)) => End::Failed(failure.clone()),
            // The worker task was dropped.
            _ => End::Failed(Failure::Cancelled),
        }
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        let is_complete = self.response == Some(ResponseEnd::Complete);
        if self.has_returned() && self.response != Some(ResponseEnd::Abandoned) {
            return;
        }
        let mut instances = self.pool.instances();
        let Some(instance) = instances.find(self.instance) else { return };
        if !is_complete {
            // It may be stuck, and gets no more requests.
            instance.jobs = None;
        }
        if !self.has_returned() {
            let (time, response) = match self.response {
                _ if instance.working_on > 1 => (FINISH_TIME, self.response),
                Some(end) => (end.grace(), Some(end)),
                None => (Duration::ZERO, None),
            };
            instance.abandoned_requests.push((self.number, (Instant::now() + time, response)));
        }
        instance.settle();
    }
}

#[cfg(test)]
mod tests {
    use isopod_node_net::body::empty_body;

    use super::*;

    fn asked() -> (Arc<Pool>, PendingResponse, WorkerChannels) {
        let pool = Pool::new(Reuse { requests: 10, at_a_time: 1, idle: Duration::from_secs(1) }, 1);
        let Ok((pending, channels)) = pool.add(Request::new(empty_body()), oneshot::channel().0) else {
            panic!("there is room")
        };
        (pool, pending, channels)
    }

    #[tokio::test(start_paused = true)]
    async fn an_instance_that_leaves_has_a_time_by_which_it_must_be_done() {
        let (pool, _asking, mut channels) = asked();
        drop(channels.jobs.recv().await);
        assert!(channels.deadline.borrow().is_none());
        assert!(pool.retire_if_idle(channels.id));
        assert!(channels.deadline.borrow().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_instance_that_never_comes_back_is_abandoned_once_nobody_asks() {
        let (pool, pending, mut channels) = asked();
        let job = channels.jobs.recv().await.unwrap();
        job.assignment.answered();
        let abandoned = || pool.abandoned(channels.id, &channels.ended, Duration::from_millis(1));
        assert!(tokio::time::timeout(Duration::from_millis(50), abandoned()).await.is_err());
        drop(pending);
        tokio::time::timeout(FINISH_TIME, abandoned()).await.expect("nobody asks");
    }
}
