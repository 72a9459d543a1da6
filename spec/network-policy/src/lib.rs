//! Evaluates NetworkPolicies (`networking.k8s.io/v1`) for one flow between pods and hosts.
//!
//! A pod is *isolated* in a direction if a policy of that type selects it. Its traffic in that direction then needs a
//! rule of one of those policies. A flow between pods needs both the source's egress and the destination's ingress.

mod flow;
mod policy;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

pub use self::flow::{Direction, End, Flow, Identity, NamedPort, Protocol};
pub use self::policy::Policy;

/// All policies and namespaces of a cluster.
#[derive(Debug, Default)]
pub struct PolicySet {
    by_namespace: HashMap<String, Vec<Arc<Policy>>>,
    namespaces: HashMap<String, Arc<ObjectMeta>>,
}

impl PolicySet {
    /// Indexes policies, and the namespaces whose labels they may select.
    pub fn new(
        policies: impl IntoIterator<Item = Arc<Policy>>,
        namespaces: impl IntoIterator<Item = Arc<ObjectMeta>>,
    ) -> PolicySet {
        let mut by_namespace: HashMap<String, Vec<_>> = HashMap::new();
        for policy in policies {
            by_namespace.entry(policy.namespace.clone()).or_default().push(policy);
        }
        let namespaces = namespaces.into_iter().filter_map(|one| Some((one.name.clone()?, one))).collect();
        PolicySet { by_namespace, namespaces }
    }

    /// Whether there is no policy.
    pub fn is_empty(&self) -> bool {
        self.by_namespace.is_empty()
    }

    /// Whether the namespace has a policy.
    pub fn covers(&self, namespace: &str) -> bool {
        self.by_namespace.contains_key(namespace)
    }

    /// The policies that isolate a pod in a direction.
    pub fn isolating<'a>(
        &'a self,
        pod: Identity<'a>,
        direction: Direction,
    ) -> impl Iterator<Item = &'a Policy> {
        let all = self.by_namespace.get(pod.namespace).into_iter().flatten();
        all.map(Arc::as_ref).filter(move |policy| policy.isolates(pod, direction))
    }

    /// Fails with the direction that denies the flow, egress first. Takes time linear in the policies of its two
    /// namespaces.
    pub fn check(&self, flow: &Flow<'_>) -> Result<(), Direction> {
        if flow.from.pod.is_some() && flow.from.addr == flow.to.addr {
            return Ok(());
        }
        for (direction, own, other) in
            [(Direction::Egress, flow.from, flow.to), (Direction::Ingress, flow.to, flow.from)]
        {
            let Some(pod) = own.pod else { continue };
            let namespace = other.pod.and_then(|pod| self.namespaces.get(pod.namespace)).map(Arc::as_ref);
            let mut policies = self.isolating(pod, direction).peekable();
            if policies.peek().is_some()
                && !policies.any(|policy| policy.allows(direction, flow, other, namespace))
            {
                return Err(direction);
            }
        }
        Ok(())
    }
}
