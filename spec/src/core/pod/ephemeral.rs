//! Ephemeral containers: added to a running pod for debugging, and never removed from it.
//!
//! Follows `pkg/apis/core/validation` (validateEphemeralContainers, ValidatePodEphemeralContainersUpdate) and
//! `pkg/registry/core/pod` (podEphemeralContainersStrategy).

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{SPEC, containers};
use crate::field_error::{FieldErrors, Path};

/// Converts an ephemeral container to a regular one, for runtimes.
pub fn as_container(own: &EphemeralContainer) -> Container {
    let own = own.clone();
    Container {
        args: own.args,
        command: own.command,
        env: own.env,
        env_from: own.env_from,
        image: own.image,
        image_pull_policy: own.image_pull_policy,
        lifecycle: own.lifecycle,
        liveness_probe: own.liveness_probe,
        name: own.name,
        ports: own.ports,
        readiness_probe: own.readiness_probe,
        resize_policy: own.resize_policy,
        resources: own.resources,
        restart_policy: own.restart_policy,
        restart_policy_rules: own.restart_policy_rules,
        security_context: own.security_context,
        startup_probe: own.startup_probe,
        stdin: own.stdin,
        stdin_once: own.stdin_once,
        termination_message_path: own.termination_message_path,
        termination_message_policy: own.termination_message_policy,
        tty: own.tty,
        volume_devices: own.volume_devices,
        volume_mounts: own.volume_mounts,
        working_dir: own.working_dir,
    }
}

/// Resets `pod` to `old`, except for its ephemeral containers.
pub(super) fn reset_other_fields(pod: &mut Pod, old: &Pod) {
    let own = pod.spec.take().and_then(|spec| spec.ephemeral_containers);
    pod.spec.clone_from(&old.spec);
    pod.spec.get_or_insert_default().ephemeral_containers = own;
    pod.status.clone_from(&old.status);
    let now = std::mem::take(&mut pod.metadata);
    pod.metadata = ObjectMeta {
        resource_version: now.resource_version,
        managed_fields: now.managed_fields,
        ..old.metadata.clone()
    };
}

/// Validates the ephemeral containers, individually and against the rest of the pod.
pub(super) fn all(spec: &PodSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    let list = path.child("ephemeralContainers");
    let own = spec.ephemeral_containers.as_deref().unwrap_or_default();
    let others = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
    for (index, ephemeral) in own.iter().enumerate() {
        let path = list.index(index);
        let container = as_container(ephemeral);
        containers::one(&container, spec.volumes.as_deref().unwrap_or_default(), &path, errors);
        containers::image(&container, &path, errors);
        let is_taken = others().any(|other| other.name == container.name)
            || own[..index].iter().any(|other| other.name == container.name);
        if is_taken && !container.name.is_empty() {
            errors.duplicate(&path.child("name"), &container.name);
        }
        if let Some(target) = ephemeral.target_container_name.as_deref().filter(|name| !name.is_empty())
            && !others().any(|other| other.name == target)
        {
            errors.not_found(&path.child("targetContainerName"), target);
        }
        refuse_fields(&container, &path, errors);
    }
}

/// Rejects the fields that only regular containers may have.
fn refuse_fields(container: &Container, path: &Path<'_>, errors: &mut FieldErrors) {
    let resources = container.resources.as_ref();
    let has_resources =
        resources.is_some_and(|own| own.limits.is_some() || own.requests.is_some() || own.claims.is_some());
    for (field, is_set) in [
        ("lifecycle", container.lifecycle.is_some()),
        ("livenessProbe", container.liveness_probe.is_some()),
        ("ports", container.ports.as_ref().is_some_and(|ports| !ports.is_empty())),
        ("readinessProbe", container.readiness_probe.is_some()),
        ("resources", has_resources),
        ("restartPolicy", container.restart_policy.is_some()),
        ("startupProbe", container.startup_probe.is_some()),
    ] {
        if is_set {
            errors.forbidden(&path.child(field), "cannot be set for an Ephemeral Container");
        }
    }
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        for (field, value) in [("subPath", &mount.sub_path), ("subPathExpr", &mount.sub_path_expr)] {
            if value.as_ref().is_some_and(|value| !value.is_empty()) {
                let path = path.child("volumeMounts");
                errors.forbidden(&path.index(index).child(field), "cannot be set for an Ephemeral Container");
            }
        }
    }
}

/// Validates an update: ephemeral containers can be added, but not changed or removed.
pub(super) fn step(new: &PodSpec, old: &PodSpec, errors: &mut FieldErrors) {
    all(new, &SPEC, errors);
    let path = SPEC.child("ephemeralContainers");
    for before in old.ephemeral_containers.iter().flatten() {
        let now = new.ephemeral_containers.iter().flatten().find(|own| own.name == before.name);
        let what = match now {
            Some(now) if now == before => continue,
            Some(_) => "changed",
            None => "removed",
        };
        let detail = format!("existing ephemeral containers {:?} may not be {what}\n", before.name);
        errors.forbidden(&path, &detail);
    }
}

#[cfg(test)]
mod tests {
    use crate::resource::Target;
    use crate::testing::update;

    use super::*;

    const OWN: &str = "{name: e, image: i:1}";
    const POD: &str = "{metadata: {name: a, labels: {x: one}}, spec: {containers: [{name: c, image: i:1}],
        ephemeralContainers: [{name: e, image: i:1}]}}";

    /// The stored pod after an update with these ephemeral containers, or the error.
    fn with(own: &str) -> Result<Pod, String> {
        // The rest of the request is ignored.
        let new = POD
            .replace(OWN, own)
            .replace("x: one", "x: two")
            .replace("{name: c, image: i:1}", "{name: c, image: i:9}");
        let written = update::<Pod>(POD, &new, Target::EphemeralContainers);
        written.map(|pod| pod.get::<Pod>().unwrap().clone()).map_err(|status| status.message)
    }

    #[test]
    fn ephemeral_containers_are_added_and_stay() {
        let pod = with("{name: e, image: i:1}, {name: f, image: i:2, targetContainerName: c}").unwrap();
        assert_eq!(pod.metadata.labels.unwrap()["x"], "one");
        let spec = pod.spec.unwrap();
        assert_eq!(spec.containers[0].image.as_deref(), Some("i:1"));
        let names: Vec<String> = spec.ephemeral_containers.unwrap().into_iter().map(|own| own.name).collect();
        assert_eq!(names, ["e", "f"]);
        for (own, what) in [("", "removed"), ("{name: e, image: i:2}", "changed")] {
            let refused = with(own).unwrap_err();
            assert!(
                refused.contains(&format!("existing ephemeral containers \"e\" may not be {what}")),
                "{refused}"
            );
        }
    }

    #[test]
    fn an_ephemeral_container_has_no_part_in_what_the_pod_serves() {
        for (own, words) in [
            ("{name: c, image: i:1}", "spec.ephemeralContainers[1].name: Duplicate value: \"c\""),
            ("{name: e, image: i:1}", "spec.ephemeralContainers[1].name: Duplicate value: \"e\""),
            ("{name: f}", "spec.ephemeralContainers[1].image: Required value"),
            ("{name: f, image: i:1, targetContainerName: z}", "[1].targetContainerName: Not found: \"z\""),
            ("{name: f, image: i:1, ports: [{containerPort: 1}]}", "[1].ports: Forbidden: cannot be set"),
            (
                "{name: f, image: i:1, resources: {limits: {cpu: 1}}}",
                "[1].resources: Forbidden: cannot be set",
            ),
        ] {
            let refused = with(&format!("{OWN}, {own}")).unwrap_err();
            assert!(refused.contains(words), "{refused}");
        }
    }
}
