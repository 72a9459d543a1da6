//! Rejects containers whose component has imports that no node provides.
//!
//! Applies only to artifacts in the cluster's registry, and only while all nodes run this version. Otherwise the
//! scheduler looks for a node that provides the imports.

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_registry::unmet_imports;
use isopod_spec::component::{NODE_VERSION, listed};
use isopod_spec::field_error::{FieldErrors, Path, quote};
use isopod_spec::registry;
use isopod_spec::resource::{Kind, Object};
use isopod_spec::status::Status;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, ReplicationController};

use crate::stored::try_decode;

/// Refuses an object with pods that name such an artifact, unless `old` named it already: it must still be possible to
/// scale down what does not work.
pub(super) fn refuse(
    snapshot: &Snapshot,
    kind: &Kind,
    object: &dyn Object,
    old: Option<&dyn Object>,
) -> Result<(), Status> {
    let Some((place, spec)) = pod_spec(object) else { return Ok(()) };
    let old = old.and_then(pod_spec).map(|(_, spec)| spec);
    let had = |image: &str| old.is_some_and(|old| containers(old).any(|known| known.image == image));
    let mut errors = FieldErrors::default();
    for Named { list, index, name, image } in containers(spec).filter(|container| !had(container.image)) {
        let unmet = unmet_imports(snapshot, image);
        if !unmet.is_empty() {
            let why = format!(
                "container {} has imports that no node provides: {}; use an image built for the provided interfaces",
                quote(name),
                listed(unmet.iter())
            );
            errors.invalid(&Path::new(&format!("{place}.{list}[{index}].image")), image, &why);
        }
    }
    match errors.is_empty() || !nodes_are_of_this_version(snapshot)? {
        true => Ok(()),
        false => Err(Status::invalid(kind, object.name(), &errors)),
    }
}

fn nodes_are_of_this_version(snapshot: &Snapshot) -> Result<bool, Status> {
    let range = KeyRange::prefix(registry::kind_of::<Node>().prefix(None));
    for (_, entry) in snapshot.range(&range) {
        let info = try_decode::<Node>(entry)?.status.and_then(|status| status.node_info);
        if info.is_some_and(|info| info.kubelet_version != NODE_VERSION) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The pods that an object is or makes, and where in it they are described.
pub(super) fn pod_spec(object: &dyn Object) -> Option<(&'static str, &PodSpec)> {
    if let Some(pod) = object.get::<Pod>() {
        return Some(("spec", pod.spec.as_ref()?));
    }
    if let Some(cron) = object.get::<CronJob>() {
        let template = &cron.spec.job_template.spec.as_ref()?.template;
        return Some(("spec.jobTemplate.spec.template.spec", template.spec.as_ref()?));
    }
    let template = if let Some(deployment) = object.get::<Deployment>() {
        &deployment.spec.as_ref()?.template
    } else if let Some(set) = object.get::<StatefulSet>() {
        &set.spec.as_ref()?.template
    } else if let Some(set) = object.get::<DaemonSet>() {
        &set.spec.as_ref()?.template
    } else if let Some(job) = object.get::<Job>() {
        &job.spec.as_ref()?.template
    } else if let Some(set) = object.get::<ReplicaSet>() {
        set.spec.as_ref()?.template.as_ref()?
    } else {
        object.get::<ReplicationController>()?.spec.as_ref()?.template.as_ref()?
    };
    Some(("spec.template.spec", template.spec.as_ref()?))
}

/// A container and its place.
struct Named<'s> {
    list: &'static str,
    index: usize,
    name: &'s str,
    image: &'s str,
}

/// All containers, also those that join later.
fn containers(spec: &PodSpec) -> impl Iterator<Item = Named<'_>> {
    macro_rules! of {
        ($list:literal, $containers:expr) => {
            $containers.enumerate().map(|(index, own)| {
                let image = own.image.as_deref().unwrap_or_default();
                Named { list: $list, index, name: &own.name, image }
            })
        };
    }
    of!("initContainers", spec.init_containers.iter().flatten())
        .chain(of!("containers", spec.containers.iter()))
        .chain(of!("ephemeralContainers", spec.ephemeral_containers.iter().flatten()))
}
