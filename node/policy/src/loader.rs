//! Watches NetworkPolicies and Namespaces, and gives the enforcer a new snapshot after each change.
//!
//! Both watches are cached on disk, so a node that starts without the API enforces the last policies that it saw.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use isopod_network_policy::Policy;
use isopod_node_client::cache::Cache;
use isopod_node_client::events::Events;
use isopod_node_client::watches::{Watch, watch as watch_api};
use isopod_pod_security::{DEFAULTS_ANNOTATION, egress};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::ListParams;
use kube::runtime::watcher::{Config, Event};
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::enforcer::Enforcer;
use crate::rules::Rules;

/// The pause after building a snapshot, as a multiple of the build's duration.
const PAUSE_FACTOR: u32 = 9;
/// How often a node that has no policies yet checks whether it is permitted to read them.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps an [`Enforcer`] up to date.
pub struct Loader {
    enforcer: Enforcer,
    client: Client,
    cache: Cache,
    loaded: watch::Sender<bool>,
}

/// The objects of one watch, by namespace and name.
struct Listed<T> {
    all: BTreeMap<(Option<String>, String), Arc<T>>,
    /// The list that is being read.
    next: BTreeMap<(Option<String>, String), Arc<T>>,
    is_complete: bool,
}

impl<T: PartialEq> Listed<T> {
    fn new() -> Listed<T> {
        Listed { all: BTreeMap::new(), next: BTreeMap::new(), is_complete: false }
    }

    /// Returns whether the objects have changed.
    fn apply<K: ResourceExt>(&mut self, event: Event<K>, convert: fn(&K) -> T) -> bool {
        let key = |object: &K| (object.namespace(), object.name_any());
        match event {
            Event::Init => self.next.clear(),
            Event::InitApply(object) => drop(self.next.insert(key(&object), Arc::new(convert(&object)))),
            Event::InitDone => {
                (self.all, self.is_complete) = (std::mem::take(&mut self.next), true);
                return true;
            }
            Event::Apply(object) => {
                let new = Arc::new(convert(&object));
                return self.all.insert(key(&object), Arc::clone(&new)) != Some(new);
            }
            Event::Delete(object) => return self.all.remove(&key(&object)).is_some(),
        }
        false
    }

    fn values(&self) -> Vec<Arc<T>> {
        self.all.values().cloned().collect()
    }
}

impl Loader {
    /// A loader for `enforcer`, whose denials become `events` from now on.
    pub fn new(enforcer: Enforcer, client: Client, cache: Cache, events: Events) -> Loader {
        enforcer.denials().events.get_or_init(|| events);
        Loader { enforcer, client, cache, loaded: watch::Sender::new(false) }
    }

    /// Completes when pods may start: the first snapshot is in place, or the loader has stopped.
    pub fn loaded(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut loaded = self.loaded.subscribe();
        async move {
            loaded.wait_for(|loaded| *loaded).await.ok();
        }
    }

    /// Applies changes until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let (client, cache) = (&self.client, &self.cache);
        let config = || Config::default().streaming_lists();
        let policies = cache.or_restored(|| cache.record(watch_api(Api::all(client.clone()), config())));
        let namespaces = cache.or_restored(|| cache.record(watch_api(Api::all(client.clone()), config())));
        let work = futures::future::join(self.follow(policies, namespaces), self.tolerate_old_members());
        shutdown.run_until_cancelled(work.boxed()).await;
    }

    async fn follow(&self, mut policy_events: Watch<NetworkPolicy>, mut namespace_events: Watch<Namespace>) {
        let (mut policies, mut namespaces) = (Listed::new(), Listed::new());
        let (mut is_stale, mut not_before) = (false, Instant::now());
        loop {
            // Cancel-safe: a stream gives an event only to the branch that handles it.
            tokio::select! {
                biased;
                Some(event) = policy_events.next() => is_stale |= policies.apply(event, Policy::new),
                Some(event) = namespace_events.next() => is_stale |= namespaces.apply(event, trimmed),
                () = sleep_until(not_before), if is_stale && policies.is_complete && namespaces.is_complete => {
                    let started = Instant::now();
                    self.enforcer.set_rules(Rules::new(policies.values(), namespaces.values()));
                    self.loaded.send_replace(true);
                    (is_stale, not_before) = (false, started + started.elapsed() * (1 + PAUSE_FACTOR));
                }
                else => return,
            }
        }
    }

    /// Members of a release without enforcement do not let nodes read policies. Pods must still start.
    async fn tolerate_old_members(&self) {
        let api = Api::<NetworkPolicy>::all(self.client.clone());
        loop {
            sleep(PROBE_INTERVAL).await;
            if *self.loaded.borrow() {
                return;
            }
            let listed = api.list(&ListParams::default().limit(1)).await;
            if matches!(listed, Err(kube::Error::Api(status)) if status.code == 403) {
                tracing::warn!(
                    "not enforcing NetworkPolicies until the members are upgraded: reading them is forbidden"
                );
                self.loaded.send_replace(true);
            }
        }
    }
}

/// The parts of a Namespace that rules depend on.
fn trimmed(namespace: &Namespace) -> ObjectMeta {
    let annotations = namespace.annotations().iter();
    let annotations =
        annotations.filter(|(key, _)| [DEFAULTS_ANNOTATION, egress::CEILING].contains(&key.as_str()));
    ObjectMeta {
        name: namespace.metadata.name.clone(),
        labels: namespace.metadata.labels.clone(),
        annotations: Some(annotations.map(|(key, value)| (key.clone(), value.clone())).collect()),
        ..ObjectMeta::default()
    }
}
