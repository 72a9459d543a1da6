//! The table of this node's pod addresses: the handler, socket or network namespace behind each.
//!
//! Invariant: an address is served by the handler registered last; dropping an older [`Registration`] never removes a
//! newer one.

mod changes;
mod datagrams;
mod port;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};

use arc_swap::{ArcSwapOption, Guard};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::changes::Changes;
pub use self::datagrams::{DatagramPort, Receiving};
pub use self::port::{Listening, Port};
use super::{HttpHandler, PodIdentity};
use crate::netns::NetNs;
use crate::traffic::Traffic;

/// The table of addresses that are served in process. Clones are cheap and share the table.
///
/// One proxy watches it for changes and maintains a listener for each address.
#[derive(Clone, Default)]
pub struct LocalPods {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    slots: RwLock<HashMap<SocketAddr, Weak<Slot>>>,
    /// Pods with their own network namespace. Lock it before `slots`.
    namespaces: RwLock<PodNetNs>,
    /// Incremented when `namespaces` changes, or the sockets on which guests of those pods listen.
    netns_version: watch::Sender<u64>,
    /// The value of `netns_version` up to which the proxy has opened the required sockets in those namespaces.
    netns_version_applied: watch::Sender<u64>,
    /// The uid of the pod that holds each address, and a token that is cancelled when the address is released.
    leases: RwLock<HashMap<IpAddr, (Arc<str>, CancellationToken)>>,
    /// Pods on the host's network.
    on_host: RwLock<HashSet<IpAddr>>,
    /// Each pod's traffic counters.
    traffic: RwLock<HashMap<IpAddr, Arc<Traffic>>>,
    /// The addresses at which containers receive datagrams, and whether the socket belongs to a WebAssembly guest.
    datagrams: RwLock<HashMap<SocketAddr, bool>>,
    changes: Changes,
}

/// The stable table entry of one address. Registrations and routes hold it, so that the data path finds the handler
/// with one atomic load.
pub struct Slot {
    addr: SocketAddr,
    registered: ArcSwapOption<Registered>,
    /// Whether the pod has its own network namespace, in which it may serve this address.
    has_netns: AtomicBool,
    /// Whether a container of this process has reserved the address for its own socket, and whether it is listening
    /// now.
    is_claimed: AtomicBool,
    is_listening: AtomicBool,
    /// Whether the proxy has a socket here.
    is_opened: AtomicBool,
    shared: Weak<Shared>,
}

type PodNetNs = HashMap<IpAddr, (Arc<PodIdentity>, Arc<NetNs>)>;

/// Registers a pod's network namespace. Dropping it removes the namespace from the table.
#[must_use = "dropping it closes the way into the pod's network"]
pub struct NetNsGuard {
    addr: IpAddr,
    network: Arc<NetNs>,
    shared: Arc<Shared>,
}

/// The pod and handler that currently serve an address.
pub struct Registered {
    /// The pod.
    pub pod: Arc<PodIdentity>,
    /// The handler of its container.
    pub handler: Arc<dyn HttpHandler>,
    /// Cancelled when its [`Registration`] is dropped.
    pub ended: CancellationToken,
}

/// A pod's entry in [`LocalPods`]. Dropping it removes the address from the table; requests already passed to the
/// handler continue.
#[must_use = "dropping a registration takes the address out of service"]
pub struct Registration {
    slot: Arc<Slot>,
    registered: Arc<Registered>,
    shared: Arc<Shared>,
}

impl LocalPods {
    /// Registers `handler` for the pod's address and `port`, replacing any earlier handler.
    pub fn register(&self, pod: Arc<PodIdentity>, port: u16, handler: Arc<dyn HttpHandler>) -> Registration {
        let slot = self.slot(SocketAddr::new(pod.addr, port));
        let registered = Arc::new(Registered { pod, handler, ended: CancellationToken::new() });
        slot.registered.store(Some(Arc::clone(&registered)));
        self.shared.mark(slot.addr);
        self.shared.notify_netns_changed(slot.addr.ip());
        Registration { slot, registered, shared: Arc::clone(&self.shared) }
    }

    /// The handler that currently serves this address.
    pub fn lookup(&self, addr: SocketAddr) -> Option<Arc<dyn HttpHandler>> {
        let slot = self.shared.existing(addr)?;
        let registered = slot.registered();
        registered.as_ref().map(|registered| Arc::clone(&registered.handler))
    }

    /// Whether a container of this process listens on this address with its own socket.
    pub fn listens(&self, addr: SocketAddr) -> bool {
        self.shared.existing(addr).is_some_and(|slot| slot.is_listening())
    }

    /// Whether a connection to this address on the host's network reaches its pod. Otherwise it reaches any host
    /// program that listens on that port of the wildcard address.
    pub fn has_socket(&self, addr: SocketAddr) -> bool {
        let is_open = |slot: Arc<Slot>| slot.is_listening() || slot.is_opened();
        self.is_on_host(addr.ip()) || self.shared.existing(addr).is_some_and(is_open)
    }

    /// Whether the pod with this address has `hostNetwork`.
    pub fn is_on_host(&self, addr: IpAddr) -> bool {
        self.shared.on_host.read().unwrap_or_else(PoisonError::into_inner).contains(&addr)
    }

    /// Marks the pod with this address as using the host's network (`hostNetwork`), until the address is released.
    pub fn share_host(&self, addr: IpAddr) {
        self.shared.on_host.write().unwrap_or_else(PoisonError::into_inner).insert(addr);
    }

    /// The slot of this address, whether or not a handler is registered.
    pub fn slot(&self, addr: SocketAddr) -> Arc<Slot> {
        let namespaces = self.shared.namespaces();
        let mut slots = self.shared.slots.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(slot) = slots.get(&addr).and_then(Weak::upgrade) {
            return slot;
        }
        let shared = Arc::downgrade(&self.shared);
        let slot = Arc::new(Slot {
            addr,
            registered: ArcSwapOption::empty(),
            has_netns: AtomicBool::new(namespaces.contains_key(&addr.ip())),
            is_claimed: AtomicBool::new(false),
            is_listening: AtomicBool::new(false),
            is_opened: AtomicBool::new(false),
            shared,
        });
        slots.insert(addr, Arc::downgrade(&slot));
        slot
    }

    /// Registers the pod's network namespace. Its ports that have no registered handler are then reached in `network`.
    pub fn house(&self, pod: PodIdentity, network: Arc<NetNs>) -> NetNsGuard {
        let addr = pod.addr;
        self.shared.set_namespace(addr, Some((Arc::new(pod), network.clone())));
        NetNsGuard { addr, network, shared: Arc::clone(&self.shared) }
    }

    /// The network namespace of the pod with this address, if it has its own.
    pub fn network(&self, addr: IpAddr) -> Option<Arc<NetNs>> {
        self.shared.namespaces().get(&addr).map(|(_, network)| Arc::clone(network))
    }

    /// All pods with their own network namespace.
    pub fn networks(&self) -> Vec<(Arc<PodIdentity>, Arc<NetNs>)> {
        self.shared.namespaces().values().cloned().collect()
    }

    /// Notifies when the namespaces, or the sockets required in them, change.
    pub fn houses(&self) -> watch::Receiver<u64> {
        self.shared.netns_version.subscribe()
    }

    /// Records that the proxy has processed [`houses`](Self::houses) up to this value.
    pub fn set_furnished(&self, up_to: u64) {
        self.shared.netns_version_applied.send_replace(up_to);
    }

    /// Returns when the proxy has processed all namespace changes so far.
    pub async fn furnished(&self) {
        let now = *self.shared.netns_version.borrow();
        // Cannot fail: `self` holds the sender.
        let _ = self.shared.netns_version_applied.subscribe().wait_for(|up_to| *up_to >= now).await;
    }

    /// The traffic counters of the pod with this address. They exist until the address is [released](Self::release).
    pub fn traffic(&self, addr: IpAddr) -> Arc<Traffic> {
        let mut all = self.shared.traffic.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(all.entry(addr).or_default())
    }

    /// As [`Self::traffic`], but does not create them.
    pub fn traffic_of(&self, addr: IpAddr) -> Option<Arc<Traffic>> {
        self.shared.traffic.read().unwrap_or_else(PoisonError::into_inner).get(&addr).cloned()
    }

    /// Assigns the address to this pod until it is [released](Self::release).
    pub fn lease(&self, addr: IpAddr, uid: Arc<str>) {
        let mut leases = self.shared.leases.write().unwrap_or_else(PoisonError::into_inner);
        leases.insert(addr, (uid, CancellationToken::new()));
    }

    /// A token that is cancelled when this pod loses this address; `None` if the pod does not hold it.
    pub fn lease_of(&self, addr: IpAddr, uid: &str) -> Option<CancellationToken> {
        let leases = self.shared.leases.read().unwrap_or_else(PoisonError::into_inner);
        leases.get(&addr).filter(|(holder, _)| **holder == *uid).map(|(_, lease)| lease.clone())
    }

    /// The uid of the pod that has this address.
    pub fn uid_at(&self, addr: IpAddr) -> Option<Arc<str>> {
        let leases = self.shared.leases.read().unwrap_or_else(PoisonError::into_inner);
        leases.get(&addr).map(|(uid, _)| Arc::clone(uid))
    }

    /// Frees the address for use by another pod.
    pub fn release(&self, addr: IpAddr) {
        let lease = self.shared.leases.write().unwrap_or_else(PoisonError::into_inner).remove(&addr);
        if let Some((_, lease)) = lease {
            lease.cancel();
        }
        self.shared.traffic.write().unwrap_or_else(PoisonError::into_inner).remove(&addr);
        self.shared.on_host.write().unwrap_or_else(PoisonError::into_inner).remove(&addr);
    }

    /// The pod's addresses that have an in-process handler.
    pub fn registered_at(&self, addr: IpAddr) -> Vec<SocketAddr> {
        self.addresses_at(addr, Slot::is_registered)
    }

    /// The pod's addresses on which its guests listen with their own sockets.
    pub fn listening_at(&self, addr: IpAddr) -> Vec<SocketAddr> {
        self.addresses_at(addr, Slot::is_listening)
    }

    fn addresses_at(&self, addr: IpAddr, is_wanted: fn(&Slot) -> bool) -> Vec<SocketAddr> {
        let slots = self.shared.slots.read().unwrap_or_else(PoisonError::into_inner);
        let of_pod = slots.iter().filter(|(at, _)| at.ip() == addr);
        let held: Vec<Arc<Slot>> = of_pod.filter_map(|(_, slot)| slot.upgrade()).collect();
        drop(slots);
        held.iter().filter(|slot| is_wanted(slot)).map(|slot| slot.addr).collect()
    }

    /// Waits until registrations are added or removed, and returns the affected addresses; check each slot for its
    /// current state. Cancel-safe: addresses are dequeued only when they are returned.
    pub async fn changed(&self) -> HashSet<SocketAddr> {
        self.shared.changes.take().await
    }

    /// Returns when the proxy has tried to listen on every address registered so far.
    pub async fn listeners_opened(&self) {
        self.shared.changes.handled().await;
    }
}

impl fmt::Debug for LocalPods {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slots = self.shared.slots.read().unwrap_or_else(PoisonError::into_inner);
        f.debug_set().entries(slots.keys()).finish()
    }
}

impl Shared {
    fn existing(&self, addr: SocketAddr) -> Option<Arc<Slot>> {
        // The guard is released before returning: dropping a slot while it is held would deadlock.
        self.slots.read().unwrap_or_else(PoisonError::into_inner).get(&addr).and_then(Weak::upgrade)
    }

    fn namespaces(&self) -> std::sync::RwLockReadGuard<'_, PodNetNs> {
        self.namespaces.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_namespace(&self, addr: IpAddr, to: Option<(Arc<PodIdentity>, Arc<NetNs>)>) {
        let mut namespaces = self.namespaces.write().unwrap_or_else(PoisonError::into_inner);
        let is = to.is_some();
        match to {
            Some(to) => namespaces.insert(addr, to),
            None => namespaces.remove(&addr),
        };
        let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
        let of_pod = slots.iter().filter(|(at, _)| at.ip() == addr);
        let held: Vec<Arc<Slot>> = of_pod.filter_map(|(_, slot)| slot.upgrade()).collect();
        drop(slots);
        for slot in held {
            slot.has_netns.store(is, Ordering::Release);
        }
        drop(namespaces);
        self.netns_version.send_modify(|changes| *changes += 1);
    }

    /// Notifies the proxy that the sockets required in this pod's network namespace have changed, if it has one.
    fn notify_netns_changed(&self, addr: IpAddr) {
        if self.namespaces().contains_key(&addr) {
            self.netns_version.send_modify(|changes| *changes += 1);
        }
    }

    fn mark(&self, addr: SocketAddr) {
        self.changes.mark(addr);
    }
}

impl Slot {
    /// The handler at this address, if there is one.
    pub fn registered(&self) -> Guard<Option<Arc<Registered>>> {
        self.registered.load()
    }

    /// Whether the pod has its own network namespace, which serves the address if no handler is registered.
    pub fn is_housed(&self) -> bool {
        self.has_netns.load(Ordering::Acquire)
    }

    /// Whether a handler is registered at this address.
    pub fn is_registered(&self) -> bool {
        self.registered.load().is_some()
    }

    /// Whether a container has reserved this address for its own socket.
    pub fn is_claimed(&self) -> bool {
        self.is_claimed.load(Ordering::Acquire)
    }

    /// Whether the proxy has a socket here.
    pub fn is_opened(&self) -> bool {
        self.is_opened.load(Ordering::Acquire)
    }

    /// Whether the container is listening on that socket.
    pub fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::Acquire)
    }
}

/// Marks a slot's address as having a proxy socket, until dropped.
pub struct ListenerGuard(Arc<Slot>);

impl ListenerGuard {
    /// Marks the address as having a listener.
    pub fn new(slot: &Arc<Slot>) -> Self {
        slot.is_opened.store(true, Ordering::Release);
        Self(Arc::clone(slot))
    }
}

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        self.0.is_opened.store(false, Ordering::Release);
        // A handler registered in the meantime has been waiting for this socket to close.
        if let Some(shared) = self.0.shared.upgrade() {
            shared.mark(self.0.addr);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let mut slots = shared.slots.write().unwrap_or_else(PoisonError::into_inner);
        // Another slot may have been created for the address since this one's last handle was dropped.
        if slots.get(&self.addr).is_some_and(|slot| slot.strong_count() == 0) {
            slots.remove(&self.addr);
        }
    }
}

impl Registration {
    /// The registered address.
    pub fn addr(&self) -> SocketAddr {
        self.slot.addr
    }
}

impl fmt::Debug for NetNsGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Housing").field(&self.addr).finish()
    }
}

impl Drop for NetNsGuard {
    fn drop(&mut self) {
        let now = self.shared.namespaces().get(&self.addr).map(|(_, network)| Arc::clone(network));
        // Do not remove a newer namespace.
        if now.is_some_and(|now| Arc::ptr_eq(&now, &self.network)) {
            self.shared.set_namespace(self.addr, None);
        }
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Registration").field(&self.addr()).finish()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.slot.registered.compare_and_swap(&self.registered, None);
        self.registered.ended.cancel();
        self.shared.mark(self.slot.addr);
        self.shared.notify_netns_changed(self.slot.addr.ip());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use http::{Request, Response};
    use http_body_util::BodyExt as _;
    use isopod_spec::core::pod::egress::Egress;

    use super::*;
    use crate::body::{Body, empty_body, full_body};
    use crate::local::{CallError, Caller};

    struct Named(&'static str);

    impl HttpHandler for Named {
        fn call(&self, _: Caller, _: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, CallError>> {
            let name = self.0;
            Box::pin(async move { Ok(Response::new(full_body(name))) })
        }
    }

    fn pod(addr: &str) -> Arc<PodIdentity> {
        Arc::new(PodIdentity {
            namespace: "shop".into(),
            name: "web-0".into(),
            uid: "1".into(),
            addr: addr.parse().unwrap(),
            egress: Egress::default(),
            traffic: Arc::default(),
        })
    }

    async fn answer(local: &LocalPods, addr: SocketAddr) -> Option<Bytes> {
        let caller = Caller { addr: addr.ip() };
        let response = local.lookup(addr)?.call(caller, Request::new(empty_body())).await;
        Some(response.unwrap().into_body().collect().await.unwrap().to_bytes())
    }

    #[tokio::test]
    async fn registration_ends_when_dropped() {
        let local = LocalPods::default();
        let registration = local.register(pod("127.42.0.5"), 80, Arc::new(Named("a")));
        let addr = registration.addr();
        assert_eq!(answer(&local, addr).await, Some("a".into()));
        drop(registration);
        assert_eq!(answer(&local, addr).await, None);
        assert_eq!(format!("{local:?}"), "{}");
    }

    #[tokio::test]
    async fn younger_registration_survives_the_end_of_the_older() {
        let local = LocalPods::default();
        let older = local.register(pod("127.42.0.5"), 80, Arc::new(Named("older")));
        let younger = local.register(pod("127.42.0.5"), 80, Arc::new(Named("younger")));
        drop(older);
        assert_eq!(answer(&local, younger.addr()).await, Some("younger".into()));
    }

    #[test]
    fn slot_sees_registrations_made_after_it() {
        let local = LocalPods::default();
        let slot = local.slot("127.42.0.5:80".parse().unwrap());
        assert!(!slot.is_registered());
        let registration = local.register(pod("127.42.0.5"), 80, Arc::new(Named("a")));
        assert!(slot.is_registered());
        drop(registration);
        assert!(!slot.is_registered());
    }

    #[tokio::test]
    async fn changes_name_each_address_once() {
        let local = LocalPods::default();
        let a = local.register(pod("127.42.0.5"), 80, Arc::new(Named("a")));
        let b = local.register(pod("127.42.0.6"), 80, Arc::new(Named("b")));
        drop(local.register(pod("127.42.0.6"), 80, Arc::new(Named("c"))));
        assert_eq!(local.changed().await, HashSet::from([a.addr(), b.addr()]));
        let waiting = local.changed();
        drop(b);
        assert_eq!(waiting.await.len(), 1);
    }
}
