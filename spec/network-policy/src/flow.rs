//! What a policy is evaluated for: the two ends of a flow, its port, and the identity of a pod.

use std::fmt;
use std::net::IpAddr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The longest encoded identity. A user who sets a pod's labels could also omit them, so dropping some grants nothing.
const IDENTITY_BYTES: usize = 16 * 1024;

/// The protocols that nodes forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// TCP, which includes HTTP requests that need no socket.
    Tcp,
    /// UDP.
    Udp,
}

/// A direction of traffic, seen from the pod that a policy selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// To the pod.
    Ingress,
    /// From the pod.
    Egress,
}

/// A pod's namespace, name and labels. Nodes exchange it as `NAMESPACE:NAME:KEY=VALUE,KEY=VALUE`, which has no spaces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Identity<'a> {
    /// The pod's namespace.
    pub namespace: &'a str,
    /// The pod's name.
    pub name: &'a str,
    labels: &'a str,
}

/// A container port with a name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NamedPort {
    /// Its name.
    pub name: Box<str>,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its number.
    pub port: u16,
}

/// A pod, or any other host.
#[derive(Debug, Clone, Copy)]
pub struct End<'a> {
    /// Its address.
    pub addr: IpAddr,
    /// `None` if it is not a pod.
    pub pod: Option<Identity<'a>>,
}

/// A connection, request or datagram, after a Service has been resolved to an endpoint.
#[derive(Debug, Clone, Copy)]
pub struct Flow<'a> {
    /// The source.
    pub from: End<'a>,
    /// The destination.
    pub to: End<'a>,
    /// The destination port.
    pub port: u16,
    /// The protocol.
    pub protocol: Protocol,
    /// The named ports of the destination pod.
    pub named_ports: &'a [NamedPort],
}

impl Protocol {
    /// Reads a `protocol` field; `None` for SCTP.
    pub fn of(field: Option<&str>) -> Option<Protocol> {
        match field {
            None | Some("" | "TCP") => Some(Protocol::Tcp),
            Some("UDP") => Some(Protocol::Udp),
            Some(_) => None,
        }
    }
}

impl<'a> Identity<'a> {
    /// The text of a pod's identity, with as many labels as fit in 16 KiB.
    pub fn encode(pod: &ObjectMeta) -> String {
        let [namespace, name] = [&pod.namespace, &pod.name].map(|text| text.as_deref().unwrap_or_default());
        let (mut text, mut separator) = (format!("{namespace}:{name}:"), "");
        for (key, value) in pod.labels.iter().flatten() {
            if text.len() + key.len() + value.len() + 2 <= IDENTITY_BYTES {
                text.extend([separator, key, "=", value]);
                separator = ",";
            }
        }
        text
    }

    /// Reads what [`Identity::encode`] wrote. Missing parts are empty.
    pub fn decode(text: &'a str) -> Identity<'a> {
        let (namespace, rest) = text.split_once(':').unwrap_or((text, ""));
        let (name, labels) = rest.split_once(':').unwrap_or((rest, ""));
        Identity { namespace, name, labels }
    }

    pub(crate) fn label(self, key: &str) -> Option<&'a str> {
        self.labels.split(',').find_map(|label| label.strip_prefix(key)?.strip_prefix('='))
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Protocol::Tcp { "TCP" } else { "UDP" })
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Direction::Ingress { "ingress" } else { "egress" })
    }
}
