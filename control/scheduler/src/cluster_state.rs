//! Other state that affects scheduling: namespace labels, the selectors for default spreading, and disruption budgets.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use isopod_reconcile::cache::{Change, Delta, LabelIndex, ObjectKey};
use isopod_spec::helpers::{self, StringMap};
use isopod_spec::selector::Selector;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};

use crate::requirements::PodRequirements;
use crate::terms::{Namespaces, Query, Spread};

/// Kubernetes' default spread constraints, as (topology key, `maxSkew`).
const DEFAULT_SPREAD: [(&str, i64); 2] = [("kubernetes.io/hostname", 3), ("topology.kubernetes.io/zone", 5)];

/// Updated incrementally.
#[derive(Debug, Default)]
pub(super) struct ClusterState {
    namespaces: Namespaces,
    /// The selectors of Services.
    services: HashMap<ObjectKey, StringMap>,
    services_by_label: LabelIndex,
    /// The selectors of the controllers of pods, by uid.
    sets: HashMap<String, LabelSelector>,
    budgets: BTreeMap<ObjectKey, Arc<PodDisruptionBudget>>,
}

impl ClusterState {
    /// Records a change; returns true if a namespace's labels changed.
    pub(super) fn observe(&mut self, change: &Change) -> bool {
        match change {
            Change::Namespace(delta) => {
                return self.observe_namespace(delta.key.name(), delta.new.as_deref());
            }
            Change::Service(delta) => {
                let new = delta.new.as_ref().and_then(|service| service.spec.as_ref()?.selector.clone());
                self.observe_service(&delta.key, new.filter(|selector| !selector.is_empty()));
            }
            Change::ReplicaSet(delta) => {
                self.observe_set(delta, |set| &set.metadata, |set| Some(set.spec.as_ref()?.selector.clone()));
            }
            Change::StatefulSet(delta) => {
                self.observe_set(delta, |set| &set.metadata, |set| Some(set.spec.as_ref()?.selector.clone()));
            }
            Change::ReplicationController(delta) => {
                self.observe_set(
                    delta,
                    |set| &set.metadata,
                    |set| {
                        let match_labels = Some(set.spec.as_ref()?.selector.clone()?);
                        Some(LabelSelector { match_labels, ..LabelSelector::default() })
                    },
                );
            }
            Change::PodDisruptionBudget(delta) => match &delta.new {
                Some(budget) => drop(self.budgets.insert(delta.key.clone(), budget.clone())),
                None => drop(self.budgets.remove(&delta.key)),
            },
            _ => {}
        }
        false
    }

    fn observe_namespace(&mut self, name: &str, new: Option<&Namespace>) -> bool {
        let labels = new.map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
        let changed = self.namespaces.get(name) != labels.as_ref();
        match labels {
            Some(labels) => drop(self.namespaces.insert(name.to_owned(), labels)),
            None => drop(self.namespaces.remove(name)),
        }
        changed
    }

    fn observe_service(&mut self, key: &ObjectKey, selector: Option<StringMap>) {
        let old = self.services.remove(key);
        self.services_by_label.set_selector(key, old.as_ref(), selector.as_ref());
        self.services.extend(selector.map(|selector| (key.clone(), selector)));
    }

    fn observe_set<T>(
        &mut self,
        delta: &Delta<T>,
        meta: fn(&T) -> &ObjectMeta,
        selector: fn(&T) -> Option<LabelSelector>,
    ) {
        if let Some(old) = &delta.old {
            self.sets.remove(helpers::uid(meta(old)));
        }
        if let Some(new) = &delta.new
            && let Some(selector) = selector(new)
        {
            self.sets.insert(helpers::uid(meta(new)).to_owned(), selector);
        }
    }

    /// The labels of all namespaces.
    pub(super) fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// The default spread constraints, for pods that specify none. They count the pods that the same Services and the
    /// same controller select.
    pub(super) fn default_spread(&self, requirements: &PodRequirements) -> Vec<Spread> {
        let services = self.services_by_label.selecting(&requirements.namespace, Some(&requirements.labels));
        let services = services.into_iter().filter_map(|key| self.services.get(key));
        let is_own = |selector: &&StringMap| {
            selector.iter().all(|(key, value)| requirements.labels.get(key) == Some(value))
        };
        let mut labels: StringMap =
            services.filter(is_own).flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let mut expressions = Vec::new();
        if let Some(set) = requirements.owner.as_deref().and_then(|owner| self.sets.get(owner)) {
            for (key, value) in set.match_labels.iter().flatten() {
                expressions.push(LabelSelectorRequirement {
                    key: key.clone(),
                    operator: "In".to_owned(),
                    values: Some(vec![value.clone()]),
                });
                labels.remove(key);
            }
            expressions.extend(set.match_expressions.iter().flatten().cloned());
        }
        if labels.is_empty() && expressions.is_empty() {
            return Vec::new();
        }
        let selector = LabelSelector { match_labels: Some(labels), match_expressions: Some(expressions) };
        let query = Query::within(&requirements.namespace, Selector::of(Some(&selector)));
        DEFAULT_SPREAD
            .into_iter()
            .map(|(topology, skew)| Spread::usual(query.clone(), topology, skew))
            .collect()
    }

    /// For each pod in order, whether evicting it would violate a disruption budget, given the evictions before it.
    pub(super) fn violations(&self, pods: &[Arc<Pod>]) -> Vec<bool> {
        let mut allowed: BTreeMap<&ObjectKey, i32> = BTreeMap::new();
        let mut violates = |pod: &Pod| {
            let mut violated = false;
            let namespace = helpers::namespace(&pod.metadata);
            for (key, budget) in self.budgets.iter().filter(|(key, _)| key.namespace() == namespace) {
                let status = budget.status.as_ref();
                let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
                let is_counted =
                    disrupted.is_some_and(|pods| pods.contains_key(helpers::name(&pod.metadata)));
                if is_counted || !covers(budget, pod) {
                    continue;
                }
                let left = status.and_then(|status| status.disruptions_allowed).unwrap_or(0);
                let left = allowed.entry(key).or_insert(left);
                *left -= 1;
                violated |= *left < 0;
            }
            violated
        };
        pods.iter().map(|pod| violates(pod)).collect()
    }
}

/// A budget with an empty selector covers nothing here.
fn covers(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = Selector::of(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()));
    !selector.requirements().is_empty() && selector.matches(pod.metadata.labels.as_ref())
}
