//! Keeps the authorization index up to date with the store.

use std::sync::{Arc, PoisonError};

use isopod_raft_store::{Entry, Event, KeyRange, Snapshot, Watch, WatchEnd};
use isopod_spec::registry;
use isopod_spec::resource::Resource;
use isopod_storage::stored::try_decode;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};

use super::Shared;
use crate::node::{Pods, TlsSecrets, Used};
use crate::rbac::Policy;

/// Builds a new index from the current state.
impl Shared {
    pub(super) fn read_all(&self, snapshot: &Snapshot) {
        let mut policy = Policy::default();
        let mut pods = Pods::default();
        for prefix in [
            prefix::<ClusterRole>(),
            prefix::<ClusterRoleBinding>(),
            prefix::<Role>(),
            prefix::<RoleBinding>(),
        ] {
            for (key, entry) in snapshot.range(&KeyRange::prefix(prefix)) {
                set(&mut policy, key, Some(entry));
            }
        }
        let prefix = prefix::<Pod>();
        for (key, entry) in snapshot.range(&KeyRange::prefix(prefix.clone())) {
            pods.set(&String::from_utf8_lossy(&key[prefix.len()..]), Used::by(&entry.value));
        }
        pods.tls = TlsSecrets::of(snapshot);
        self.policy.store(Arc::new(policy));
        *self.pods.write().unwrap_or_else(PoisonError::into_inner) = pods;
        self.seen.send_replace(snapshot.revision());
    }

    /// Applies changes until the store is closed.
    pub(super) async fn follow(&self) {
        loop {
            let snapshot = self.store.snapshot();
            self.read_all(&snapshot);
            let end = match self.store.watch(KeyRange::all(), snapshot.revision()) {
                Ok(watch) => self.follow_watch(watch).await,
                Err(end) => end,
            };
            match end {
                WatchEnd::Closed => return,
                end => tracing::warn!(%end, "authorization index fell behind the store; rebuilding it"),
            }
        }
    }

    async fn follow_watch(&self, mut watch: Watch) -> WatchEnd {
        let pods = prefix::<Pod>();
        loop {
            match watch.next().await {
                Ok(events) => self.apply(&events, &pods),
                Err(end) => return end,
            }
        }
    }

    fn apply(&self, events: &[Arc<Event>], pods_prefix: &[u8]) {
        let is_rule = |event: &&Arc<Event>| event.key.starts_with(RULES);
        if events.iter().any(|event| is_rule(&event)) {
            let mut policy = Policy::clone(&self.policy.load());
            for event in events.iter().filter(is_rule) {
                set(&mut policy, &event.key, event.entry.as_deref());
            }
            self.policy.store(Arc::new(policy));
        }
        let known = self.pods.read().unwrap_or_else(PoisonError::into_inner);
        let changed = events.iter().filter_map(|event| {
            let key = String::from_utf8_lossy(event.key.strip_prefix(pods_prefix)?);
            let stored = event.entry.as_deref().map(|entry| &entry.value[..]);
            let is_news = !stored.is_some_and(|stored| known.knows(&key, stored));
            is_news.then(|| (key, stored.and_then(Used::by)))
        });
        let changed: Vec<_> = changed.collect();
        drop(known);
        if !changed.is_empty() {
            let mut pods = self.pods.write().unwrap_or_else(PoisonError::into_inner);
            for (key, used) in changed {
                pods.set(&key, used);
            }
        }
        let routes = events.iter().filter_map(|event| {
            Some((TlsSecrets::locate(&event.key)?, event.entry.as_deref().map(|entry| &entry.value[..])))
        });
        let routes: Vec<_> = routes.collect();
        if !routes.is_empty() {
            self.pods.write().unwrap_or_else(PoisonError::into_inner).tls.apply(&routes);
        }
        if let Some(last) = events.last() {
            self.seen.send_replace(last.revision);
        }
    }
}

/// The key prefix of all four RBAC kinds.
const RULES: &[u8] = b"/registry/rbac.authorization.k8s.io/";

fn prefix<T: Resource>() -> Vec<u8> {
    registry::kind_of::<T>().prefix(None)
}

/// Indexes one RBAC object. An object that cannot be decoded grants nothing.
fn set(policy: &mut Policy, key: &[u8], entry: Option<&Entry>) {
    let Some(rest) = key.strip_prefix(RULES).and_then(|rest| std::str::from_utf8(rest).ok()) else { return };
    let Some((plural, rest)) = rest.split_once('/') else { return };
    let inside = rest.split_once('/');
    match (plural, inside) {
        ("clusterroles", _) => policy.set_cluster_role(rest, decoded::<ClusterRole>(rest, entry)),
        ("clusterrolebindings", _) => {
            policy.set_cluster_binding(rest, decoded::<ClusterRoleBinding>(rest, entry));
        }
        ("roles", Some((namespace, name))) => policy.set_role(namespace, name, decoded::<Role>(rest, entry)),
        ("rolebindings", Some((namespace, name))) => {
            policy.set_binding(namespace, name, decoded::<RoleBinding>(rest, entry));
        }
        _ => {}
    }
}

fn decoded<T: Resource>(key: &str, entry: Option<&Entry>) -> Option<T> {
    let read = try_decode::<T>(entry?);
    read.inspect_err(|error| tracing::error!(kind = T::KIND, key, %error, "stored object is damaged")).ok()
}
