//! Derives from a Pod the identities that logs and the network use.

use std::net::IpAddr;

use isopod_node_net::local::{LocalPods, PodIdentity};
use isopod_spec::core::pod::annotations;
use isopod_spec::helpers;
use isopod_traffic::Client;
use k8s_openapi::api::core::v1::Pod;

use crate::logs::PodRef;

/// The key under which a pod's logs are stored.
pub fn pod_ref(pod: &Pod) -> PodRef {
    let meta = &pod.metadata;
    PodRef {
        namespace: meta.namespace.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        uid: meta.uid.clone().unwrap_or_default(),
    }
}

/// The identity of a pod in `local`, for the network and the runtimes.
pub fn identity(pod: &Pod, addr: IpAddr, local: &LocalPods) -> PodIdentity {
    let PodRef { namespace, name, uid } = pod_ref(pod);
    // Admission has validated the annotation.
    let egress = annotations::egress(pod.metadata.annotations.as_ref()).unwrap_or_default();
    local.traffic(addr).set_workload(|| workload(pod));
    PodIdentity { namespace, name, uid, addr, egress, traffic: local.traffic(addr) }
}

/// The top-level owner of a pod, as far as the pod's own metadata shows it.
fn workload(pod: &Pod) -> Client {
    let meta = &pod.metadata;
    let owner = helpers::controller_of(meta);
    let (kind, name) =
        owner.map_or(("Pod", helpers::name(meta)), |owner| (owner.kind.as_str(), owner.name.as_str()));
    let (kind, name) = match (kind, name.rsplit_once('-')) {
        ("ReplicaSet", Some((parent, hash))) if helpers::label(meta, "pod-template-hash") == Some(hash) => {
            ("Deployment", parent)
        }
        // A CronJob names its Jobs by the minutes since 1970.
        ("Job", Some((parent, minutes))) if minutes.len() == 8 && minutes.parse::<u32>().is_ok() => {
            ("CronJob", parent)
        }
        _ => (kind, name),
    };
    Client::Workload {
        namespace: helpers::namespace(meta).to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
    }
}
