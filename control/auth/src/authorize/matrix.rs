//! Tests every verb, resource, subresource and path for every type of caller against an explicit allow list.
//!
//! Resources come from the registry, so new kinds are covered automatically.

use std::collections::BTreeSet;

use isopod_spec::registry;
use isopod_spec::resource::{Kind, VERBS};
use k8s_openapi::api::rbac::v1::{ClusterRole, RoleBinding};
use serde_json::json;

use super::*;
use crate::identity::{AUTHENTICATED, MEMBERS, NODES};
use crate::node::Used;
use crate::rbac::{aggregation, defaults};

/// Verbs that exist only in RBAC rules.
const SPECIAL: [&str; 4] = ["bind", "escalate", "impersonate", "use"];
/// Resources that the registry does not list, some of them not served. Wildcard rules must not grant them.
const UNLISTED: [(&str, &str, &str); 6] = [
    ("", "nodes", "metrics"),
    ("", "users", ""),
    ("example.org", "things", ""),
    ("example.org", "pods", ""),
    ("isopod.dev", "members", ""),
    ("isopod.dev", "snapshot", ""),
];
/// The namespaces to test: that of the bindings and the pod, another one, and cluster scope.
const PLACES: [&str; 3] = ["shop", "kube-node-lease", ""];
/// The names to test: that of the pod and the objects it uses, that of its node, and none.
const NAMES: [&str; 3] = ["x", "n1", ""];

const READ: &str = "get list watch";
const WRITE: &str = "create delete deletecollection patch update";

/// The default roles, with `view`, `edit` and `admin` bound in the namespace `shop`.
fn policy() -> Policy {
    let mut policy = Policy::default();
    let mut roles = defaults::roles();
    // Aggregation is nested: `admin` includes `edit`, which includes `view`.
    for _ in 0..3 {
        let all = roles.clone();
        let all: Vec<&ClusterRole> = all.iter().collect();
        for role in &mut roles {
            if let Some(rules) = aggregation::rules(role, &all) {
                role.rules = Some(rules);
            }
        }
    }
    for role in roles {
        policy.set_cluster_role(&role.metadata.name.clone().expect("a name"), Some(role));
    }
    for binding in defaults::bindings() {
        policy.set_cluster_binding(&binding.metadata.name.clone().expect("a name"), Some(binding));
    }
    for role in ["view", "edit", "admin"] {
        let binding = json!({"metadata": {}, "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": role}]});
        let binding: RoleBinding = serde_json::from_value(binding).expect("a binding");
        policy.set_binding("shop", role, Some(binding));
    }
    policy
}

/// One pod, on the node `n1`, that names the secret and the config map `x`.
fn pods() -> Pods {
    let pod = json!({"metadata": {"name": "x", "namespace": "shop"}, "spec": {"nodeName": "n1",
        "serviceAccountName": "x", "containers": [], "volumes": [
            {"name": "s", "secret": {"secretName": "x"}}, {"name": "c", "configMap": {"name": "x"}}]}});
    let mut pods = Pods::default();
    pods.set("shop/x", Used::by(pod.to_string().as_bytes()));
    pods
}

/// Visits every possible request, once per namespace and name.
fn for_each(mut ask: impl FnMut(&ResourceAttributes<'_>)) {
    let served = registry::builtin().iter().flat_map(|kind: &std::sync::Arc<Kind>| {
        let below = kind.subresources.iter().map(|below| below.name);
        std::iter::once("")
            .chain(below)
            .map(|below| (kind.group.as_str(), kind.plural.as_str(), below))
            .collect::<Vec<_>>()
    });
    for (group, resource, subresource) in served.chain(UNLISTED) {
        for verb in VERBS.iter().copied().chain(SPECIAL) {
            for namespace in PLACES {
                for name in NAMES {
                    ask(&ResourceAttributes {
                        verb,
                        group,
                        resource,
                        subresource,
                        namespace,
                        name,
                        ..ResourceAttributes::default()
                    });
                }
            }
        }
    }
}

fn is_allowed(policy: &Policy, pods: &Pods, identity: &Identity, asked: &Attributes<'_>) -> bool {
    let is_allowed = authorize(policy, pods, identity, asked) == Decision::Allow;
    // Access reviews must give a reason exactly when the request is allowed.
    assert_eq!(grant(policy, pods, identity, asked).is_some(), is_allowed, "{asked:?}");
    is_allowed
}

fn line(verb: &str, group: &str, resource: &str, place: &str, name: &str) -> String {
    format!("{verb} {resource} of {group:?} in {place:?} named {name:?}")
}

/// The caller's permissions, one [`line`] each.
fn allowed(identity: &Identity) -> BTreeSet<String> {
    let (policy, pods) = (policy(), pods());
    let mut allowed = BTreeSet::new();
    for_each(|on| {
        if is_allowed(&policy, &pods, identity, &Attributes::Resource(*on)) {
            let resource = format!("{}/{}", on.resource, on.subresource);
            allowed.insert(line(on.verb, on.group, resource.trim_end_matches('/'), on.namespace, on.name));
        }
    });
    allowed
}

/// Verbs, an API group, and resources of that group.
type Rights = [(&'static str, &'static str, &'static str)];

/// The lines of these permissions, for each namespace and name.
fn lines(rights: &Rights, places: &[&str], names: &[&str]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (verbs, group, resources) in rights {
        for (verb, resource) in pairs(verbs, resources) {
            for place in places {
                lines.extend(names.iter().map(|name| line(verb, group, resource, place, name)));
            }
        }
    }
    lines
}

/// The Cartesian product of two lists of words.
fn pairs<'a>(left: &'a str, right: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    left.split_whitespace().flat_map(move |left| right.split_whitespace().map(move |right| (left, right)))
}

/// Asserts that the caller has exactly these permissions, plus the self reviews of every authenticated user.
#[track_caller]
fn check(caller: &Identity, own: &[BTreeSet<String>]) {
    const REVIEWS: &Rights = &[
        ("create", "authentication.k8s.io", "selfsubjectreviews"),
        ("create", "authorization.k8s.io", "selfsubjectaccessreviews selfsubjectrulesreviews"),
    ];
    let mut expected = lines(REVIEWS, &PLACES, &NAMES);
    expected.extend(own.iter().flatten().cloned());
    let allowed = allowed(caller);
    let (more, less) = (&allowed - &expected, &expected - &allowed);
    assert!(more.is_empty() && less.is_empty(), "{caller:?} may also {more:#?}, and may not {less:#?}");
}

fn known(user: &str) -> Identity {
    Identity::named(user, &[AUTHENTICATED])
}

fn node(name: &str) -> Identity {
    Identity::named(&format!("system:node:{name}"), &[NODES, AUTHENTICATED])
}

fn monitor() -> Identity {
    Identity::named("prometheus", &["system:monitoring", AUTHENTICATED])
}

#[test]
fn anonymous_callers_may_do_nothing_and_authenticated_ones_review_themselves() {
    assert_eq!(allowed(&Identity::anonymous()), BTreeSet::new());
    for caller in [
        known("jane"),
        Identity::service_account("shop", "x"),
        Identity::named("jane", &[AUTHENTICATED, NODES]),
        // A member's peer certificate is for Raft only; a member uses the API as the control plane.
        Identity::named("system:member:1", &[MEMBERS, AUTHENTICATED]),
    ] {
        check(&caller, &[]);
    }
}

#[test]
fn masters_may_do_everything_by_group_and_by_role() {
    let master = Identity::named("m", &[MASTERS]);
    for_each(|on| {
        let on = Attributes::Resource(*on);
        assert_eq!(authorize(&Policy::default(), &Pods::default(), &master, &on), Decision::Allow, "{on:?}");
    });
    let policy = policy();
    for_each(|on| {
        assert!(policy.grant(&master, &Attributes::Resource(*on)).is_some(), "cluster-admin: {on:?}")
    });
}

/// Permissions of `view` in a namespace.
const VIEWED: &Rights = &[
    (
        READ,
        "",
        "bindings configmaps endpoints events limitranges namespaces namespaces/status persistentvolumeclaims \
         persistentvolumeclaims/status pods pods/log pods/status replicationcontrollers replicationcontrollers/scale \
         replicationcontrollers/status resourcequotas resourcequotas/status serviceaccounts services services/status",
    ),
    (
        READ,
        "apps",
        "controllerrevisions daemonsets daemonsets/status deployments deployments/scale deployments/status \
         replicasets replicasets/scale replicasets/status statefulsets statefulsets/scale statefulsets/status",
    ),
    (READ, "autoscaling", "horizontalpodautoscalers horizontalpodautoscalers/status"),
    (READ, "batch", "cronjobs cronjobs/status jobs jobs/status"),
    (READ, "discovery.k8s.io", "endpointslices"),
    (READ, "events.k8s.io", "events"),
    (READ, "metrics.k8s.io", "nodes pods"),
    (READ, "networking.k8s.io", "ingresses ingresses/status networkpolicies"),
    (READ, "policy", "poddisruptionbudgets poddisruptionbudgets/status"),
];

/// Additional permissions of `edit`.
const EDITED: &Rights = &[
    (READ, "", "pods/attach pods/exec pods/portforward pods/proxy secrets services/proxy"),
    (
        WRITE,
        "",
        "configmaps events persistentvolumeclaims pods pods/attach pods/exec pods/portforward pods/proxy \
         replicationcontrollers replicationcontrollers/scale secrets serviceaccounts services services/proxy",
    ),
    ("create", "", "pods/eviction serviceaccounts/token"),
    ("impersonate", "", "serviceaccounts"),
    (
        WRITE,
        "apps",
        "daemonsets deployments deployments/scale replicasets replicasets/scale statefulsets statefulsets/scale",
    ),
    (WRITE, "autoscaling", "horizontalpodautoscalers"),
    (WRITE, "batch", "cronjobs jobs"),
    (READ, "coordination.k8s.io", "leases"),
    (WRITE, "coordination.k8s.io", "leases"),
    (WRITE, "networking.k8s.io", "ingresses networkpolicies"),
    (WRITE, "policy", "poddisruptionbudgets"),
];

fn in_shop(rights: &Rights) -> BTreeSet<String> {
    lines(rights, &["shop"], &NAMES)
}

#[test]
fn viewers_read_the_namespace_without_its_secrets() {
    check(&known("view"), &[in_shop(VIEWED)]);
}

#[test]
fn editors_write_the_namespace_but_hand_on_no_rights() {
    check(&known("edit"), &[VIEWED, EDITED].map(in_shop));
}

#[test]
fn administrators_of_a_namespace_add_roles_and_questions_to_what_editors_do() {
    const MORE: &Rights = &[
        (READ, "rbac.authorization.k8s.io", "roles rolebindings"),
        (WRITE, "rbac.authorization.k8s.io", "roles rolebindings"),
        ("create", "authorization.k8s.io", "localsubjectaccessreviews"),
    ];
    check(&known("admin"), &[VIEWED, EDITED, MORE].map(in_shop));
}

#[test]
fn monitors_read_the_metrics_of_nodes_and_no_object() {
    check(&monitor(), &[lines(&[("get", "", "nodes/metrics")], &PLACES, &NAMES)]);
}

#[test]
fn nodes_reach_what_their_pods_name_and_other_nodes_do_not() {
    const OF_ALL: &Rights = &[
        (READ, "", "namespaces nodes services"),
        (READ, "networking.k8s.io", "ingressclasses ingresses networkpolicies"),
        (READ, "discovery.k8s.io", "endpointslices"),
        ("create patch update", "", "events"),
        ("create patch update", "events.k8s.io", "events"),
        // These describe data locations and pod runtimes, and contain no secrets.
        ("get", "", "persistentvolumes"),
        ("get", "node.k8s.io", "runtimeclasses"),
        // The node's name is in the body, as for a Lease; the handler checks it.
        ("create", "", "nodes"),
    ];
    const OF_ITSELF: &Rights = &[("patch update", "", "nodes"), ("get patch update", "", "nodes/status")];
    const OF_ITS_POD: &Rights = &[
        ("delete get", "", "pods"),
        ("get patch update", "", "pods/status"),
        (READ, "", "configmaps secrets"),
        ("get", "", "serviceaccounts"),
        ("create", "", "serviceaccounts/token"),
    ];
    let leases = |verbs, names: &[&str]| {
        lines(&[(verbs, "coordination.k8s.io", "leases")], &["kube-node-lease"], names)
    };
    let of_all = &lines(OF_ALL, &PLACES, &NAMES) | &leases("create", &NAMES);
    check(&node("n2"), std::slice::from_ref(&of_all));
    let of_itself = &lines(OF_ITSELF, &PLACES, &["n1"]) | &leases("get patch update", &["n1"]);
    check(&node("n1"), &[of_all, of_itself, lines(OF_ITS_POD, &["shop"], &["x"])]);
}

#[test]
fn paths_are_read_by_those_who_need_them_and_written_by_masters_only() {
    const METHODS: &str = "delete get head patch post put";
    const HEALTH: &str = "/healthz /livez /readyz /readyz/ping /version";
    const DISCOVERY: &str = "/api /api/v1 /apis /apis/apps /openapi/v3";
    const ISSUER: &str = "/.well-known/openid-configuration /openid/v1/jwks";
    const METRICS: &str = "/metrics /metrics/slis";
    const REGISTRY: &str = "/v2/ /v2/shop/manifests/latest";
    const OTHERS: &str = "/ /apiserver /debug/pprof /healthzz /logs /metrics/other";
    let all = [HEALTH, DISCOVERY, ISSUER, METRICS, REGISTRY, OTHERS].join(" ");
    let discovers = ("get", DISCOVERY);
    let (policy, pods) = (policy(), pods());
    for (caller, own) in [
        (Identity::anonymous(), vec![]),
        (known("jane"), vec![discovers]),
        (known("admin"), vec![discovers]),
        (Identity::named("system:member:1", &[MEMBERS, AUTHENTICATED]), vec![discovers]),
        (Identity::service_account("shop", "x"), vec![discovers, ("get", ISSUER)]),
        (monitor(), vec![discovers, ("get", METRICS)]),
        (node("n1"), vec![("get head", DISCOVERY), ("get head", REGISTRY)]),
        (Identity::named("m", &[MASTERS]), vec![(METHODS, all.as_str())]),
    ] {
        let own = own.into_iter().chain([("get head", HEALTH)]);
        let expected: BTreeSet<_> = own.flat_map(|(verbs, paths)| pairs(verbs, paths)).collect();
        let allowed = pairs(METHODS, &all)
            .filter(|&(verb, path)| is_allowed(&policy, &pods, &caller, &Attributes::Path { verb, path }));
        assert_eq!(allowed.collect::<BTreeSet<_>>(), expected, "{caller:?}");
    }
}
