//! Warnings for pod settings that have no effect on a WebAssembly component.
//!
//! Only settings that request more than a component gets cause a warning. The sandbox satisfies restrictions such as
//! `runAsNonRoot` or `drop: [ALL]`; where a `hostPath` volume would bypass one, the node refuses the container.

use std::cell::LazyCell;

use isopod_raft_store::Store;
use isopod_registry::is_component;
use isopod_spec::resource::Object;
use k8s_openapi::api::core::v1::{Container, PodDNSConfig, PodSpec, SecurityContext};

use super::imports::pod_spec;

/// A warning for each component from the cluster's registry that has settings it cannot honour.
pub fn warnings(store: &Store, object: &dyn Object) -> Vec<String> {
    let Some((place, spec)) = pod_spec(object) else { return Vec::new() };
    let snapshot = LazyCell::new(|| store.snapshot());
    let lists = [
        ("initContainers", spec.init_containers.as_deref().unwrap_or_default()),
        ("containers", &spec.containers),
    ];
    let is_wasm = |container: &Container| {
        container.image.as_deref().is_some_and(|image| is_component(&snapshot, image))
    };
    let mut warnings = Vec::new();
    for (list, containers) in lists {
        for (index, container) in containers.iter().enumerate() {
            let fields = of_container(container);
            if !fields.is_empty() && is_wasm(container) {
                warnings.push(warning(&format!("{place}.{list}[{index}]"), &fields));
            }
        }
    }
    let fields = of_pod(spec);
    if !fields.is_empty() && lists.iter().all(|(_, containers)| containers.iter().all(is_wasm)) {
        warnings.push(warning(place, &fields));
    }
    warnings
}

fn warning(place: &str, fields: &[&str]) -> String {
    format!("{place}: no effect on a WebAssembly component: {}", fields.join(", "))
}

fn of_container(container: &Container) -> Vec<&'static str> {
    let Container { working_dir, volume_devices, security_context, .. } = container;
    let mut fields = Vec::new();
    let mut note = |is_set: bool, field| fields.extend(is_set.then_some(field));
    note(working_dir.is_some(), "workingDir");
    note(volume_devices.as_ref().is_some_and(|devices| !devices.is_empty()), "volumeDevices");
    if let Some(SecurityContext { privileged, run_as_user, run_as_group, capabilities, .. }) =
        security_context
    {
        let added = capabilities.as_ref().and_then(|capabilities| capabilities.add.as_ref());
        note(*privileged == Some(true), "securityContext.privileged");
        note(run_as_user.is_some(), "securityContext.runAsUser");
        note(run_as_group.is_some(), "securityContext.runAsGroup");
        note(added.is_some_and(|added| !added.is_empty()), "securityContext.capabilities.add");
    }
    fields
}

fn of_pod(spec: &PodSpec) -> Vec<&'static str> {
    let context = spec.security_context.as_ref();
    let asked = [
        (spec.host_network == Some(true), "hostNetwork"),
        (spec.host_pid == Some(true), "hostPID"),
        (spec.host_ipc == Some(true), "hostIPC"),
        (spec.share_process_namespace == Some(true), "shareProcessNamespace"),
        (spec.host_aliases.as_ref().is_some_and(|aliases| !aliases.is_empty()), "hostAliases"),
        (spec.dns_config.as_ref().is_some_and(|config| *config != PodDNSConfig::default()), "dnsConfig"),
        (matches!(spec.dns_policy.as_deref(), Some("None" | "Default")), "dnsPolicy"),
        (context.is_some_and(|context| context.run_as_user.is_some()), "securityContext.runAsUser"),
        (context.is_some_and(|context| context.run_as_group.is_some()), "securityContext.runAsGroup"),
        (
            context.is_some_and(|context| context.sysctls.as_ref().is_some_and(|all| !all.is_empty())),
            "securityContext.sysctls",
        ),
    ];
    asked.into_iter().filter_map(|(is_set, field)| is_set.then_some(field)).collect()
}
