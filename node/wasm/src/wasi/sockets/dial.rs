//! Makes a guest's outgoing TCP connections: dials the destination, then opens a relay for the guest's socket.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_node_net::local::{Connected, Outbound, OutboundError};
use isopod_node_net::traffic::{Stream, Traffic};
use isopod_node_pod::logs::LogSink;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::task::AbortOnDropHandle;

use super::{Allowed, Sockets};
use crate::runtime_log::RuntimeLog;

/// How long a relay waits for the guest's socket to connect.
const ACCEPT_TIME: Duration = Duration::from_secs(10);

/// The state that relays share with their guests. Relays may briefly outlive the container, and hold none of its ports.
pub(super) struct Dials {
    pending: Mutex<HashMap<SocketAddr, Dial>>,
    /// A relay lasts until its far end closes too, which may be long after the guest has dropped its socket.
    relays: Arc<Semaphore>,
    pub(super) log: RuntimeLog,
}

/// A guest's pending connection, stored by the address of its relay.
struct Dial {
    /// Whether the guest may connect to the relay, once that is known.
    allowed: oneshot::Receiver<bool>,
    relay: AbortOnDropHandle<()>,
}

impl Sockets {
    /// Starts a connection to `remote` for a guest's socket that is bound to `near`. Returns the relay address that the
    /// socket must connect to.
    pub(super) fn dial(
        &self,
        outbound: &dyn Outbound,
        near: SocketAddr,
        remote: SocketAddr,
    ) -> io::Result<SocketAddr> {
        let (pod, dials, ended) = (&self.rules.pod, self.rules.dials.clone(), self.ended.clone());
        let permit = dials.relays.clone().try_acquire_owned().ok();
        // One slot for each end of the relay.
        let slots = self.descriptors.take().zip(self.descriptors.take());
        let permit = permit.zip(slots).ok_or(rustix::io::Errno::MFILE)?;
        let waiting = tokio::net::TcpSocket::new_v4()?;
        waiting.bind(SocketAddr::new(pod.addr, 0))?;
        let at = waiting.local_addr()?;
        let far = outbound.connect(pod, remote);
        let (sender, allowed) = oneshot::channel();
        let work = relay(dials, far, waiting, near, sender, Arc::clone(&pod.traffic));
        let relay = tokio::spawn(async move {
            let _ = ended.run_until_cancelled(work).await;
            drop(permit);
        });
        self.rules.dials.pending().insert(at, Dial { allowed, relay: AbortOnDropHandle::new(relay) });
        Ok(at)
    }
}

impl Dials {
    pub(super) fn new(logs: LogSink) -> Self {
        Self {
            pending: Mutex::default(),
            relays: Arc::new(Semaphore::new(2 * super::SOCKETS)),
            log: RuntimeLog::new(logs),
        }
    }

    /// Whether a guest may connect to this relay. Resolves once the destination has been dialed.
    pub(super) fn may_connect(&self, relay: SocketAddr) -> Allowed {
        let dial = self.pending().remove(&relay);
        Box::pin(async move {
            let Some(Dial { allowed, relay }) = dial else { return false };
            let allowed = allowed.await.unwrap_or(false);
            relay.detach();
            allowed
        })
    }

    /// Cancels a connection whose guest failed before the address check.
    pub(super) fn forget(&self, relay: SocketAddr) {
        self.pending().remove(&relay);
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<SocketAddr, Dial>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connects to the destination, then accepts the guest's connection from `near` and relays its traffic.
async fn relay(
    dials: Arc<Dials>,
    far: BoxFuture<'static, Result<Connected, OutboundError>>,
    relay: tokio::net::TcpSocket,
    near: SocketAddr,
    allowed: oneshot::Sender<bool>,
    traffic: Arc<Traffic>,
) {
    let carry = match far.await {
        Ok(carry) => carry,
        Err(error) => {
            let is_denied = matches!(error, OutboundError::Denied { .. });
            if is_denied {
                dials.log.write(&format_args!("failed to connect: {error}"));
            }
            // The guest's own connection attempt is now refused.
            drop(relay);
            let _ = allowed.send(!is_denied);
            return;
        }
    };
    let Ok(at) = relay.local_addr() else { return };
    let listener = relay.listen(1);
    // The receiver may have been dropped.
    let _ = allowed.send(true);
    let Ok(listener) = listener else { return };
    let accepted = tokio::time::timeout(ACCEPT_TIME, async {
        loop {
            let (stream, peer) = isopod_http::accept(&listener).await;
            if peer == near {
                return stream;
            }
        }
    });
    let Ok(stream) = accepted.await else {
        dials.pending().remove(&at);
        return;
    };
    drop((listener, dials));
    // A failure only adds latency.
    let _ = stream.set_nodelay(true);
    carry(Stream::new(stream, Some(traffic))).await;
}
