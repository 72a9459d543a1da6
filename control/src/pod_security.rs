//! The PodSecurity admission plugin: applies a namespace's standards and egress limits to pods, templates and endpoints.

use std::collections::{BTreeMap, BTreeSet};

use isopod_pod_security::{
    DEFAULTS_ANNOTATION, LABEL_PREFIX, Level, Modes, PodView, SYSTEM_NAMESPACE, Standard, Violation, check,
    details, egress, reasons, validate_labels,
};
use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::core::pod::annotations::EGRESS;
use isopod_spec::field_error::FieldErrors;
use isopod_spec::registry;
use isopod_spec::resource::{Object, Target};
use isopod_spec::status::Status;
use isopod_storage::admission::{Plugin, Request};
use isopod_storage::objects::Objects;
use isopod_storage::stored::try_decode;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, Node, ObjectReference, Pod, PodSpec, PodTemplate, PodTemplateSpec,
    ReplicationController, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use memchr::memmem;

/// Maximum existing pods checked when a namespace's enforced level changes, as in Kubernetes.
const EXISTING_PODS: usize = 3000;

/// The plugin.
pub(crate) struct PodSecurity {
    /// This member's flag. Without it, the default that a leader stored applies.
    pub(crate) defaults: Option<Modes>,
}

impl Plugin for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn validate(&self, request: &Request<'_>) -> Result<(), Status> {
        if let Some(pod) = request.object.get::<Pod>() {
            return self.pod(request, pod);
        }
        if let Some(namespace) = request.object.get::<Namespace>() {
            return self.namespace(request, &namespace.metadata);
        }
        if request.target != Target::Main {
            return Ok(());
        }
        match template(request.object) {
            Some(template) => self.template(request, template),
            None => self.destinations(request),
        }
    }
}

impl PodSecurity {
    fn defaults(&self, snapshot: &Snapshot) -> Result<Modes, Status> {
        match self.defaults {
            Some(defaults) => Ok(defaults),
            None => Ok(Modes::defaults(&settings(snapshot, SYSTEM_NAMESPACE)?)),
        }
    }

    /// The settings and modes of the request's namespace.
    fn modes(&self, request: &Request<'_>) -> Result<(ObjectMeta, Modes), Status> {
        let namespace = settings(request.snapshot, request.namespace)?;
        let modes = Modes::of(request.namespace, &namespace, self.defaults(request.snapshot)?);
        Ok((namespace, modes))
    }

    fn pod(&self, request: &Request<'_>, pod: &Pod) -> Result<(), Status> {
        let Some(spec) = &pod.spec else { return Ok(()) };
        let old = request.old.and_then(|old| old.get::<Pod>());
        // A pod that predates the namespace's level may still be relabelled, evicted and finalized.
        let runs_more = old.and_then(|old| old.spec.as_ref()).is_none_or(|old| !images(old).eq(images(spec)));
        if !runs_more && old.is_some_and(|old| grants(old) == grants(pod)) {
            return Ok(());
        }
        let (namespace, modes) = self.modes(request)?;
        let forbidden = |why: String| Status::forbidden(request.kind, request.object.name(), &why);
        if modes != Modes::default() {
            let view = PodView::new(&pod.metadata, spec);
            let is_node = |host: &str| is_node(request.snapshot, host);
            let violations = |standard: Standard| match runs_more || standard.level == Level::Privileged {
                true => check(standard, &view, &is_node),
                false => Vec::from_iter(egress::node_grants(&pod.metadata, &is_node)),
            };
            request.annotate(&format!("{LABEL_PREFIX}enforce-policy"), modes.enforce.to_string());
            let enforced = violations(modes.enforce);
            let unless_enforced =
                |standard| if standard == modes.enforce { enforced.clone() } else { violations(standard) };
            audit(request, modes.audit, &unless_enforced(modes.audit));
            if !enforced.is_empty() {
                return Err(forbidden(format!(
                    "violates PodSecurity \"{}\": {}",
                    modes.enforce,
                    details(&enforced)
                )));
            }
            warn(request, modes.warn, &unless_enforced(modes.warn));
        }
        egress::beyond_ceiling(&pod.metadata, &namespace).map_or(Ok(()), |why| Err(forbidden(why)))
    }

    /// A workload is stored even if its template violates the policy; its pods are rejected later.
    fn template(&self, request: &Request<'_>, template: &PodTemplateSpec) -> Result<(), Status> {
        let Some(spec) = &template.spec else { return Ok(()) };
        let (namespace, modes) = self.modes(request)?;
        let none = ObjectMeta::default();
        let metadata = template.metadata.as_ref().unwrap_or(&none);
        let (view, is_node) = (PodView::new(metadata, spec), |host: &str| is_node(request.snapshot, host));
        audit(request, modes.audit, &check(modes.audit, &view, &is_node));
        warn(request, modes.warn, &check(modes.warn, &view, &is_node));
        if let Some(why) = egress::beyond_ceiling(metadata, &namespace) {
            request.warn(format!("pods will be rejected: {why}"));
        }
        Ok(())
    }

    /// Rejects early the destinations that nodes would refuse to connect to.
    fn destinations(&self, request: &Request<'_>) -> Result<(), Status> {
        let mut added = hosts(request.object);
        if added.is_empty() || egress::is_api_service(request.namespace, service_of(request.object)) {
            return Ok(());
        }
        let (_, modes) = self.modes(request)?;
        if !modes.is_confined() {
            return Ok(());
        }
        let before = request.old.map(hosts).unwrap_or_default();
        added.retain(|host| !before.contains(host));
        match added.iter().find(|host| egress::is_node_local_host(host) || is_node(request.snapshot, host)) {
            None => Ok(()),
            Some(host) => {
                let why = format!(
                    "violates PodSecurity \"{}\": {host:?} is a node or link-local address; an endpoint that is a pod \
                     needs a targetRef",
                    modes.enforce
                );
                Err(Status::forbidden(request.kind, request.object.name(), &why))
            }
        }
    }

    fn namespace(&self, request: &Request<'_>, new: &ObjectMeta) -> Result<(), Status> {
        let faults = |metadata: &ObjectMeta| {
            let mut errors = FieldErrors::new();
            validate_labels(metadata, &mut errors);
            egress::validate_ceiling(metadata, &mut errors);
            errors
        };
        let (name, mut errors) = (request.object.name(), faults(new));
        let old = request.old.and_then(|old| old.get::<Namespace>()).map(|old| &old.metadata);
        // An invalid value that an earlier release stored must not prevent other changes, such as deletion.
        errors.remove(&old.map(faults).unwrap_or_default());
        if !errors.is_empty() {
            return Err(Status::invalid(request.kind, name, &errors));
        }
        let Some(old) = old else { return Ok(()) };
        let defaults = self.defaults(request.snapshot)?;
        let [before, after] = [old, new].map(|metadata| Modes::of(name, metadata, defaults).enforce);
        let is_relaxed = after.version == before.version && after.level <= before.level;
        if after.level != Level::Privileged && !is_relaxed {
            warn_of_existing_pods(request, name, after);
        }
        Ok(())
    }
}

/// Stores the cluster's default where other members and the nodes read it.
pub(crate) async fn store_defaults(objects: &Objects, defaults: Modes) -> Result<(), Status> {
    let Some(mut system) = objects.get::<Namespace>("", SYSTEM_NAMESPACE).await? else { return Ok(()) };
    if Modes::defaults(&system.metadata) != defaults {
        let annotations = system.metadata.annotations.get_or_insert_default();
        annotations.insert(DEFAULTS_ANNOTATION.to_owned(), defaults.to_string());
        objects.update(&system).await?;
    }
    Ok(())
}

/// A namespace's metadata. Most have no setting of this plugin, and are not decoded.
fn settings(snapshot: &Snapshot, name: &str) -> Result<ObjectMeta, Status> {
    let has_any = |value: &[u8]| {
        [LABEL_PREFIX, DEFAULTS_ANNOTATION, egress::CEILING]
            .iter()
            .any(|key| memmem::find(value, key.as_bytes()).is_some())
    };
    let entry =
        snapshot.get(&registry::kind_of::<Namespace>().key("", name)).filter(|entry| has_any(&entry.value));
    Ok(entry.map(try_decode::<Namespace>).transpose()?.unwrap_or_default().metadata)
}

/// Whether a Node reports this address or host name. Searches the stored JSON, since decoding all Nodes is slow.
fn is_node(snapshot: &Snapshot, host: &str) -> bool {
    let wanted = format!(r#""address":"{}""#, host.trim_end_matches('.').to_ascii_lowercase());
    let (finder, nodes) =
        (memmem::Finder::new(&wanted), KeyRange::prefix(registry::kind_of::<Node>().prefix(None)));
    snapshot.range(&nodes).any(|(_, entry)| finder.find(&entry.value).is_some())
}

fn images(spec: &PodSpec) -> impl Iterator<Item = &Option<String>> {
    let regular = spec.init_containers.iter().flatten().chain(&spec.containers).map(|one| &one.image);
    regular.chain(spec.ephemeral_containers.iter().flatten().map(|one| &one.image))
}

fn grants(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(EGRESS)
}

fn would_violate(standard: Standard, violations: &[Violation]) -> String {
    format!("would violate PodSecurity \"{standard}\": {}", details(violations))
}

fn audit(request: &Request<'_>, standard: Standard, violations: &[Violation]) {
    if !violations.is_empty() {
        request.annotate(&format!("{LABEL_PREFIX}audit-violations"), would_violate(standard, violations));
    }
}

fn warn(request: &Request<'_>, standard: Standard, violations: &[Violation]) {
    if !violations.is_empty() {
        request.warn(would_violate(standard, violations));
    }
}

fn warn_of_existing_pods(request: &Request<'_>, namespace: &str, standard: Standard) {
    let range = KeyRange::prefix(registry::kind_of::<Pod>().prefix(Some(namespace)));
    let pods = request.snapshot.range(&range).take(EXISTING_PODS);
    // Keyed by violations: the first pod that has them, and the number of other pods.
    let mut groups: BTreeMap<String, (String, usize)> = BTreeMap::new();
    for pod in pods.filter_map(|(_, entry)| try_decode::<Pod>(entry).ok()) {
        let Some(spec) = &pod.spec else { continue };
        let violations = check(standard, &PodView::new(&pod.metadata, spec), &|_| false);
        if !violations.is_empty() {
            let first = (pod.metadata.name.clone().unwrap_or_default(), 0);
            groups.entry(reasons(&violations)).and_modify(|(_, others)| *others += 1).or_insert(first);
        }
    }
    let total = request.snapshot.count(&range);
    if total > EXISTING_PODS {
        request.warn(format!(
            "new PodSecurity enforce level only checked against the first {EXISTING_PODS} of {total} existing pods"
        ));
    }
    if !groups.is_empty() {
        request.warn(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
        ));
    }
    let lines = groups.into_iter().map(|(reasons, (pod, others))| match others {
        0 => format!("{pod}: {reasons}"),
        1 => format!("{pod} (and 1 other pod): {reasons}"),
        _ => format!("{pod} (and {others} other pods): {reasons}"),
    });
    for line in lines.collect::<BTreeSet<_>>() {
        request.warn(line);
    }
}

fn template(object: &dyn Object) -> Option<&PodTemplateSpec> {
    None.or_else(|| Some(&object.get::<Deployment>()?.spec.as_ref()?.template))
        .or_else(|| Some(&object.get::<StatefulSet>()?.spec.as_ref()?.template))
        .or_else(|| Some(&object.get::<DaemonSet>()?.spec.as_ref()?.template))
        .or_else(|| Some(&object.get::<Job>()?.spec.as_ref()?.template))
        .or_else(|| Some(&object.get::<CronJob>()?.spec.job_template.spec.as_ref()?.template))
        .or_else(|| object.get::<ReplicaSet>()?.spec.as_ref()?.template.as_ref())
        .or_else(|| object.get::<ReplicationController>()?.spec.as_ref()?.template.as_ref())
        .or_else(|| object.get::<PodTemplate>()?.template.as_ref())
}

/// The hosts other than pods that a Service, Endpoints or EndpointSlice leads to. Nodes do not trust `targetRef`.
fn hosts(object: &dyn Object) -> BTreeSet<&str> {
    let is_host =
        |target: &Option<ObjectReference>| target.as_ref().is_none_or(|to| to.kind.as_deref() != Some("Pod"));
    if let Some(slice) = object.get::<EndpointSlice>() {
        let endpoints = slice.endpoints.iter().flatten().filter(|one| is_host(&one.target_ref));
        return endpoints.flat_map(|one| &one.addresses).map(String::as_str).collect();
    }
    if let Some(endpoints) = object.get::<Endpoints>() {
        let subsets = endpoints.subsets.iter().flatten();
        let addresses =
            subsets.flat_map(|subset| subset.addresses.iter().chain(&subset.not_ready_addresses)).flatten();
        return addresses.filter(|one| is_host(&one.target_ref)).map(|one| one.ip.as_str()).collect();
    }
    let name = object.get::<Service>().and_then(|service| service.spec.as_ref()?.external_name.as_deref());
    name.map(|name| name.trim_end_matches('.')).into_iter().collect()
}

/// The name of the Service that one of those objects belongs to.
fn service_of(object: &dyn Object) -> &str {
    let labels = object.get::<EndpointSlice>().and_then(|slice| slice.metadata.labels.as_ref());
    labels.and_then(|labels| labels.get("kubernetes.io/service-name")).map_or(object.name(), String::as_str)
}
