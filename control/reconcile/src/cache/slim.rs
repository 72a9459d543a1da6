//! Strips unused fields from cached objects to save memory.

use isopod_spec::resource::Part;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// Decodes only a pod's claim volumes and its containers' names, images, ports and resources, and skips their other
/// fields. That is a third of a whole pod's memory.
pub(super) const POD: Part = {
    const ALL: Part = Part::WHOLE;
    const CONTAINERS: Part = Part::only(&[
        ("name", ALL),
        ("image", ALL),
        ("ports", ALL),
        ("resources", ALL),
        ("restartPolicy", ALL),
    ]);
    const VOLUMES: Part = Part::only(&[("name", ALL), ("persistentVolumeClaim", ALL), ("ephemeral", ALL)]);
    const SPEC: Part = Part::with_others(&[
        ("containers", CONTAINERS),
        ("initContainers", CONTAINERS),
        ("volumes", VOLUMES),
    ]);
    Part::with_others(&[("spec", SPEC)])
};

/// Drops the remains of volumes that are not claims, and the decoder's spare capacity.
pub(super) fn pod(pod: &mut Pod) {
    fit(&mut pod.metadata.owner_references);
    if let Some(status) = &mut pod.status {
        fit(&mut status.conditions);
        fit(&mut status.container_statuses);
        fit(&mut status.init_container_statuses);
        fit(&mut status.pod_ips);
        fit(&mut status.host_ips);
    }
    let Some(spec) = &mut pod.spec else { return };
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
    }
    spec.volumes.take_if(|volumes| volumes.is_empty());
    fit(&mut spec.volumes);
    fit(&mut spec.tolerations);
    spec.containers.shrink_to_fit();
    spec.containers.iter_mut().for_each(|container| fit(&mut container.ports));
}

/// This and the following kinds lose only spare capacity: the decoder allocates at least four elements per list, and a
/// container takes over a kilobyte.
pub(super) fn deployment(deployment: &mut Deployment) {
    deployment.spec.iter_mut().for_each(|spec| template(&mut spec.template));
    deployment.status.iter_mut().for_each(|status| fit(&mut status.conditions));
}

pub(super) fn replica_set(set: &mut ReplicaSet) {
    fit(&mut set.metadata.owner_references);
    set.spec.iter_mut().flat_map(|spec| &mut spec.template).for_each(template);
}

pub(super) fn service(service: &mut Service) {
    service.spec.iter_mut().for_each(|spec| fit(&mut spec.ports));
}

pub(super) fn endpoint_slice(slice: &mut EndpointSlice) {
    fit(&mut slice.metadata.owner_references);
    fit(&mut slice.ports);
    fit(&mut slice.endpoints);
}

fn template(template: &mut PodTemplateSpec) {
    let Some(spec) = &mut template.spec else { return };
    fit(&mut spec.volumes);
    fit(&mut spec.init_containers);
    spec.containers.shrink_to_fit();
    for container in &mut spec.containers {
        fit(&mut container.ports);
        fit(&mut container.env);
    }
}

fn fit<T>(list: &mut Option<Vec<T>>) {
    list.iter_mut().for_each(Vec::shrink_to_fit);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_keeps_what_decisions_are_made_by() {
        let stored = json!({"metadata": {"name": "p"}, "spec": {
            "nodeSelector": {"disk": "fast"},
            "containers": [{"name": "c", "image": "i", "env": [{"name": "A", "value": "1"}],
                            "ports": [{"containerPort": 80}], "livenessProbe": {"periodSeconds": 1}}],
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "persistentVolumeClaim": {"claimName": "d"}}],
        }});
        let mut pod: Pod = serde_json::from_str(&POD.of(&stored.to_string())).expect("a pod");
        super::pod(&mut pod);
        let expected = json!({"nodeSelector": {"disk": "fast"},
                              "containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}],
                              "volumes": [{"name": "b", "persistentVolumeClaim": {"claimName": "d"}}]});
        assert_eq!(serde_json::to_value(pod).expect("JSON")["spec"], expected);
    }
}
