//! Applies changes of Services, EndpointSlices and Nodes to the routes and the table of peers.
//!
//! The first change after a quiet period is compiled at once; under a burst, compiling takes at most a tenth of the
//! time. Only affected Services are recompiled. While the API is unreachable the last routes stay.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::StreamExt;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::watcher::Event;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::compile::compile;
use crate::data_path::DataPath;
use crate::data_path::link::NodeFacts;
use crate::facts::{ServiceFacts, ServiceName, SliceFacts, service_of};
use crate::metrics::ServiceStats;
use crate::watches::Watches;

/// The pause after a compilation, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 9;

/// The maximum pause, which bounds how stale the routes can be.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// How often unreferenced endpoints are removed, and idle connections closed.
const SWEEP: Duration = Duration::from_secs(30);

/// Connections that were unused between two sweeps are closed, which is sooner than servers commonly do.
const POOL_IDLE: Duration = Duration::from_secs(20);

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Keeps the routes of a data path up to date.
pub(crate) struct Observer {
    path: Arc<DataPath>,
    node: String,
    node_addr: IpAddr,
    /// The zone of this node.
    zone: Option<String>,
    nodes: Listed<String, NodeFacts>,
    have_nodes_changed: bool,
    services: Listed<Arc<ServiceName>, ObservedState>,
    slices: Listed<SliceKey, (Arc<ServiceName>, SliceFacts)>,
    /// The slices of each Service, including Services that are not known (yet).
    of_service: HashMap<Arc<ServiceName>, HashSet<SliceKey>>,
    /// Services to compile.
    dirty: HashSet<Arc<ServiceName>>,
    synced: watch::Sender<bool>,
}

/// Namespace and name.
type SliceKey = (Box<str>, Box<str>);

struct ObservedState {
    facts: ServiceFacts,
    stats: Arc<ServiceStats>,
}

/// Objects by key, and the keys that the list in progress has returned so far.
struct Listed<K, V> {
    all: HashMap<K, V>,
    shown: Option<HashSet<K>>,
    complete: bool,
}

impl<K: Clone + Eq + std::hash::Hash, V> Listed<K, V> {
    fn new() -> Listed<K, V> {
        Listed { all: HashMap::new(), shown: None, complete: false }
    }

    fn begin(&mut self) {
        self.shown = Some(HashSet::new());
    }

    fn show(&mut self, key: &K) {
        if let Some(shown) = &mut self.shown {
            shown.insert(key.clone());
        }
    }

    /// Ends the list, and returns the keys that it did not contain.
    fn end(&mut self) -> Vec<K> {
        self.complete = true;
        let shown = self.shown.take().unwrap_or_default();
        self.all.keys().filter(|key| !shown.contains(*key)).cloned().collect()
    }
}

impl Observer {
    pub(crate) fn new(
        path: Arc<DataPath>,
        node: String,
        node_addr: IpAddr,
        synced: watch::Sender<bool>,
    ) -> Observer {
        Observer {
            path,
            node,
            node_addr,
            zone: None,
            nodes: Listed::new(),
            have_nodes_changed: false,
            services: Listed::new(),
            slices: Listed::new(),
            of_service: HashMap::new(),
            dirty: HashSet::new(),
            synced,
        }
    }

    /// Applies changes until a stream ends.
    pub(crate) async fn run(mut self, mut changes: Watches) {
        let mut next_compile = Instant::now();
        let mut sweep = tokio::time::interval(SWEEP);
        loop {
            // Cancel-safe: a stream gives an event only to the branch that handles it.
            tokio::select! {
                biased;
                event = changes.services.next() => match event {
                    Some(event) => self.service_event(event),
                    None => return,
                },
                event = changes.slices.next() => match event {
                    Some(event) => self.slice_event(event),
                    None => return,
                },
                event = changes.nodes.next() => match event {
                    Some(event) => self.node_event(event),
                    None => return,
                },
                // Polled after the streams, so that all pending events go into one table.
                () = sleep_until(next_compile), if self.has_work() => {
                    let started = Instant::now();
                    self.compile();
                    next_compile = started + (started.elapsed() * (1 + PAUSE_FACTOR)).min(MAX_PAUSE);
                }
                _ = sweep.tick() => self.path.endpoints.sweep(POOL_IDLE),
            }
        }
    }

    /// Waits for complete lists: a Service without its slices would appear to have no endpoints.
    fn has_work(&self) -> bool {
        let complete = self.services.complete && self.slices.complete;
        complete && (!self.dirty.is_empty() || self.have_nodes_changed || !*self.synced.borrow())
    }

    fn node_event(&mut self, event: Event<Node>) {
        match event {
            Event::Init => self.nodes.begin(),
            Event::InitApply(node) | Event::Apply(node) => {
                let name = node.metadata.name.clone().unwrap_or_default();
                let zone = node.metadata.labels.as_ref().and_then(|labels| labels.get(ZONE_LABEL));
                if name == self.node && zone != self.zone.as_ref() {
                    self.zone = zone.cloned();
                    self.dirty.extend(self.services.all.keys().cloned());
                }
                self.nodes.show(&name);
                self.set_node(name, NodeFacts::of(&node));
            }
            Event::InitDone => self.nodes.end().into_iter().for_each(|gone| self.set_node(gone, None)),
            Event::Delete(node) => self.set_node(node.metadata.name.unwrap_or_default(), None),
        }
    }

    fn set_node(&mut self, name: String, facts: Option<NodeFacts>) {
        self.have_nodes_changed |= self.nodes.all.remove(&name) != facts;
        self.nodes.all.extend(facts.map(|facts| (name, facts)));
    }

    fn service_event(&mut self, event: Event<Service>) {
        match event {
            Event::Init => self.services.begin(),
            Event::InitApply(service) | Event::Apply(service) => self.service_applied(&service),
            Event::InitDone => {
                for gone in self.services.end() {
                    self.service_gone(&gone);
                }
            }
            Event::Delete(service) => {
                if let Some(name) = name_of(&service) {
                    self.service_gone(&name);
                }
            }
        }
    }

    fn service_applied(&mut self, service: &Service) {
        let Some(name) = name_of(service).map(Arc::new) else { return };
        self.services.show(&name);
        let facts = ServiceFacts::of(service);
        match self.services.all.get_mut(&name) {
            // A new label or condition changes no route.
            Some(known) if known.facts == facts => return,
            Some(known) => known.facts = facts,
            None => {
                let stats = self.path.metrics.service(&name);
                self.services.all.insert(Arc::clone(&name), ObservedState { facts, stats });
            }
        }
        self.dirty.insert(name);
    }

    fn service_gone(&mut self, name: &ServiceName) {
        if let Some((name, _)) = self.services.all.remove_entry(name) {
            self.dirty.insert(name);
        }
    }

    fn slice_event(&mut self, event: Event<EndpointSlice>) {
        match event {
            Event::Init => self.slices.begin(),
            Event::InitApply(slice) | Event::Apply(slice) => self.slice_applied(&slice),
            Event::InitDone => {
                for gone in self.slices.end() {
                    self.slice_gone(&gone);
                }
            }
            Event::Delete(slice) => {
                if let Some(key) = slice_key(&slice) {
                    self.slice_gone(&key);
                }
            }
        }
    }

    fn slice_applied(&mut self, slice: &EndpointSlice) {
        let Some(key) = slice_key(slice) else { return };
        self.slices.show(&key);
        let Some(service) = service_of(slice).map(Arc::new) else { return self.slice_gone(&key) };
        let facts = SliceFacts::of(slice, &self.node);
        match self.slices.all.get_mut(&key) {
            Some((of, known)) if *of == service => {
                if *known == facts {
                    return;
                }
                *known = facts;
            }
            _ => {
                self.slice_gone(&key);
                self.of_service.entry(Arc::clone(&service)).or_default().insert(key.clone());
                self.slices.all.insert(key, (Arc::clone(&service), facts));
            }
        }
        self.dirty.insert(service);
    }

    fn slice_gone(&mut self, key: &SliceKey) {
        let Some((service, _)) = self.slices.all.remove(key) else { return };
        if let Some(slices) = self.of_service.get_mut(&service) {
            slices.remove(key);
            if slices.is_empty() {
                self.of_service.remove(&service);
            }
        }
        self.dirty.insert(service);
    }

    fn compile(&mut self) {
        if std::mem::take(&mut self.have_nodes_changed) {
            self.path.peers.update(&self.node, &self.nodes.all);
        }
        let dirty = std::mem::take(&mut self.dirty);
        let changes = dirty.into_iter().map(|name| {
            let route = self.services.all.get_key_value(&name).map(|(name, known)| {
                let keys = self.of_service.get(name).into_iter().flatten();
                let slices: Vec<_> = keys.filter_map(|key| Some(&self.slices.all.get(key)?.1)).collect();
                let mut intern = |addr, place| self.path.endpoints.intern(addr, place);
                Arc::new(compile(
                    name,
                    &known.facts,
                    &slices,
                    self.zone.as_deref(),
                    &known.stats,
                    &mut intern,
                ))
            });
            (name, route)
        });
        let (routes, changed) = self.path.routes().updated(changes, self.node_addr);
        self.path.swap(routes, changed);
        self.synced.send_if_modified(|synced| !std::mem::replace(synced, true));
    }
}

fn name_of(service: &Service) -> Option<ServiceName> {
    let metadata = &service.metadata;
    Some(ServiceName::new(metadata.namespace.as_deref()?, metadata.name.as_deref()?))
}

fn slice_key(slice: &EndpointSlice) -> Option<SliceKey> {
    let metadata = &slice.metadata;
    Some((metadata.namespace.as_deref()?.into(), metadata.name.as_deref()?.into()))
}
