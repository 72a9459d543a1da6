//! A pod's quality of service class, which decides the eviction order under memory pressure.
//!
//! <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::quantity::Amount;

/// The classes, the best protected first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosClass {
    /// Every container has cpu and memory limits, and requests equal to them.
    Guaranteed,
    /// Some requests or limits are set.
    Burstable,
    /// No requests or limits are set.
    BestEffort,
}

impl QosClass {
    /// The value of `status.qosClass`.
    pub const fn as_str(self) -> &'static str {
        match self {
            QosClass::Guaranteed => "Guaranteed",
            QosClass::Burstable => "Burstable",
            QosClass::BestEffort => "BestEffort",
        }
    }
}

/// The class of a pod.
pub fn class(spec: &PodSpec) -> QosClass {
    let mut asked = false;
    let mut guaranteed = true;
    // Pod-level resources replace those of the containers.
    let whole = spec.resources.as_ref().filter(|own| own.requests.is_some() || own.limits.is_some());
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let own = containers.map(|container| container.resources.as_ref()).filter(|_| whole.is_none());
    for resources in own.chain(whole.map(Some)) {
        for name in ["cpu", "memory"] {
            let request = amount(resources.and_then(|r| r.requests.as_ref()), name);
            let limit = amount(resources.and_then(|r| r.limits.as_ref()), name);
            asked |= request.is_some() || limit.is_some();
            guaranteed &= limit.is_some() && request.or(limit) == limit;
        }
    }
    match (asked, guaranteed) {
        (false, _) => QosClass::BestEffort,
        (true, true) => QosClass::Guaranteed,
        (true, false) => QosClass::Burstable,
    }
}

/// Zero counts as not set.
fn amount(list: Option<&BTreeMap<String, Quantity>>, name: &str) -> Option<Amount> {
    list?.get(name).and_then(|quantity| Amount::try_from(quantity).ok()).filter(|amount| !amount.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_as_well_protected_as_it_asked_for() {
        for (resources, class_name) in [
            (r"[{}]", "BestEffort"),
            (r#"[{"requests":{"cpu":"0"}}]"#, "BestEffort"),
            (r#"[{"requests":{"cpu":"1"}}]"#, "Burstable"),
            (r#"[{"limits":{"cpu":"1"}}]"#, "Burstable"),
            (r#"[{"limits":{"cpu":"1","memory":"1Gi"}}]"#, "Guaranteed"),
            (
                r#"[{"limits":{"cpu":"1","memory":"1Gi"},"requests":{"cpu":"1000m","memory":"1024Mi"}}]"#,
                "Guaranteed",
            ),
            (r#"[{"limits":{"cpu":"1","memory":"1Gi"},"requests":{"cpu":"1","memory":"1Mi"}}]"#, "Burstable"),
            (r#"[{"limits":{"cpu":"1","memory":"1Gi"}},{}]"#, "Burstable"),
        ] {
            let list: Vec<serde_json::Value> = serde_json::from_str(resources).unwrap();
            let containers: Vec<_> = list
                .iter()
                .map(|resources| serde_json::json!({"name": "c", "resources": resources}))
                .collect();
            let spec = serde_json::from_value(serde_json::json!({ "containers": containers })).unwrap();
            assert_eq!(class(&spec).as_str(), class_name, "{resources}");
        }
    }
}
