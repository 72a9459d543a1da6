//! Write restrictions that depend on the body: a node may write only its own Node, Lease and pods (NodeRestriction),
//! and nobody may grant permissions they lack (RBAC escalation prevention).

use isopod_auth::rbac::escalation::full_authority;
use isopod_auth::{Access, Attributes, Identity, ResourceAttributes};
use isopod_cluster::membership::allocations;
use isopod_spec::resource::{Kind, Object, Target};
use isopod_spec::status::{GroupResource, Status};
use k8s_openapi::Resource as _;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestStatus};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::rbac::v1::{
    AggregationRule, ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};

/// A caller, and the authorizer that checks its permissions.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) access: &'a Access,
    pub(crate) identity: &'a Identity,
}

impl Caller<'_> {
    /// Records the caller as the requester of a new CertificateSigningRequest.
    fn sign(&self, object: &mut dyn Object) {
        if let Some(request) = object.get_mut::<CertificateSigningRequest>() {
            let Identity { user, groups, uid, extra } = self.identity.clone();
            let spec = &mut request.spec;
            (spec.username, spec.groups) = (Some(user), Some(groups));
            spec.uid = Some(uid).filter(|uid| !uid.is_empty());
            spec.extra = Some(extra).filter(|extra| !extra.is_empty());
        }
    }

    /// Checks that the caller may `approve` or `sign` this CertificateSigningRequest. As upstream, these are
    /// permissions on its signer.
    fn may_as_signer(&self, verb: &str, kind: &Kind, stored: &dyn Object) -> Result<(), Status> {
        let Some(request) = stored.get::<CertificateSigningRequest>() else { return Ok(()) };
        let signer = request.spec.signer_name.as_str();
        let domain = signer.split_once('/').map_or_else(String::new, |(domain, _)| format!("{domain}/*"));
        let may = |name: &str| {
            let on = ResourceAttributes {
                verb,
                group: &kind.group,
                resource: "signers",
                name,
                ..ResourceAttributes::default()
            };
            self.access.allows(self.identity, &Attributes::Resource(on))
        };
        match may(signer) || may(&domain) {
            true => Ok(()),
            false => {
                let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
                Err(Status::forbidden(kind, stored.name(), &why))
            }
        }
    }

    /// Checks that the caller may create this object in `namespace`, and records the requester in kinds that have one.
    pub(crate) fn may_create(
        &self,
        kind: &Kind,
        namespace: &str,
        object: &mut dyn Object,
    ) -> Result<(), Status> {
        self.sign(object);
        let object = &*object;
        self.may_grant(kind, namespace, object, None)?;
        let Some(node) = self.identity.node() else { return Ok(()) };
        check_node_metadata(node, kind, object, None)?;
        let name = object.name();
        let named_after_it = object.get::<Node>().is_some() || object.get::<Lease>().is_some();
        match named_after_it && name != node {
            true => {
                let what = kind.singular.as_str();
                let why = format!("node {node:?} is not allowed to modify {what} {name:?}");
                Err(Status::forbidden(kind, name, &why))
            }
            false => self.check_addresses(node, kind, object, None),
        }
    }

    /// Other nodes route by a Node's pod range and address, so a node may not claim those of others.
    fn check_addresses(
        &self,
        node: &str,
        kind: &Kind,
        object: &dyn Object,
        stored: Option<&dyn Object>,
    ) -> Result<(), Status> {
        let Some(new) = object.get::<Node>() else { return Ok(()) };
        let old = stored.and_then(|stored| stored.get::<Node>());
        allocations::check_node(&self.access.state(), node, old, new)
            .map_err(|why| Status::forbidden(kind, node, &why))
    }

    /// Checks that the caller may change or delete this stored object.
    pub(crate) fn may_change(&self, kind: &Kind, stored: &dyn Object) -> Result<(), Status> {
        let (Some(node), Some(pod)) = (self.identity.node(), stored.get::<Pod>()) else { return Ok(()) };
        let bound = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
        match bound == node {
            true => Ok(()),
            false => {
                let why = format!("node {node:?} can only change pods with spec.nodeName set to itself");
                Err(Status::forbidden(kind, stored.name(), &why))
            }
        }
    }

    /// Checks that the caller may replace the stored object with this one, through the path that writes `target`.
    pub(crate) fn may_replace(
        &self,
        (kind, target): (&Kind, Target),
        stored: &dyn Object,
        object: &dyn Object,
    ) -> Result<(), Status> {
        self.may_change(kind, stored)?;
        match target {
            Target::Approval => self.may_as_signer("approve", kind, stored)?,
            Target::Status if outcome(object) != outcome(stored) => {
                self.may_as_signer("sign", kind, stored)?;
            }
            _ => {}
        }
        if let Some(node) = self.identity.node() {
            check_node_metadata(node, kind, object, Some(stored))?;
            self.check_addresses(node, kind, object, Some(stored))?;
        }
        self.may_grant(kind, stored.namespace(), object, Some(stored))
    }

    /// Checks that the caller has all permissions that the object grants, or a verb that allows granting any.
    fn may_grant(
        &self,
        kind: &Kind,
        namespace: &str,
        object: &dyn Object,
        stored: Option<&dyn Object>,
    ) -> Result<(), Status> {
        let Some(granted) = Granted::by(object) else { return Ok(()) };
        // Labels matter, because they aggregate a role into another. The remaining metadata is for the garbage
        // collector.
        let same = |stored: &dyn Object| {
            let (before, after) = (stored.meta(), object.meta());
            (&before.labels, &before.annotations) == (&after.labels, &after.annotations)
                && Granted::by(stored).is_some_and(|before| before == granted)
        };
        if stored.is_some_and(same) {
            return Ok(());
        }
        let name = object.name();
        let refused = |why: String| Status::forbidden(kind, name, &why);
        match granted {
            Granted::Rules { .. } if self.has_verb("escalate", &kind.plural, namespace, name) => Ok(()),
            Granted::Rules { rules, aggregation } => {
                let before = stored.and_then(|stored| stored.get::<ClusterRole>());
                let aggregates =
                    aggregation.is_some() || before.is_some_and(|role| role.aggregation_rule.is_some());
                let all = if aggregates { full_authority() } else { Vec::new() };
                let may = |rules: &[PolicyRule]| self.access.may_hand_on(self.identity, namespace, rules);
                may(&all).and_then(|()| may(rules)).map_err(refused)
            }
            Granted::Role { role, .. } => self.may_bind(role, namespace, refused),
        }
    }

    fn may_bind(
        &self,
        role: &RoleRef,
        namespace: &str,
        refused: impl Fn(String) -> Status,
    ) -> Result<(), Status> {
        let plural = if role.kind == ClusterRole::KIND { "clusterroles" } else { "roles" };
        if self.has_verb("bind", plural, namespace, &role.name) {
            return Ok(());
        }
        match self.access.rules_of(role, namespace) {
            Some(rules) => self.access.may_hand_on(self.identity, namespace, &rules).map_err(refused),
            None => {
                let roles = GroupResource { group: isopod_spec::rbac::GROUP, resource: plural };
                Err(Status::not_found(roles, &role.name))
            }
        }
    }

    fn has_verb(&self, verb: &str, resource: &str, namespace: &str, name: &str) -> bool {
        let on = ResourceAttributes {
            verb,
            group: isopod_spec::rbac::GROUP,
            resource,
            namespace,
            name,
            ..ResourceAttributes::default()
        };
        self.access.allows(self.identity, &Attributes::Resource(on))
    }
}

/// The status of a CertificateSigningRequest; `None` for other objects.
fn outcome(object: &dyn Object) -> Option<&CertificateSigningRequestStatus> {
    object.get::<CertificateSigningRequest>()?.status.as_ref()
}

/// Kubernetes labels that a node may set on itself, in addition to those of [`OWN_DOMAINS`] (upstream's
/// `KubeletLabels`).
const OWN_LABELS: [&str; 10] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];
const OWN_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Whether only administrators may set this node label. Such labels isolate nodes or assign them a role.
pub fn is_reserved_node_label(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else { return false };
    let is_under =
        |top: &&str| domain.strip_suffix(top).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    ["kubernetes.io", "k8s.io"].iter().any(is_under)
        && !OWN_DOMAINS.iter().any(is_under)
        && !OWN_LABELS.contains(&label)
}

/// A node may not change its taints or its reserved labels, which could attract other tenants' pods, nor its pods'
/// labels, which could attract other pods' traffic.
fn check_node_metadata(
    node: &str,
    kind: &Kind,
    object: &dyn Object,
    stored: Option<&dyn Object>,
) -> Result<(), Status> {
    let refused = |what: &str| {
        Err(Status::forbidden(kind, object.name(), &format!("node {node:?} is not allowed to modify {what}")))
    };
    if object.get::<Pod>().is_some()
        && stored.is_some_and(|stored| stored.meta().labels != object.meta().labels)
    {
        return refused("the labels of a pod");
    }
    let Some(after) = object.get::<Node>() else { return Ok(()) };
    let before = stored.and_then(|stored| stored.get::<Node>());
    let restricted = |object: &Node| -> Vec<(String, String)> {
        let labels = object.metadata.labels.clone().into_iter().flatten();
        labels.filter(|(key, _)| is_reserved_node_label(key)).collect()
    };
    if before.map(restricted).unwrap_or_default() != restricted(after) {
        return refused("labels under kubernetes.io and k8s.io, except the well-known node labels");
    }
    // With a nonexistent owner, a node could get itself garbage-collected and register again without its taints and
    // labels.
    if before.and_then(|before| before.metadata.owner_references.as_ref())
        != after.metadata.owner_references.as_ref()
    {
        return refused("ownerReferences");
    }
    let taints =
        |object: &Node| object.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    // Upstream's nodes may register with taints too.
    if before.is_some_and(|before| taints(before) != taints(after)) {
        return refused("taints");
    }
    Ok(())
}

/// The permissions that an object grants.
#[derive(PartialEq)]
enum Granted<'a> {
    /// Rules that the role's subjects receive.
    Rules { rules: &'a [PolicyRule], aggregation: Option<&'a AggregationRule> },
    /// A role, to the subjects of a binding.
    Role { role: &'a RoleRef, subjects: &'a [Subject] },
}

impl<'a> Granted<'a> {
    fn by(object: &'a dyn Object) -> Option<Granted<'a>> {
        if let Some(role) = object.get::<Role>() {
            return Some(Granted::Rules {
                rules: role.rules.as_deref().unwrap_or_default(),
                aggregation: None,
            });
        }
        if let Some(role) = object.get::<ClusterRole>() {
            let aggregation = role.aggregation_rule.as_ref();
            return Some(Granted::Rules { rules: role.rules.as_deref().unwrap_or_default(), aggregation });
        }
        let (role, subjects) = match object.get::<RoleBinding>() {
            Some(binding) => (&binding.role_ref, &binding.subjects),
            None => object.get::<ClusterRoleBinding>().map(|own| (&own.role_ref, &own.subjects))?,
        };
        Some(Granted::Role { role, subjects: subjects.as_deref().unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests;
