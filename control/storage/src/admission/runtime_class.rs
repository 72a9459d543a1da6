//! Applies a RuntimeClass's overhead, node selector and tolerations to a new pod.
//!
//! Follows Kubernetes' `RuntimeClass` plugin.

use isopod_raft_store::Snapshot;
use isopod_spec::node::runtime_class;
use isopod_spec::registry;
use isopod_spec::status::Status;
use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::api::node::v1::RuntimeClass;

use crate::stored::try_decode;

/// Looks up a class by name. The built-in classes are created shortly after the cluster; a pod need not wait for that.
pub fn find(snapshot: &Snapshot, name: &str) -> Result<Option<RuntimeClass>, Status> {
    let stored =
        snapshot.get(&registry::kind_of::<RuntimeClass>().key("", name)).map(try_decode).transpose()?;
    let built_in = || runtime_class::built_in().find(|class| class.metadata.name.as_deref() == Some(name));
    Ok(stored.or_else(built_in))
}

/// Applies the class to a new pod; `Ok(Err(…))` is the reason for a Forbidden response.
pub(super) fn admit(snapshot: &Snapshot, spec: &mut PodSpec) -> Result<Result<(), String>, Status> {
    let Some(name) = runtime_class::of(spec) else { return Ok(give(spec, RuntimeClass::default())) };
    Ok(match find(snapshot, name)? {
        Some(class) => give(spec, class),
        None => Err(format!("pod rejected: RuntimeClass {name:?} not found")),
    })
}

fn give(spec: &mut PodSpec, class: RuntimeClass) -> Result<(), String> {
    let stated = spec.overhead.as_ref().filter(|stated| !stated.is_empty());
    match (stated, class.overhead.and_then(|overhead| overhead.pod_fixed)) {
        (Some(_), None) => {
            return Err("pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"
                .to_owned());
        }
        (Some(stated), Some(fixed)) if *stated != fixed => {
            return Err(
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".to_owned()
            );
        }
        (_, fixed) => spec.overhead = fixed,
    }
    let scheduling = class.scheduling.unwrap_or_default();
    for (key, wanted) in scheduling.node_selector.into_iter().flatten() {
        let own =
            spec.node_selector.get_or_insert_default().entry(key.clone()).or_insert_with(|| wanted.clone());
        if *own != wanted {
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; pod.spec.nodeSelector[{key}] = {own}"
            ));
        }
    }
    for toleration in scheduling.tolerations.into_iter().flatten() {
        let own = spec.tolerations.get_or_insert_default();
        if !own.contains(&toleration) {
            own.push(toleration);
        }
    }
    Ok(())
}
