//! Exports the remaining lifetime of the node's certificates.

use std::fmt;

use isopod_node_pod::metrics::{encode_metrics, gauge};
use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use tokio::sync::watch;

use super::seconds_left;
use crate::persist::PersistedState;

/// Reports the remaining lifetime of the node's current certificates.
pub struct ExpiryCollector(pub watch::Receiver<PersistedState>);

impl Collector for ExpiryCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let numbers = [
            gauge::<PersistedState>(
                "kubelet_certificate_manager_client_ttl_seconds",
                "Time until the node's client certificate expires; negative if it has expired",
                |known| seconds_left(&known.client, Timestamp::now()),
            ),
            gauge(
                "kubelet_certificate_manager_server_ttl_seconds",
                "Time until the node's server certificate expires; negative if it has expired",
                |known| seconds_left(&known.server, Timestamp::now()),
            ),
        ];
        let known = self.0.borrow();
        encode_metrics(&mut encoder, &numbers, std::slice::from_ref(&*known), |_| None::<NoLabelSet>)
    }
}

impl fmt::Debug for ExpiryCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Certificates")
    }
}
