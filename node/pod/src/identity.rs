//! Derives from a Pod the identities under which logs and the network know it.

use std::net::IpAddr;

use isopod_node_net::local::{LocalPods, PodIdentity};
use isopod_spec::core::pod::annotations;
use k8s_openapi::api::core::v1::Pod;

use crate::logs::PodRef;

/// The name under which a pod's logs are kept.
pub fn pod_ref(pod: &Pod) -> PodRef {
    let meta = &pod.metadata;
    PodRef {
        namespace: meta.namespace.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        uid: meta.uid.clone().unwrap_or_default(),
    }
}

/// Who a pod of `local` is, to the network and the runtimes.
pub fn identity(pod: &Pod, addr: IpAddr, local: &LocalPods) -> PodIdentity {
    let PodRef { namespace, name, uid } = pod_ref(pod);
    // What admission let through can be read.
    let egress = annotations::egress(pod.metadata.annotations.as_ref()).unwrap_or_default();
    PodIdentity { namespace, name, uid, addr, egress, traffic: local.traffic(addr) }
}
