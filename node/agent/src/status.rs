//! Builds a PodStatus from the agent's state of a pod.
//!
//! Pure: the same state gives the same status, and a condition's transition time changes only with the condition.

mod conditions;
mod containers;
mod patch;
mod phase;

use std::net::IpAddr;

use isopod_node_pod::state::{ContainerState, Phase, PodState};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{HostIP, PodIP, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

pub(crate) use containers::next_change;
pub use patch::patch;

/// Computes a pod's status at `now`. `previous` is the status in the API; other writers' conditions and unchanged
/// transition times are copied from it.
pub fn pod_status(pod: &PodState, host: IpAddr, previous: &PodStatus, now: Timestamp) -> PodStatus {
    let containers::Statuses { mut init, mut main, ephemeral } = containers::statuses(pod, now);
    let phase = phase::phase(pod, &init, &main, previous);
    // Reported together with the phase, once all containers have stopped.
    let failure = pod.failure.as_ref().filter(|_| phase == phase::Phase::Failed);
    let generation = pod.pod.metadata.generation;
    let conditions = conditions::conditions(pod, &phase, (&init, &main), previous, now);
    let address = pod.address.map(|address| address.to_string());
    let reason = failure.map(|failure| failure.cause.as_str().to_owned()).or_else(|| previous.reason.clone());
    if phase == phase::Phase::Failed && reason.is_some() {
        // kubectl prefers a container's reason to the pod's, and would show that the pod is still starting.
        let waiting = init.iter_mut().chain(&mut main).filter_map(|own| own.state.as_mut()?.waiting.as_mut());
        waiting.for_each(|waiting| waiting.reason.clone_from(&reason));
        // As with the kubelet, a rejected pod has no container statuses.
        let is_new = |own: &ContainerState| own.last.is_none() && matches!(own.phase, Phase::Waiting { .. });
        if previous.container_statuses.is_none() && pod.containers.iter().all(is_new) {
            (init, main) = Default::default();
        }
    }
    PodStatus {
        conditions: Some(conditions),
        container_statuses: (!main.is_empty()).then_some(main),
        init_container_statuses: (!init.is_empty()).then_some(init),
        ephemeral_container_statuses: (!ephemeral.is_empty()).then_some(ephemeral),
        host_ip: Some(host.to_string()),
        host_ips: Some(vec![HostIP { ip: host.to_string() }]),
        message: failure.map(|failure| failure.message.clone()).or_else(|| previous.message.clone()),
        observed_generation: generation,
        phase: Some(phase.as_str().to_owned()),
        pod_ips: address.clone().map(|ip| vec![PodIP { ip }]),
        pod_ip: address,
        reason,
        start_time: Some(Time(pod.start_time)),
        ..previous.clone()
    }
}

#[cfg(test)]
mod tests;
