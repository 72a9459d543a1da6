//! Warns about containers whose component has imports that nodes do not provide. Calling one of them traps.
//!
//! Imports are known only for artifacts in the cluster's own registry.

use isopod_raft_store::Store;
use isopod_registry::unmet_imports;
use isopod_spec::component::listed;
use isopod_spec::resource::Object;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodSpec, ReplicationController};

/// A warning for each such container. An existing pod gets none: most of its writes are status updates.
pub fn warnings(store: &Store, object: &dyn Object, is_new: bool) -> Vec<String> {
    let Some((place, spec)) = pod_spec(object).filter(|_| is_new || object.get::<Pod>().is_none()) else {
        return Vec::new();
    };
    let (snapshot, mut warnings) = (store.snapshot(), Vec::new());
    let init = spec.init_containers.as_deref().unwrap_or_default();
    for (list, containers) in [("initContainers", init), ("containers", &spec.containers)] {
        for (index, container) in containers.iter().enumerate() {
            let unmet = unmet_imports(&snapshot, container.image.as_deref().unwrap_or_default());
            if !unmet.is_empty() {
                warnings.push(format!(
                    "{place}.{list}[{index}].image: nodes do not provide these imports, and a call to one traps: {}",
                    listed(unmet.iter())
                ));
            }
        }
    }
    warnings
}

/// The pod spec of a pod or of a workload's template, with its field path.
pub fn pod_spec(object: &dyn Object) -> Option<(&'static str, &PodSpec)> {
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
