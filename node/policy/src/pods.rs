//! The attributes of this node's pods that policies depend on.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use isopod_network_policy::{Identity, NamedPort, Protocol};
use k8s_openapi::api::core::v1::{ContainerPort, Pod};

/// A pod of this node.
#[derive(Debug)]
pub(crate) struct LocalPod {
    pub(crate) addr: IpAddr,
    pub(crate) uid: Box<str>,
    /// As [`Identity::encode`] writes it.
    pub(crate) identity: Arc<str>,
    pub(crate) named_ports: Box<[NamedPort]>,
    /// TCP host ports, each with its container port.
    pub(crate) host_ports: Box<[(u16, u16)]>,
    /// A keyed hash of all that a verdict depends on.
    pub(crate) fingerprint: u64,
}

/// The table of this node's pods. Clones share their entries.
#[derive(Clone, Default)]
pub(crate) struct Pods {
    pub(crate) by_addr: imbl::HashMap<IpAddr, Arc<LocalPod>>,
    /// The pods with host ports, by uid.
    pub(crate) with_host_ports: imbl::HashMap<String, Arc<LocalPod>>,
}

impl LocalPod {
    pub(crate) fn new(pod: &Pod, addr: IpAddr, hasher: &RandomState) -> LocalPod {
        let containers = pod
            .spec
            .iter()
            .flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let ports = containers.flat_map(|container| container.ports.iter().flatten());
        let named_ports: Box<[NamedPort]> = ports.clone().filter_map(named_port).collect();
        let (uid, identity) =
            (pod.metadata.uid.as_deref().unwrap_or_default(), Identity::encode(&pod.metadata));
        LocalPod {
            addr,
            uid: uid.into(),
            fingerprint: hasher.hash_one((uid, &identity, &named_ports)),
            identity: identity.into(),
            named_ports,
            host_ports: ports.filter_map(host_port).collect(),
        }
    }

    pub(crate) fn identity(&self) -> Identity<'_> {
        Identity::decode(&self.identity)
    }
}

fn named_port(port: &ContainerPort) -> Option<NamedPort> {
    Some(NamedPort {
        name: port.name.as_deref()?.into(),
        protocol: Protocol::of(port.protocol.as_deref())?,
        port: port.container_port.try_into().ok()?,
    })
}

fn host_port(port: &ContainerPort) -> Option<(u16, u16)> {
    Protocol::of(port.protocol.as_deref()).filter(|protocol| *protocol == Protocol::Tcp)?;
    Some((port.host_port?.try_into().ok()?, port.container_port.try_into().ok()?))
}

impl Pods {
    /// The table with `pod` at `addr`, or without any pod there.
    pub(crate) fn with(&self, addr: IpAddr, pod: Option<&Arc<LocalPod>>) -> Pods {
        let mut pods = self.clone();
        if let Some(old) = pods.by_addr.remove(&addr) {
            pods.with_host_ports.remove(&*old.uid);
        }
        if let Some(pod) = pod {
            pods.by_addr.insert(addr, Arc::clone(pod));
            if !pod.host_ports.is_empty() {
                pods.with_host_ports.insert(pod.uid.to_string(), Arc::clone(pod));
            }
        }
        pods
    }
}
