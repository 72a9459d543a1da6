//! The usage of one object, by the resource names of quotas.

use std::collections::BTreeMap;

use isopod_spec::core::pod::qos::{self, QosClass};
use isopod_spec::helpers;
use isopod_spec::quantity::Amount;
use isopod_spec::resource::Object;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, Pod, PodAffinityTerm, PodSpec, ResourceRequirements, Service,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff::Timestamp;

/// By resource name.
pub(crate) type Amounts = BTreeMap<String, Amount>;

type Quantities = BTreeMap<String, Quantity>;

pub(crate) const STORAGE_CLASS_DOMAIN: &str = ".storageclass.storage.k8s.io/";

/// The usage of a pod, a Service or a claim, apart from its `count/…`.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) amounts: Amounts,
    pub(crate) scope: Scope,
    /// When a terminating pod stops counting, so that one on a lost node does not block its replacement.
    pub(crate) expires: Option<Timestamp>,
}

/// The properties that a quota's scopes select by.
#[derive(Debug, Default, PartialEq)]
pub(crate) enum Scope {
    #[default]
    None,
    Pod {
        has_deadline: bool,
        best_effort: bool,
        cross_namespace: bool,
        priority_class: Vec<String>,
    },
    Claim {
        attributes_classes: Vec<String>,
    },
}

impl Usage {
    /// `None` for kinds that are only counted.
    pub(crate) fn of(object: &dyn Object) -> Option<Usage> {
        let pod = object.get().map(of_pod);
        pod.or_else(|| object.get().map(of_service)).or_else(|| object.get().map(of_claim))
    }
}

fn of_pod(pod: &Pod) -> Usage {
    let Some(spec) = &pod.spec else { return Usage::default() };
    let scope = Scope::Pod {
        has_deadline: spec.active_deadline_seconds.is_some(),
        best_effort: qos::class(spec) == QosClass::BestEffort,
        cross_namespace: has_cross_namespace_affinity(spec),
        priority_class: spec.priority_class_name.iter().filter(|name| !name.is_empty()).cloned().collect(),
    };
    if helpers::is_finished(pod) {
        return Usage { scope, ..Usage::default() };
    }
    let mut amounts = Amounts::from([("pods".to_owned(), Amount::units(1))]);
    let (mut requests, mut limits) =
        (total(spec, |own| own.requests.as_ref()), total(spec, |own| own.limits.as_ref()));
    for (name, overhead) in parse(spec.overhead.as_ref()) {
        limits.entry(name.clone()).and_modify(|limit| *limit += overhead);
        *requests.entry(name).or_insert(Amount::ZERO) += overhead;
    }
    for (name, amount) in requests {
        amounts.insert(format!("requests.{name}"), amount);
        if !name.contains('/') {
            amounts.insert(name, amount);
        }
    }
    let standard = limits
        .into_iter()
        .filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage"));
    amounts.extend(standard.map(|(name, amount)| (format!("limits.{name}"), amount)));
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    let deleted = pod.metadata.deletion_timestamp.as_ref();
    let expires =
        deleted.and_then(|time| Timestamp::from_second(time.0.as_second().saturating_add(grace)).ok());
    Usage { amounts, scope, expires }
}

/// The sum of the containers and sidecars, or an init container plus the sidecars before it if that is more. Pod-level
/// resources override this.
fn total(spec: &PodSpec, list: fn(&ResourceRequirements) -> Option<&Quantities>) -> Amounts {
    let stated = |resources: &Option<ResourceRequirements>| parse(resources.as_ref().and_then(list));
    let (mut running, mut peak) = (Amounts::new(), Amounts::new());
    for container in spec.init_containers.iter().flatten() {
        let mut during = running.clone();
        add(&mut during, stated(&container.resources));
        if container.restart_policy.as_deref() == Some("Always") {
            running = during;
        } else {
            raise(&mut peak, during);
        }
    }
    for container in &spec.containers {
        add(&mut running, stated(&container.resources));
    }
    raise(&mut running, peak);
    running.extend(stated(&spec.resources));
    running
}

fn parse(quantities: Option<&Quantities>) -> Amounts {
    let quantities = quantities.into_iter().flatten();
    quantities.filter_map(|(name, quantity)| Some((name.clone(), Amount::try_from(quantity).ok()?))).collect()
}

fn add(sum: &mut Amounts, more: Amounts) {
    for (name, amount) in more {
        *sum.entry(name).or_insert(Amount::ZERO) += amount;
    }
}

fn raise(peak: &mut Amounts, other: Amounts) {
    for (name, amount) in other {
        let own = peak.entry(name).or_insert(amount);
        *own = amount.max(*own);
    }
}

fn has_cross_namespace_affinity(spec: &PodSpec) -> bool {
    let Some(affinity) = &spec.affinity else { return false };
    let attracting = affinity.pod_affinity.iter().map(|own| {
        (
            &own.required_during_scheduling_ignored_during_execution,
            &own.preferred_during_scheduling_ignored_during_execution,
        )
    });
    let repelling = affinity.pod_anti_affinity.iter().map(|own| {
        (
            &own.required_during_scheduling_ignored_during_execution,
            &own.preferred_during_scheduling_ignored_during_execution,
        )
    });
    let crosses = |term: &PodAffinityTerm| term.namespaces.is_some() || term.namespace_selector.is_some();
    attracting.chain(repelling).any(|(required, preferred)| {
        required.iter().flatten().any(crosses)
            || preferred.iter().flatten().any(|own| crosses(&own.pod_affinity_term))
    })
}

fn of_service(service: &Service) -> Usage {
    let Some(spec) = &service.spec else { return Usage::default() };
    let is_balancer = spec.type_.as_deref() == Some("LoadBalancer");
    let allocates = spec.type_.as_deref() == Some("NodePort")
        || is_balancer && spec.allocate_load_balancer_node_ports != Some(false);
    let node_ports =
        spec.ports.iter().flatten().filter(|port| allocates || is_balancer && port.node_port.is_some());
    let node_ports = i64::from(helpers::count(node_ports.count()));
    let counts = [
        ("services", 1),
        ("services.loadbalancers", i64::from(is_balancer)),
        ("services.nodeports", node_ports),
    ];
    let amounts = counts.into_iter().map(|(name, count)| (name.to_owned(), Amount::units(count))).collect();
    Usage { amounts, ..Usage::default() }
}

fn of_claim(claim: &PersistentVolumeClaim) -> Usage {
    let Some(spec) = &claim.spec else { return Usage::default() };
    let mut sizes = parse(spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()));
    raise(&mut sizes, parse(claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref())));
    let storage = sizes.get("storage").copied().unwrap_or(Amount::ZERO);
    let mut amounts = Amounts::new();
    for (name, amount) in [("persistentvolumeclaims", Amount::units(1)), ("requests.storage", storage)] {
        amounts.insert(name.to_owned(), amount);
        if let Some(class) = &spec.storage_class_name {
            amounts.insert(format!("{class}{STORAGE_CLASS_DOMAIN}{name}"), amount);
        }
    }
    let current =
        claim.status.iter().filter_map(|status| status.current_volume_attributes_class_name.as_ref());
    let attributes_classes = spec.volume_attributes_class_name.iter().chain(current).cloned().collect();
    Usage { amounts, scope: Scope::Claim { attributes_classes }, expires: None }
}
