//! Builds the objects of a tenant from the flags of `tenant create`.

use isopod_pod_security::{LABEL_PREFIX, egress};
use isopod_spec::quantity::Amount;
use serde_json::{Value, json};

/// On a tenant's Namespace, with its name.
pub(super) const LABEL: &str = "isopod.dev/tenant";
/// The name of the objects in that namespace.
pub(super) const OBJECT_NAME: &str = "tenant";

const RBAC: &str = "rbac.authorization.k8s.io";

/// Bounds on other objects, so that a tenant cannot fill the store. Node ports and load balancers take ports of every node.
const COUNTS: [(&str, u32); 18] = [
    ("services", 100),
    ("services.nodeports", 0),
    ("services.loadbalancers", 0),
    ("persistentvolumeclaims", 20),
    ("configmaps", 200),
    ("secrets", 200),
    ("replicationcontrollers", 100),
    ("count/serviceaccounts", 100),
    ("count/deployments.apps", 100),
    ("count/replicasets.apps", 1000),
    ("count/statefulsets.apps", 100),
    ("count/daemonsets.apps", 10),
    ("count/jobs.batch", 500),
    ("count/cronjobs.batch", 100),
    ("count/horizontalpodautoscalers.autoscaling", 100),
    ("count/poddisruptionbudgets.policy", 100),
    ("count/ingresses.networking.k8s.io", 100),
    ("count/httproutes.gateway.networking.k8s.io", 100),
];

/// The flags that limit a tenant.
#[derive(clap::Args)]
pub(super) struct Limits {
    /// Pod Security level that is enforced
    #[arg(long, value_name = "LEVEL", default_value = "baseline", value_parser = ["baseline", "restricted"])]
    level: String,
    /// Number of pods
    #[arg(long, value_name = "N", default_value_t = 100)]
    pods: u32,
    /// Total of the pods' CPU requests
    #[arg(long, value_name = "QUANTITY", default_value = "4", value_parser = quantity)]
    cpu: String,
    /// Total of the pods' memory limits; a container without one gets 256Mi
    #[arg(long, value_name = "QUANTITY", default_value = "8Gi", value_parser = quantity)]
    memory: String,
    /// Total of the claims' storage requests
    #[arg(long, value_name = "QUANTITY", default_value = "20Gi", value_parser = quantity)]
    storage: String,
    /// External hosts beyond which its pods reach nothing, e.g. api.example.com:443,*.example.org, or "none" [default: no
    /// ceiling]
    #[arg(long, value_name = "HOSTS", value_parser = ceiling)]
    egress: Option<String>,
    /// Host names that only this tenant's routes may use, and the only ones that they may, e.g. *.shop.example.com [default:
    /// any that no other namespace uses]
    #[arg(long, value_name = "HOSTS")]
    hosts: Option<String>,
}

fn quantity(text: &str) -> Result<String, String> {
    let is_valid = Amount::parse(text).is_ok() && !text.starts_with('-');
    is_valid.then(|| text.to_owned()).ok_or_else(|| "expected a quantity such as 500m, 4 or 8Gi".to_owned())
}

fn ceiling(text: &str) -> Result<String, String> {
    egress::parse_ceiling(text).map(|_| text.to_owned())
}

impl Limits {
    /// The objects in the order in which they are applied: the limits first, the rights last.
    pub(super) fn objects(&self, tenant: &str, edit_rules: &[Value]) -> Vec<Value> {
        let metadata = json!({ "name": OBJECT_NAME });
        let defaults = json!({
            "type": "Container",
            "default": { "memory": "256Mi" },
            "defaultRequest": { "cpu": "10m", "memory": "16Mi" },
        });
        let critical = json!({
            "scopeName": "PriorityClass",
            "operator": "In",
            "values": ["system-cluster-critical", "system-node-critical"],
        });
        vec![
            self.namespace(tenant),
            json!({ "apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": { "hard": self.hard() } }),
            // Such pods would preempt those of other tenants.
            json!({
                "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "tenant-critical" },
                "spec": { "hard": { "pods": "0" }, "scopeSelector": { "matchExpressions": [critical] } },
            }),
            json!({ "apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": { "limits": [defaults] } }),
            network_policy(),
            json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata }),
            json!({ "apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": metadata, "rules": rules(edit_rules) }),
            json!({
                "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding", "metadata": metadata,
                "roleRef": { "apiGroup": RBAC, "kind": "Role", "name": OBJECT_NAME },
                "subjects": [{ "kind": "ServiceAccount", "name": OBJECT_NAME, "namespace": tenant }],
            }),
        ]
    }

    fn namespace(&self, tenant: &str) -> Value {
        let mut metadata =
            json!({ "name": tenant, "labels": { LABEL: tenant, "isopod.dev/registry": "private" } });
        for mode in ["enforce", "audit", "warn"] {
            metadata["labels"][format!("{LABEL_PREFIX}{mode}")] = self.level.as_str().into();
        }
        for (key, value) in [(egress::CEILING, &self.egress), ("isopod.dev/hosts", &self.hosts)] {
            if let Some(value) = value {
                metadata["annotations"][key] = value.as_str().into();
            }
        }
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata })
    }

    fn hard(&self) -> Value {
        let mut hard = json!({
            "pods": self.pods.to_string(),
            "requests.cpu": self.cpu,
            "limits.memory": self.memory,
            "requests.storage": self.storage,
        });
        for (resource, count) in COUNTS {
            hard[resource] = count.to_string().into();
        }
        hard
    }
}

/// Allows the namespace's own pods, and whatever is not a pod. External hosts still need an egress rule.
fn network_policy() -> Value {
    let peers = json!([{ "podSelector": {} }, { "ipBlock": { "cidr": "0.0.0.0/0" } }, { "ipBlock": { "cidr": "::/0" } }]);
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": OBJECT_NAME },
        "spec": {
            "podSelector": {},
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{ "from": peers }],
            "egress": [{ "to": peers }],
        },
    })
}

/// The rules of `edit`, and the tenant's repositories. Policies only add, so whoever can write one can leave the namespace.
fn rules(edit_rules: &[Value]) -> Vec<Value> {
    let without_policies = |rule: &Value| {
        let mut rule = rule.clone();
        let resources = rule.get_mut("resources")?.as_array_mut()?;
        resources.retain(|resource| resource != "networkpolicies");
        (!resources.is_empty()).then_some(rule)
    };
    let own = [
        json!({ "apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["get", "list", "watch"] }),
        json!({ "apiGroups": ["isopod.dev"], "resources": ["repositories"], "verbs": ["pull", "push", "delete"] }),
    ];
    edit_rules.iter().filter_map(without_policies).chain(own).collect()
}
