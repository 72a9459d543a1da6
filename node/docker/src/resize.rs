//! Changes the CPU and memory of a running container.

use bollard::models::ContainerUpdateBody;
use futures::future::BoxFuture;
use isopod_node_pod::runtime::{Allocation, Resizer};

use crate::Docker;
use crate::create_request::{CPU_PERIOD, cpu_quota, cpu_shares};

/// Resizes the container with the daemon's id `id`.
pub(crate) struct DaemonResizer {
    pub(crate) docker: Docker,
    pub(crate) id: String,
}

impl Resizer for DaemonResizer {
    fn resize(&self, allocation: Allocation) -> BoxFuture<'_, Result<(), String>> {
        let memory = allocation.memory_limit_bytes.map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        let update = ContainerUpdateBody {
            memory,
            memory_swap: memory,
            cpu_period: allocation.cpu_limit_millis.map(|_| CPU_PERIOD),
            cpu_quota: allocation.cpu_limit_millis.map(cpu_quota),
            cpu_shares: Some(cpu_shares(allocation.cpu_request_millis.unwrap_or(0))),
            ..Default::default()
        };
        Box::pin(async move {
            let updated = self.docker.inner.client.update_container(&self.id, update).await;
            updated.map_err(|error| format!("failed to update the container's limits: {error}"))
        })
    }
}
