//! A quota's spec, and its decisions: the charge of a write, and whether that fits.

use isopod_spec::quantity::Amount;
use k8s_openapi::api::core::v1::{
    Container, Pod, ResourceQuota, ResourceRequirements, ScopedResourceSelectorRequirement,
};
use k8s_openapi::jiff::Timestamp;

use crate::usage::{Amounts, STORAGE_CLASS_DOMAIN, Scope, Usage};

pub(crate) const PODS: &str = "/registry/core/pods/";
pub(crate) const SERVICES: &str = "/registry/core/services/";
pub(crate) const CLAIMS: &str = "/registry/core/persistentvolumeclaims/";

/// The spec of one quota.
#[derive(Debug, PartialEq)]
pub(crate) struct Limit {
    name: String,
    /// Sorted by name.
    pub(crate) hard: Vec<Hard>,
    scopes: Vec<ScopedResourceSelectorRequirement>,
}

/// One entry of `spec.hard`.
#[derive(Debug, PartialEq)]
pub(crate) struct Hard {
    pub(crate) resource: String,
    amount: Amount,
    /// The prefix of the store keys of the objects that use it.
    pub(crate) root: String,
    /// Whether each of these objects uses exactly 1.
    is_count: bool,
}

impl Hard {
    fn new(resource: &str, amount: Amount) -> Hard {
        let counted = match resource {
            "configmaps" | "replicationcontrollers" | "resourcequotas" | "secrets" => Some(resource),
            _ => resource.strip_prefix("count/"),
        };
        let root = match (counted, resource) {
            (Some(counted), _) => {
                let (plural, group) = counted.split_once('.').unwrap_or((counted, "core"));
                format!("/registry/{group}/{plural}/")
            }
            (_, "services" | "services.loadbalancers" | "services.nodeports") => SERVICES.to_owned(),
            (_, "persistentvolumeclaims" | "requests.storage") => CLAIMS.to_owned(),
            _ if resource.contains(STORAGE_CLASS_DOMAIN) => CLAIMS.to_owned(),
            _ => PODS.to_owned(),
        };
        Hard { resource: resource.to_owned(), amount, root, is_count: counted.is_some() }
    }

    /// How much of it an object under [`Hard::root`] uses.
    pub(crate) fn used_by(&self, usage: &Usage, now: Timestamp) -> Amount {
        match usage.amounts.get(&self.resource) {
            _ if self.is_count => Amount::units(1),
            Some(amount) if usage.expires.is_none_or(|expires| now <= expires) => *amount,
            _ => Amount::ZERO,
        }
    }
}

impl Limit {
    pub(crate) fn of(quota: &ResourceQuota) -> Limit {
        let spec = quota.spec.clone().unwrap_or_default();
        let hard = spec.hard.iter().flatten();
        let hard = hard
            .filter_map(|(resource, quantity)| Some(Hard::new(resource, Amount::try_from(quantity).ok()?)));
        let listed = spec.scopes.into_iter().flatten().map(|scope_name| ScopedResourceSelectorRequirement {
            scope_name,
            operator: "Exists".to_owned(),
            values: None,
        });
        let selected =
            spec.scope_selector.and_then(|selector| selector.match_expressions).unwrap_or_default();
        let name = quota.metadata.name.clone().unwrap_or_default();
        Limit { name, hard: hard.collect(), scopes: listed.chain(selected).collect() }
    }

    /// Whether an object is in all of the quota's scopes.
    pub(crate) fn selects(&self, usage: &Usage) -> bool {
        self.scopes.iter().all(|wanted| match (wanted.scope_name.as_str(), &usage.scope) {
            ("Terminating", Scope::Pod { has_deadline, .. }) => *has_deadline,
            ("NotTerminating", Scope::Pod { has_deadline, .. }) => !has_deadline,
            ("BestEffort", Scope::Pod { best_effort, .. }) => *best_effort,
            ("NotBestEffort", Scope::Pod { best_effort, .. }) => !best_effort,
            ("CrossNamespacePodAffinity", Scope::Pod { cross_namespace, .. }) => *cross_namespace,
            ("PriorityClass", Scope::Pod { priority_class: classes, .. })
            | ("VolumeAttributesClass", Scope::Claim { attributes_classes: classes }) => {
                let is_listed =
                    classes.iter().any(|class| wanted.values.iter().flatten().any(|value| value == class));
                match wanted.operator.as_str() {
                    "In" => is_listed,
                    "NotIn" => !is_listed,
                    "Exists" => !classes.is_empty(),
                    _ => classes.is_empty(),
                }
            }
            _ => false,
        })
    }

    /// By how much a write of an object under `root` raises the quota's usage. Decreases are omitted.
    pub(crate) fn charge(&self, root: &str, new: &Usage, old: Option<&Usage>, now: Timestamp) -> Amounts {
        let used = |hard: &Hard, usage: Option<&Usage>| {
            usage.filter(|usage| self.selects(usage)).map_or(Amount::ZERO, |usage| hard.used_by(usage, now))
        };
        let own = self.hard.iter().filter(|hard| hard.root == root);
        let changes = own.map(|hard| (hard, used(hard, Some(new)) - used(hard, old)));
        changes
            .filter(|(_, change)| *change > Amount::ZERO)
            .map(|(hard, change)| (hard.resource.clone(), change))
            .collect()
    }

    /// The error is the reason for a Forbidden response.
    pub(crate) fn check(&self, used: &Amounts, charge: &Amounts) -> Result<(), String> {
        let mut exceeded = Vec::new();
        for hard in &self.hard {
            let Some(&requested) = charge.get(&hard.resource) else { continue };
            let used = used.get(&hard.resource).copied().unwrap_or(Amount::ZERO);
            if requested > hard.amount - used {
                exceeded.push((hard.resource.as_str(), [requested, used, hard.amount]));
            }
        }
        if exceeded.is_empty() {
            return Ok(());
        }
        let [requested, used, limited] = [0, 1, 2].map(|column: usize| {
            let amounts =
                exceeded.iter().map(|(resource, amounts)| format!("{resource}={}", amounts[column]));
            amounts.collect::<Vec<_>>().join(",")
        });
        Err(format!(
            "exceeded quota: {}, requested: {requested}, used: {used}, limited: {limited}",
            self.name
        ))
    }

    /// Where cpu or memory is limited, every container must state it, unless the pod does as a whole.
    pub(crate) fn check_stated(&self, pod: &Pod) -> Result<(), String> {
        let Some(spec) = &pod.spec else { return Ok(()) };
        let mut missing = Vec::new();
        for Hard { resource, .. } in &self.hard {
            let (list, name) = resource.split_once('.').unwrap_or(("requests", resource.as_str()));
            let states = |resources: &Option<ResourceRequirements>| {
                let stated = resources.as_ref().and_then(|own| {
                    if list == "limits" { own.limits.as_ref() } else { own.requests.as_ref() }
                });
                stated.is_some_and(|stated| stated.contains_key(name))
            };
            if !matches!((list, name), ("requests" | "limits", "cpu" | "memory")) || states(&spec.resources) {
                continue;
            }
            let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
            let lacking = containers.filter(|container: &&Container| !states(&container.resources));
            let mut names: Vec<&str> = lacking.map(|container| container.name.as_str()).collect();
            names.sort_unstable();
            if !names.is_empty() {
                missing.push(format!("{resource} for: {}", names.join(",")));
            }
        }
        match missing.is_empty() {
            true => Ok(()),
            false => Err(format!("failed quota: {}: must specify {}", self.name, missing.join("; "))),
        }
    }
}
