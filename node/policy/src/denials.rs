//! Counts denials by namespace, and reports them as events of the pod whose limits caused them.

use std::collections::HashSet;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use isopod_network_policy::Direction;
use isopod_node_client::events::{Events, Kind};
use k8s_openapi::api::core::v1::ObjectReference;
use moka::sync::Cache;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::pods::LocalPod;

/// A pod gets at most one event per reason in this interval.
const EVENT_INTERVAL: Duration = Duration::from_secs(30);
/// Capacity of the cache of recent events, keyed by pod and reason.
const EVENT_CACHE_CAPACITY: u64 = 16_384;

/// Why traffic is denied. The text is for the caller, so it names no object of another namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Denied {
    /// The source's policies allow no such egress, or the destination's no such ingress.
    #[error("{0} is denied by a NetworkPolicy")]
    Policy(Direction),
    /// A confined namespace must not reach this address.
    #[error("the namespace's Pod Security level forbids access to nodes and link-local addresses")]
    Node,
    /// The address is beyond the namespace's egress ceiling.
    #[error("the namespace's annotation isopod.dev/egress-ceiling does not allow the address")]
    Ceiling,
}

impl Denied {
    fn label(self) -> &'static str {
        match self {
            Denied::Policy(Direction::Ingress) => "ingress",
            Denied::Policy(Direction::Egress) => "egress",
            Denied::Node => "node",
            Denied::Ceiling => "ceiling",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    namespace: String,
    reason: &'static str,
}

pub(crate) struct Denials {
    counters: Family<Labels, Counter>,
    /// The keys of `counters`, which cannot list them.
    counted: Mutex<HashSet<Labels>>,
    pub(crate) events: OnceLock<Events>,
    /// By the pod's fingerprint.
    reported: Cache<(u64, Denied), ()>,
}

impl Default for Denials {
    fn default() -> Denials {
        Denials {
            counters: Family::default(),
            counted: Mutex::default(),
            events: OnceLock::new(),
            reported: Cache::builder()
                .max_capacity(EVENT_CACHE_CAPACITY)
                .time_to_live(EVENT_INTERVAL)
                .build(),
        }
    }
}

impl Denials {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Requests, connections and datagrams denied by a NetworkPolicy or a namespace's limits";
        registry.register("denials", help, self.counters.clone());
    }

    pub(crate) fn count(&self, namespace: &str, denied: Denied) {
        let labels = Labels { namespace: namespace.to_owned(), reason: denied.label() };
        if self.counters.get_or_create_owned(&labels).inc() == 0 {
            self.counted.lock().unwrap_or_else(PoisonError::into_inner).insert(labels);
        }
    }

    /// Removes the counters of other namespaces.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        for labels in counted.extract_if(|labels| !exists(&labels.namespace)) {
            self.counters.remove(&labels);
        }
    }

    pub(crate) fn report(&self, pod: &LocalPod, denied: Denied, message: impl FnOnce() -> String) {
        let Some(events) = self.events.get() else { return };
        if !self.reported.entry((pod.fingerprint, denied)).or_insert(()).is_fresh() {
            return;
        }
        let about = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            namespace: Some(pod.identity().namespace.to_owned()),
            name: Some(pod.identity().name.to_owned()),
            uid: Some(pod.uid.to_string()),
            ..ObjectReference::default()
        };
        let reason = if matches!(denied, Denied::Policy(_)) { "NetworkPolicyDenied" } else { "EgressDenied" };
        events.tell(about, Kind::Warning, reason, message());
    }
}
