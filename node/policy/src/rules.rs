//! An immutable snapshot of the cluster's policies and namespace limits, with the verdicts computed from it.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use isopod_network_policy::{Direction, Policy, PolicySet, Protocol};
use isopod_pod_security::{Modes, SYSTEM_NAMESPACE, egress};
use isopod_spec::core::pod::egress::Egress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use moka::sync::Cache;

/// Capacity of the verdict cache, which makes the cost of a check independent of the number of policies.
const VERDICTS: u64 = 65_536;

/// The source and the destination, each with the fingerprint of its pod or 0, and the protocol.
pub(crate) type FlowKey = (IpAddr, u64, SocketAddr, u64, Protocol);

/// A namespace's limits on destinations outside the cluster.
#[derive(Debug, Default)]
pub(crate) struct Limits {
    pub(crate) is_confined: bool,
    pub(crate) ceiling: Option<Egress>,
}

pub(crate) struct Rules {
    pub(crate) policies: PolicySet,
    pub(crate) verdicts: Cache<FlowKey, Result<(), Direction>>,
    /// No policy and no limit exists.
    pub(crate) is_empty: bool,
    limits: HashMap<String, Limits>,
    /// For a namespace that the watch has not shown yet.
    default_limits: Limits,
}

impl Rules {
    pub(crate) fn new(policies: Vec<Arc<Policy>>, namespaces: Vec<Arc<ObjectMeta>>) -> Rules {
        let system = namespaces.iter().find(|one| one.name.as_deref() == Some(SYSTEM_NAMESPACE));
        let defaults = system.map(|system| Modes::defaults(system)).unwrap_or_default();
        let limits_of = |namespace: &Arc<ObjectMeta>| {
            let name = namespace.name.clone()?;
            let is_confined = Modes::of(&name, namespace, defaults).is_confined();
            Some((name, Limits { is_confined, ceiling: egress::ceiling(namespace) }))
        };
        let limits: HashMap<String, Limits> = namespaces.iter().filter_map(limits_of).collect();
        let has_limits =
            defaults.is_confined() || limits.values().any(|one| one.is_confined || one.ceiling.is_some());
        Rules {
            is_empty: policies.is_empty() && !has_limits,
            policies: PolicySet::new(policies, namespaces),
            verdicts: Cache::new(VERDICTS),
            limits,
            default_limits: Limits { is_confined: defaults.is_confined(), ceiling: None },
        }
    }

    pub(crate) fn limits(&self, namespace: &str) -> &Limits {
        self.limits.get(namespace).unwrap_or(&self.default_limits)
    }

    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.limits.contains_key(namespace)
    }
}

impl Default for Rules {
    fn default() -> Rules {
        Rules::new(Vec::new(), Vec::new())
    }
}
