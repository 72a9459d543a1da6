//! The lock-free counters behind a Service or a route. Times are microseconds.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Mutex, OnceLock, PoisonError};

use http::StatusCode;
use isopod_traffic::{BUCKETS, BUSY_MODULUS, Client, Counts, Edge, bucket_of};

/// Codes that are counted without a lock.
const COMMON_CODES: [u16; 24] = [
    200, 201, 202, 204, 206, 301, 302, 303, 304, 307, 308, 400, 401, 403, 404, 405, 409, 410, 422, 429, 500,
    502, 503, 504,
];

/// Maximum calling workloads that are counted separately per Service.
pub(super) const WORKLOADS: usize = 28;

/// Responses by status code.
#[derive(Default)]
pub(super) struct Codes {
    common: [AtomicU64; COMMON_CODES.len()],
    rare: Mutex<BTreeMap<u16, u64>>,
}

impl Codes {
    pub(super) fn count(&self, status: StatusCode) {
        match COMMON_CODES.iter().position(|code| *code == status.as_u16()) {
            Some(index) => _ = self.common[index].fetch_add(1, Relaxed),
            None => {
                *self
                    .rare
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .entry(status.as_u16())
                    .or_default() += 1
            }
        }
    }

    pub(super) fn read(&self) -> Vec<(u16, u64)> {
        let rare = self.rare.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let common = COMMON_CODES.into_iter().zip(self.common.iter().map(|count| count.load(Relaxed)));
        common.filter(|(_, count)| *count > 0).chain(rare).collect()
    }
}

/// The atomic form of [`Counts`].
#[derive(Default)]
pub(super) struct Latencies {
    client_errors: AtomicU64,
    server_errors: AtomicU64,
    sum: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

impl Latencies {
    pub(super) fn count(&self, status: StatusCode, latency: u64) {
        self.sum.fetch_add(latency, Relaxed);
        self.buckets[bucket_of(latency)].fetch_add(1, Relaxed);
        if status.is_client_error() {
            self.client_errors.fetch_add(1, Relaxed);
        } else if status.is_server_error() {
            self.server_errors.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn read(&self) -> Counts {
        Counts {
            client_errors: self.client_errors.load(Relaxed),
            server_errors: self.server_errors.load(Relaxed),
            latency_sum_micros: self.sum.load(Relaxed),
            latency: self.buckets.each_ref().map(|count| count.load(Relaxed)),
        }
    }
}

/// The requests and connections in flight.
#[derive(Default)]
pub(super) struct Load {
    /// The number in flight in the low bits; above them, the sum of end times minus the sum of start times. One word, so
    /// that a reader sees both at the same instant.
    packed: AtomicU64,
    last_end: AtomicU64,
}

const COUNT_BITS: u32 = u64::BITS - BUSY_MODULUS.trailing_zeros();

impl Load {
    /// Sequentially consistent: either a request sees that its endpoint is retired, or the retiring task sees the
    /// request.
    pub(super) fn enter(&self, now: u64) {
        self.packed.fetch_add(1_u64.wrapping_sub(now << COUNT_BITS), SeqCst);
    }

    pub(super) fn leave(&self, now: u64) {
        self.last_end.store(now, Relaxed);
        self.packed.fetch_add((now << COUNT_BITS).wrapping_sub(1), SeqCst);
    }

    /// The number in flight, and its integral over time.
    pub(super) fn read(&self, now: u64) -> (u64, u64) {
        let packed = self.packed.load(SeqCst);
        let count = packed & ((1 << COUNT_BITS) - 1);
        (count, (packed >> COUNT_BITS).wrapping_add(count.wrapping_mul(now)) % BUSY_MODULUS)
    }

    pub(super) fn idle(&self, now: u64) -> u64 {
        if self.read(now).0 > 0 { 0 } else { now.saturating_sub(self.last_end.load(Relaxed)) }
    }
}

/// The counters of one caller.
pub(super) struct EdgeCounters {
    client: Client,
    connections: AtomicU64,
    pub(super) latencies: Latencies,
}

impl EdgeCounters {
    pub(super) fn connected(&self) {
        self.connections.fetch_add(1, Relaxed);
    }
}

type Slot = OnceLock<Box<EdgeCounters>>;

/// The callers of one Service.
#[derive(Default)]
pub(super) struct Edges {
    ingress: Slot,
    external: Slot,
    other: Slot,
    workloads: [Slot; WORKLOADS],
}

fn claim<'a>(slot: &'a Slot, client: &Client) -> &'a EdgeCounters {
    slot.get_or_init(|| {
        Box::new(EdgeCounters {
            client: client.clone(),
            connections: AtomicU64::new(0),
            latencies: Latencies::default(),
        })
    })
}

impl Edges {
    pub(super) fn of(&self, client: &Client) -> &EdgeCounters {
        match client {
            Client::Ingress => claim(&self.ingress, client),
            Client::External => claim(&self.external, client),
            Client::Other => claim(&self.other, client),
            Client::Workload { .. } => {
                let own =
                    self.workloads.iter().map(|slot| claim(slot, client)).find(|edge| edge.client == *client);
                own.unwrap_or_else(|| claim(&self.other, &Client::Other))
            }
        }
    }

    pub(super) fn read(&self) -> Vec<Edge> {
        let slots = [&self.ingress, &self.external, &self.other].into_iter().chain(&self.workloads);
        slots
            .filter_map(OnceLock::get)
            .map(|edge| Edge {
                from: edge.client.clone(),
                connections: edge.connections.load(Relaxed),
                counts: edge.latencies.read(),
            })
            .collect()
    }
}
