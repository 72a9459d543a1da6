//! A pool of seats with one queue per waiting caller.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Bounds of the wait time buckets, in seconds: upstream's, up to the queue timeout.
const WAITS: [f64; 8] = [0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0];

/// The seats of one level for one kind of request.
pub(super) struct Pool {
    seats: usize,
    waiting_max: usize,
    /// Never held across an await or code that can panic.
    state: Mutex<State>,
    waits: Histogram,
}

/// Free seats and queues.
#[derive(Default)]
struct State {
    /// Free seats. While there is one, no request waits.
    free: usize,
    /// Requests in all queues, including cancelled ones.
    waiting: usize,
    queues: HashMap<u64, VecDeque<oneshot::Sender<Seat>>>,
    /// The callers that have a queue, in round-robin order.
    turns: VecDeque<u64>,
    counts: Counts,
}

/// Cumulative counters.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counts {
    /// Requests that got a seat.
    pub(super) dispatched: u64,
    /// Requests rejected because the queues were full.
    pub(super) full: u64,
    /// Requests rejected after the queue timeout.
    pub(super) timed_out: u64,
    /// Requests rejected because the caller was over its byte quota.
    pub(super) memory: u64,
}

/// A snapshot of a pool's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PoolStats {
    pub(super) seats: usize,
    pub(super) taken: usize,
    pub(super) waiting: usize,
    pub(super) counts: Counts,
}

/// Why a request got no seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejected {
    /// The queues are full.
    Full,
    /// The queue timeout expired.
    TimedOut,
    /// The caller is over its byte quota.
    Memory,
}

impl Rejected {
    /// The reason reported to the client.
    pub(super) fn words(self) -> &'static str {
        match self {
            Rejected::Full => "the queue is full",
            Rejected::TimedOut => "timed out waiting in the queue",
            Rejected::Memory => "your memory quota is exhausted",
        }
    }
}

/// A permit to execute one request. Dropping it passes it to the next waiter.
#[derive(Debug)]
pub(super) struct Seat {
    /// `None` once it was released.
    pool: Option<Arc<Pool>>,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("seats", &self.seats).finish_non_exhaustive()
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Some(pool) = self.pool.take() {
            pool.release();
        }
    }
}

enum Entered {
    Seated(Seat),
    Queued(oneshot::Receiver<Seat>),
}

impl Pool {
    /// A pool of `seats` seats with at most `waiting_max` queued requests.
    pub(super) fn new(seats: usize, waiting_max: usize) -> Pool {
        let state = Mutex::new(State { free: seats, ..State::default() });
        Pool { seats, waiting_max, state, waits: Histogram::new(WAITS) }
    }

    /// Acquires a seat for a caller, waiting in its queue if necessary.
    pub(super) async fn seat(self: &Arc<Pool>, caller: u64, max_wait: Duration) -> Result<Seat, Rejected> {
        let turn = match self.enter(caller) {
            Ok(Entered::Seated(seat)) => return Ok(seat),
            Ok(Entered::Queued(turn)) => turn,
            Err(why) => {
                self.reject(why);
                return Err(why);
            }
        };
        let began = Instant::now();
        // Cancel-safe: a seat that was sent but not received is dropped with the channel, which releases it.
        let seat = match tokio::time::timeout(max_wait, turn).await {
            Ok(Ok(seat)) => Ok(seat),
            // Evicted from the queue in favour of a caller with fewer queued requests.
            Ok(Err(_)) => Err(Rejected::Full),
            Err(_) => Err(Rejected::TimedOut),
        };
        self.waits.observe(began.elapsed().as_secs_f64());
        seat.inspect_err(|why| self.reject(*why))
    }

    /// Counts a rejected request.
    pub(super) fn reject(&self, why: Rejected) {
        let counts = &mut self.lock().counts;
        match why {
            Rejected::Full => counts.full += 1,
            Rejected::TimedOut => counts.timed_out += 1,
            Rejected::Memory => counts.memory += 1,
        }
    }

    pub(super) fn stats(&self) -> PoolStats {
        let state = self.lock();
        PoolStats {
            seats: self.seats,
            taken: self.seats - state.free,
            waiting: state.waiting,
            counts: state.counts,
        }
    }

    /// The wait times of requests that were queued.
    pub(super) fn waits(&self) -> &Histogram {
        &self.waits
    }

    fn enter(self: &Arc<Pool>, caller: u64) -> Result<Entered, Rejected> {
        let mut state = self.lock();
        if state.free > 0 {
            state.free -= 1;
            state.counts.dispatched += 1;
            return Ok(Entered::Seated(Seat { pool: Some(Arc::clone(self)) }));
        }
        if state.waiting >= self.waiting_max {
            state.make_room(caller)?;
        }
        let (give, turn) = oneshot::channel();
        state.push(caller, give);
        Ok(Entered::Queued(turn))
    }

    /// Passes a released seat to the next request that still waits.
    fn release(self: Arc<Pool>) {
        loop {
            let next = {
                let mut state = self.lock();
                let next = state.next();
                match next {
                    Some(_) => state.counts.dispatched += 1,
                    None => state.free += 1,
                }
                next
            };
            let Some(next) = next else { return };
            // Outside the lock: if the request is cancelled at this moment, the seat is released again through this
            // function.
            match next.send(Seat { pool: Some(Arc::clone(&self)) }) {
                Ok(()) => return,
                Err(mut seat) => {
                    seat.pool = None;
                    self.lock().counts.dispatched -= 1;
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn push(&mut self, caller: u64, give: oneshot::Sender<Seat>) {
        let queue = self.queues.entry(caller).or_default();
        if queue.is_empty() {
            self.turns.push_back(caller);
        }
        queue.push_back(give);
        self.waiting += 1;
    }

    /// The head of the next queue in round-robin order.
    fn next(&mut self) -> Option<oneshot::Sender<Seat>> {
        loop {
            let caller = self.turns.pop_front()?;
            let queue = self.queues.get_mut(&caller)?;
            let next = queue.pop_front();
            match queue.is_empty() {
                true => drop(self.queues.remove(&caller)),
                false => self.turns.push_back(caller),
            }
            let Some(next) = next else { continue };
            self.waiting -= 1;
            if !next.is_closed() {
                return Some(next);
            }
        }
    }

    /// Frees a queue slot for `caller`: removes cancelled requests, or else evicts the last request of the longest
    /// queue.
    fn make_room(&mut self, caller: u64) -> Result<(), Rejected> {
        let before = self.waiting;
        for queue in self.queues.values_mut() {
            queue.retain(|waiter| !waiter.is_closed());
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        let queues = &self.queues;
        self.turns.retain(|caller| queues.contains_key(caller));
        self.waiting = self.queues.values().map(VecDeque::len).sum();
        if self.waiting < before {
            return Ok(());
        }
        let own = self.queues.get(&caller).map_or(0, VecDeque::len);
        let longest = self.queues.values_mut().max_by_key(|queue| queue.len());
        match longest {
            // A queue that is longer by two is still non-empty after the eviction.
            Some(longest) if longest.len() >= own + 2 => {
                drop(longest.pop_back());
                self.waiting -= 1;
                Ok(())
            }
            _ => Err(Rejected::Full),
        }
    }
}
