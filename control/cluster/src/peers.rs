//! The Raft transport: one long-lived HTTP/2 stream over mutual TLS from each member to each other member.
//!
//! [`Peers::send`](Transport::send) queues a message and never blocks. Queues are bounded in bytes; overflow is dropped
//! and counted, since Raft retransmits. Each peer has its own queue, connection and task, so a slow peer does not delay
//! the others.
//!
//! Both sides present a certificate that names the member, and a message is accepted only from the member that owns the
//! connection.

mod frames;
mod incoming;
mod key_value;
mod metrics;
mod outgoing;
mod queue;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use bytes::Bytes;
use isopod_auth::tls::PeerTls;
use isopod_raft_store::transport::{MessageError, Transport};
use isopod_raft_store::{MemberId, Store};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::key_value::Handover;
pub use self::metrics::PeerMetrics;
use self::queue::{Full, Queue};

/// Capacity of one peer's queue, in bytes: several round trips of full messages, and small compared with the state.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// The path that messages are posted to; the number is the format of the stream.
const PATH: &str = "/isopod/raft/1";

/// The header in which a member sends its own address, so that peers find it after it has moved.
const ADDRESS_HEADER: &str = "isopod-peer-address";

/// The receiver of other members' messages.
pub trait Inbound: Send + Sync + 'static {
    /// Whether messages from this member are accepted.
    fn admit(&self, from: MemberId) -> Admission;

    /// Handles one message from an admitted member; must not block.
    fn receive(&self, from: MemberId, message: &[u8]) -> Result<(), MessageError>;
}

/// Whether a member's messages are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// They are accepted.
    Welcome,
    /// The member was removed from the cluster, and is notified of that.
    Removed,
}

/// Status of the connection to one peer, for `/metrics` and `isopod member list`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer.
    pub member: MemberId,
    /// The address that is dialed.
    pub address: String,
    /// Whether the peer currently accepts messages.
    pub connected: bool,
    /// Messages passed to the connection.
    pub sent: u64,
    /// Their bytes.
    pub sent_bytes: u64,
    /// Messages dropped because the queue was full or the connection lost.
    pub dropped: u64,
    /// Their bytes.
    pub dropped_bytes: u64,
}

/// The transport to all other members. Cloning is cheap.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    own: MemberId,
    tls: PeerTls,
    /// The path of the message stream.
    path: &'static str,
    handover: Handover,
    /// The address that this member advertises to its peers.
    advertised: String,
    /// The peers that have an address. Read by the store's thread for every message.
    peers: ArcSwap<BTreeMap<MemberId, Arc<Peer>>>,
    /// Counts changes of `peers`, to wake the task that starts and stops the per-peer tasks.
    changed: watch::Sender<u64>,
    /// The member that reported this member's removal.
    removed_by: watch::Sender<Option<MemberId>>,
    /// Messages dropped because the recipient's address is unknown.
    unaddressed: AtomicU64,
}

struct Peer {
    member: MemberId,
    /// The last address from [`Peers::set_addresses`]; empty if that has never listed this peer.
    recorded: Mutex<String>,
    /// The address to dial: the latest from either `set_addresses` or the peer itself.
    address: watch::Sender<String>,
    queue: Arc<Queue>,
    connected: AtomicBool,
    /// Notified when the peer connects to this member, which shows that it is up.
    heard: Notify,
}

impl Peers {
    /// Has no peers until [`set_addresses`](Peers::set_addresses), and sends nothing until [`run`](Peers::run).
    pub fn new(own: MemberId, tls: PeerTls, advertised: String) -> Peers {
        Peers::with_path(own, tls, advertised, PATH, Handover::default())
    }

    fn with_path(
        own: MemberId,
        tls: PeerTls,
        advertised: String,
        path: &'static str,
        handover: Handover,
    ) -> Peers {
        let shared = Shared {
            own,
            tls,
            path,
            handover,
            advertised,
            peers: ArcSwap::default(),
            changed: watch::Sender::new(0),
            removed_by: watch::Sender::new(None),
            unaddressed: AtomicU64::new(0),
        };
        Peers { shared: Arc::new(shared) }
    }

    /// Sets the peers and their addresses; the map may include this member. Unlisted peers are dropped with their
    /// queues, except those that are known only from their own connection and have a higher ID than every listed
    /// member.
    pub fn set_addresses(&self, addresses: &BTreeMap<MemberId, String>) {
        let highest_id = addresses.keys().next_back();
        self.shared.peers.rcu(|known| {
            let others = addresses.iter().filter(|(member, _)| **member != self.shared.own);
            let named = others.map(|(member, address)| {
                let peer =
                    known.get(member).cloned().unwrap_or_else(|| Arc::new(Peer::new(*member, address)));
                peer.record(address);
                (*member, peer)
            });
            let unrecorded =
                known.iter().filter(|(member, peer)| Some(*member) > highest_id && !peer.is_recorded());
            named
                .chain(unrecorded.map(|(member, peer)| (*member, Arc::clone(peer))))
                .collect::<BTreeMap<_, _>>()
        });
        self.shared.changed.send_modify(|changes| *changes += 1);
    }

    /// Receives messages on `listener` and sends queued ones, until it is dropped or the listener fails.
    pub async fn run(self, listener: TcpListener, inbound: Arc<dyn Inbound>) -> std::io::Error {
        let receiving = incoming::run(listener, self.clone(), inbound);
        let sending = self.send_all();
        // Cancel-safe: whichever ends, both are dropped.
        tokio::select! {
            error = receiving => error,
            never = sending => match never {},
        }
    }

    /// Runs one sending task for each current peer.
    async fn send_all(&self) -> Infallible {
        let mut changes = self.shared.changed.subscribe();
        let mut tasks = JoinSet::new();
        let mut stops: BTreeMap<MemberId, (Arc<Peer>, CancellationToken)> = BTreeMap::new();
        loop {
            while tasks.try_join_next().is_some() {}
            let peers = self.shared.peers.load_full();
            stops.retain(|member, (peer, stop)| {
                let stays = peers.get(member).is_some_and(|now| Arc::ptr_eq(now, peer));
                if !stays {
                    stop.cancel();
                }
                stays
            });
            for (member, peer) in
                peers.iter().filter(|(member, _)| !stops.contains_key(member)).collect::<Vec<_>>()
            {
                let stop = CancellationToken::new();
                tasks.spawn(outgoing::run(Arc::clone(&self.shared), Arc::clone(peer), stop.clone()));
                stops.insert(*member, (Arc::clone(peer), stop));
            }
            // The sender lives in `self`.
            changes.changed().await.expect("it is not dropped");
        }
    }

    /// Waits until another member reports that this one was removed from the cluster; returns that member.
    pub async fn removed(&self) -> MemberId {
        let mut removed = self.shared.removed_by.subscribe();
        let by = removed.wait_for(Option::is_some).await.ok().and_then(|by| *by);
        match by {
            Some(member) => member,
            // The sender lives in `self`.
            None => std::future::pending().await,
        }
    }

    /// The status of each peer's connection.
    pub fn status(&self) -> Vec<PeerStatus> {
        self.shared.peers.load().values().map(|peer| peer.status()).collect()
    }

    /// Sets a member's address, as given by that member or the administrator. An unknown member is added: it joined
    /// while this one was offline, and may be the leader and thus the only source of its own record.
    pub fn heard_from(&self, member: MemberId, address: &str) {
        if let Some(peer) = self.shared.peers.load().get(&member) {
            peer.move_to(address);
            return peer.heard.notify_one();
        }
        self.shared.peers.rcu(|known| {
            let mut peers = BTreeMap::clone(known);
            peers.entry(member).or_insert_with(|| Arc::new(Peer::new(member, address)));
            peers
        });
        self.shared.changed.send_modify(|changes| *changes += 1);
    }
}

impl Transport for Peers {
    fn send(&self, to: MemberId, message: Bytes) {
        match self.shared.peers.load().get(&to) {
            Some(peer) => match peer.queue.push(message) {
                Ok(()) => {}
                Err(Full) => tracing::debug!(peer = %to, "dropped a peer message: the queue is full"),
            },
            None => drop(self.shared.unaddressed.fetch_add(1, Ordering::Relaxed)),
        }
    }
}

impl Peer {
    fn new(member: MemberId, address: &str) -> Peer {
        Peer {
            member,
            recorded: Mutex::default(),
            address: watch::Sender::new(address.to_owned()),
            queue: Arc::new(Queue::new(QUEUE_BYTES_MAX)),
            connected: AtomicBool::new(false),
            heard: Notify::new(),
        }
    }

    fn is_recorded(&self) -> bool {
        !self.recorded.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Ignores an unchanged recorded address: the peer may have moved since, and advertised its new one.
    fn record(&self, address: &str) {
        let mut recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
        if *recorded != address {
            address.clone_into(&mut recorded);
            drop(recorded);
            self.move_to(address);
        }
    }

    fn move_to(&self, address: &str) {
        self.address.send_if_modified(|now| {
            let moved = now != address;
            if moved {
                address.clone_into(now);
            }
            moved
        });
    }

    fn status(&self) -> PeerStatus {
        let counts = self.queue.counts();
        PeerStatus {
            member: self.member,
            address: self.address.borrow().clone(),
            connected: self.connected.load(Ordering::Relaxed),
            sent: counts.taken,
            sent_bytes: counts.taken_bytes,
            dropped: counts.dropped,
            dropped_bytes: counts.dropped_bytes,
        }
    }
}

/// Passes messages to the store, and rejects senders for which `is_removed` is true.
pub struct StoreInbound<F> {
    /// The store that receives the messages.
    pub store: Store,
    /// Whether a member has been removed from the cluster.
    pub is_removed: F,
}

impl<F: Fn(MemberId) -> bool + Send + Sync + 'static> Inbound for StoreInbound<F> {
    fn admit(&self, from: MemberId) -> Admission {
        if (self.is_removed)(from) { Admission::Removed } else { Admission::Welcome }
    }

    fn receive(&self, from: MemberId, message: &[u8]) -> Result<(), MessageError> {
        self.store.receive_from(from, message)
    }
}

#[cfg(test)]
mod tests;
