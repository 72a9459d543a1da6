//! Kinds of the node.k8s.io group: one file each.

pub mod runtime_class;

/// The group that members authenticate with when they call a node's server. It has no permissions in the API.
pub const CALLERS: &str = "system:node-callers";

/// The default port of the link between nodes.
pub const LINK_PORT: u16 = 15008;

/// The Node annotation that publishes the port of its link. Nodes that predate the link have none.
pub const LINK_PORT_ANNOTATION: &str = "isopod.dev/link-port";

/// The Node annotation that publishes the address of its `--ingress` listener, if it has one.
pub const INGRESS_ADDRESS_ANNOTATION: &str = "isopod.dev/ingress-address";

/// The Node annotation that changes whenever a machine without the node's former directory takes the Node over.
#[doc(hidden)]
pub const VOLUMES_ID_ANNOTATION: &str = "isopod.dev/volumes-id";

/// Identifies the directory in which a Node currently creates volumes. A volume created under another ID is not
/// recreated.
#[doc(hidden)]
pub fn volumes_id(node: &k8s_openapi::api::core::v1::Node) -> &str {
    let annotated = node.metadata.annotations.as_ref().and_then(|all| all.get(VOLUMES_ID_ANNOTATION));
    annotated.or(node.metadata.uid.as_ref()).map_or("", String::as_str)
}

/// The Node condition that says whether the node can reach the other nodes.
pub const PEERS_REACHABLE: &str = "PeersReachable";

/// The DNS name in a node's server certificate, by which members and other nodes verify it. It is never resolved.
pub fn server_name(node: &str) -> String {
    use sha2::Digest as _;
    if node.len() <= 200 && node.split('.').all(|label| label.len() <= 63) {
        return format!("{node}.node.isopod.internal");
    }
    // The name of a node may be longer than DNS allows.
    let hash = hex::encode(&sha2::Sha256::digest(node)[..24]);
    format!("{hash}.node-hash.isopod.internal")
}
