//! The decoded objects of one kind, ordered by key and indexed by owner, labels and a kind-specific key.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use isopod_spec::helpers::{self, StringMap};
use isopod_spec::resource::Resource;
use isopod_spec::selector::Selector;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Service};

use super::Cached;
use super::key::ObjectKey;
use super::labels::{LabelIndex, pairs};

/// Decoded objects of one kind. Cloning costs a few pointers; a clone never changes.
#[derive(Clone)]
pub struct Store<T> {
    objects: OrdMap<ObjectKey, Arc<T>>,
    /// (controller UID, key). An object without controller is indexed under a placeholder for its namespace.
    by_owner: OrdSet<(Arc<str>, ObjectKey)>,
    /// ([`super::Cached::index_key`], key).
    by_index_key: OrdSet<(Arc<str>, ObjectKey)>,
    index_key: fn(&T) -> Option<String>,
    /// Maintained by [`Cached::index_labels`].
    by_label: LabelIndex,
}

impl<T: Resource> Store<T> {
    /// An empty store whose objects are also indexed by `index_key`.
    pub fn new(index_key: fn(&T) -> Option<String>) -> Store<T> {
        Store {
            objects: OrdMap::new(),
            by_owner: OrdSet::new(),
            by_index_key: OrdSet::new(),
            index_key,
            by_label: LabelIndex::default(),
        }
    }

    /// One object.
    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<T>> {
        self.objects.get(key)
    }

    /// True when there is such an object.
    pub fn contains(&self, key: &ObjectKey) -> bool {
        self.objects.contains_key(key)
    }

    /// All objects in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &Arc<T>)> {
        self.objects.iter()
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether there is no object.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// The objects of one namespace.
    pub fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<T>> {
        let mut found = Vec::new();
        // Every controller calls this for every pod change, and many kinds have no objects.
        if !self.objects.is_empty() {
            // '0' is the character after '/': the bounds enclose exactly the keys that begin with `namespace/`.
            let (start, end) = (format!("{namespace}/"), format!("{namespace}0"));
            let bounds = (Bound::Included(start.as_str()), Bound::Excluded(end.as_str()));
            found.extend(self.objects.range::<_, str>(bounds).map(|(_, object)| object));
        }
        found.into_iter()
    }

    /// The objects whose controller has this uid.
    pub fn controlled_by(&self, uid: &str) -> impl Iterator<Item = &Arc<T>> {
        self.indexed(&self.by_owner, uid)
    }

    /// The objects of a namespace that have no controller.
    pub fn orphans(&self, namespace: &str) -> impl Iterator<Item = &Arc<T>> {
        self.indexed(&self.by_owner, &orphans_of(namespace))
    }

    /// The objects with this index key.
    pub fn by_index(&self, index_key: &str) -> impl Iterator<Item = &Arc<T>> {
        self.indexed(&self.by_index_key, index_key)
    }

    fn indexed<'a>(
        &'a self,
        index: &OrdSet<(Arc<str>, ObjectKey)>,
        value: &str,
    ) -> impl Iterator<Item = &'a Arc<T>> + use<'a, T> {
        let first = (Arc::<str>::from(value), ObjectKey::new("", ""));
        let found: Vec<&Arc<T>> = index
            .range(first..)
            .take_while(|(indexed, _)| **indexed == *value)
            .filter_map(|(_, key)| self.objects.get(key))
            .collect();
        found.into_iter()
    }

    /// Inserts or removes an object, and returns the previous one.
    pub fn set(&mut self, key: &ObjectKey, object: Option<Arc<T>>) -> Option<Arc<T>>
    where
        T: Cached,
    {
        let old = match &object {
            Some(object) => self.objects.insert(key.clone(), object.clone()),
            None => self.objects.remove(key),
        };
        let owners = (old.as_deref().map(owner), object.as_deref().map(owner));
        replace(&mut self.by_owner, key, owners.0, owners.1);
        let places = (old.as_deref().and_then(self.index_key), object.as_deref().and_then(self.index_key));
        replace(&mut self.by_index_key, key, places.0, places.1);
        T::index_labels(&mut self.by_label, key, old.as_deref(), object.as_deref());
        old
    }
}

impl Store<Pod> {
    /// The pods that a Service selects, in key order.
    pub fn behind(&self, service: &Service) -> impl Iterator<Item = &Arc<Pod>> {
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let keys = self.by_label.having(helpers::namespace(&service.metadata), pairs(selector));
        keys.into_iter().flatten().filter_map(|key| self.get(key)).filter(|pod| selects(service, pod))
    }

    /// The pods of a namespace that the selector matches, in key order.
    pub fn matching(&self, namespace: &str, selector: &Selector) -> Vec<Arc<Pod>> {
        let pods: Vec<_> = match self.by_label.having(namespace, selector.sole_values()) {
            Some(keys) => keys.into_iter().filter_map(|key| self.get(key)).collect(),
            None => self.in_namespace(namespace).collect(),
        };
        pods.into_iter().filter(|pod| selector.matches(pod.metadata.labels.as_ref())).cloned().collect()
    }
}

impl Store<Service> {
    /// The Services that select a pod.
    pub fn selecting(&self, pod: &Pod) -> impl Iterator<Item = &ObjectKey> {
        let keys = self.by_label.selecting(helpers::namespace(&pod.metadata), pod.metadata.labels.as_ref());
        keys.into_iter().filter(|key| self.get(key).is_some_and(|service| selects(service, pod)))
    }

    /// The Services that select the pods of a Deployment's template.
    pub fn selecting_template(&self, deployment: &Deployment) -> impl Iterator<Item = &Arc<Service>> {
        let keys =
            self.by_label.selecting(helpers::namespace(&deployment.metadata), template_labels(deployment));
        keys.into_iter()
            .filter_map(|key| self.get(key))
            .filter(|service| selects_template(service, deployment))
    }
}

impl Store<Deployment> {
    /// The Deployments that scale to zero and whose pods a Service selects.
    pub fn scaling_to_zero_behind(&self, service: &Service) -> impl Iterator<Item = &Arc<Deployment>> {
        let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        let keys = self.by_label.having(helpers::namespace(&service.metadata), pairs(selector));
        keys.into_iter()
            .flatten()
            .filter_map(|key| self.get(key))
            .filter(|own| selects_template(service, own))
    }
}

pub(super) fn template_labels(deployment: &Deployment) -> Option<&StringMap> {
    deployment.spec.as_ref()?.template.metadata.as_ref()?.labels.as_ref()
}

fn selects_template(service: &Service, deployment: &Deployment) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.zip(template_labels(deployment)).is_some_and(|(selector, labels)| {
        !selector.is_empty() && selector.iter().all(|(key, value)| labels.get(key) == Some(value))
    })
}

fn selects(service: &Service, pod: &Pod) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|selector| !selector.is_empty() && helpers::has_labels(&pod.metadata, selector))
}

fn owner<T: Resource>(object: &T) -> String {
    let meta = object.metadata();
    helpers::controller_of(meta)
        .map_or_else(|| orphans_of(helpers::namespace(meta)), |owner| owner.uid.clone())
}

/// The placeholder owner of a namespace's orphans. It cannot collide with a UID, which has no slash.
fn orphans_of(namespace: &str) -> String {
    format!("/{namespace}")
}

fn replace(
    index: &mut OrdSet<(Arc<str>, ObjectKey)>,
    key: &ObjectKey,
    old: Option<String>,
    new: Option<String>,
) {
    if old == new {
        return;
    }
    if let Some(old) = old {
        index.remove(&(Arc::from(old), key.clone()));
    }
    if let Some(new) = new {
        index.insert((Arc::from(new), key.clone()));
    }
}
