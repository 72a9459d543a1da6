//! Enrolls the nodes that run in a member's process. They need no token, because the process holds the CA key.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use isopod_spec::status::Status;
use isopod_storage::admission::ServiceRange;

use super::protocol::NodeResponse;
use super::ranges::{AddressPlan, Owner};
use super::{Membership, allocations};

const RETRY: Duration = Duration::from_secs(1);

/// A handle of a member. Its async methods need that member to be running, and wait for a quorum.
#[derive(Clone)]
pub struct LocalNodes(pub Arc<Membership>);

impl LocalNodes {
    /// The cluster's range of Service addresses.
    pub fn service_cidr(&self) -> &str {
        &self.0.service_cidr
    }

    /// The ranges and addresses in use, as far as this member's own state shows.
    pub fn address_plan(&self) -> AddressPlan {
        self.0.address_plan(&self.0.store.snapshot(), "")
    }

    /// Makes the pod range in the member's options, if any, the cluster's. The first enrolment does so too.
    pub fn store_pod_range(&self) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(with_quorum("store the pod range", || self.0.store_pod_range()))
    }

    /// Assigns a pod range to a new node: `wanted`, or a free one. Fails if the name or the range is taken.
    pub fn enroll<'a>(
        &'a self,
        name: &'a str,
        address: IpAddr,
        wanted: Option<Ipv4Net>,
    ) -> BoxFuture<'a, Result<Ipv4Net, Status>> {
        Box::pin(with_quorum("enrol the node", move || self.0.assign(name, address, wanted, None)))
    }

    /// The range of the Node with this name, for a node that stores no identity on disk. `None` if there is no such
    /// Node.
    pub async fn adopt(&self, name: &str) -> Result<Option<Ipv4Net>, Status> {
        let state = self.0.newest().await?;
        let range = allocations::registered(&state, name);
        // Earlier releases kept no record of such nodes.
        if let Some(range) = range.filter(|_| allocations::assigned(&state, name).is_none()) {
            self.0.propose(allocations::assign(&state, &AddressPlan::default(), name, range)).await?;
        }
        Ok(range)
    }

    /// As [`enroll`](Self::enroll), but takes over a Node of this name that is not running. Without one, the node keeps its
    /// `previous` range if that is free.
    #[doc(hidden)]
    pub fn enroll_or_take_over<'a>(
        &'a self,
        name: &'a str,
        address: IpAddr,
        wanted: Option<Ipv4Net>,
        previous: Option<Ipv4Net>,
    ) -> BoxFuture<'a, Result<Ipv4Net, Status>> {
        Box::pin(with_quorum("enrol the node", move || async move {
            self.0.store_pod_range().await?;
            self.0.check_own_node(name, Some(address), wanted).await?;
            if let Some(range) = self.adopt(name).await? {
                return Ok(range);
            }
            let plan = self.0.address_plan(&self.0.store.snapshot(), name);
            let free =
                previous.filter(|range| plan.check_range(&Owner::Node(name.to_owned()), *range).is_ok());
            self.0.assign(name, address, wanted.or(free), None).await
        }))
    }

    /// Whether this member has the cluster's state, and that state does not assign this range to the node. Needs no
    /// quorum.
    #[doc(hidden)]
    pub fn lacks(&self, name: &str, range: Ipv4Net) -> bool {
        let state = self.0.store.snapshot();
        ServiceRange::stored(&state).is_some() && allocations::assigned(&state, name) != Some(range)
    }

    /// Whether this member is the only voter.
    #[doc(hidden)]
    pub fn is_alone(&self) -> bool {
        self.0.store.members().borrow().voters == [self.0.own]
    }

    /// Issues new certificates for an enrolled node, and returns them with the cluster's settings. Needs no quorum.
    pub fn identity(&self, name: &str, range: Ipv4Net) -> Result<NodeResponse, Status> {
        self.0.identity(name, range)
    }
}

async fn with_quorum<T, F>(action: &str, attempt: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    loop {
        match attempt().await {
            Err(status) if matches!(status.code, 429 | 503 | 504) => {
                tracing::warn!(%status, "waiting for a quorum to {action}");
            }
            result => return result,
        }
        tokio::time::sleep(RETRY).await;
    }
}
