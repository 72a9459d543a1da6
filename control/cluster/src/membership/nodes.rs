//! Handles a machine's request to join as a node, and issues its identity.
//!
//! A token cannot take over an existing Node. A member can, for the node in its process, unless that Node is running elsewhere.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::Ipv4Net;
use isopod_raft_store::{Compare, Snapshot, Txn};
use isopod_spec::registry;
use isopod_spec::status::Status;
use k8s_openapi::api::core::v1::Node;

use super::join_checks::{self, Entry};
use super::protocol::{NodeRequest, NodeResponse, RenewalRequest, RenewalResponse};
use super::ranges::{self, AddressPlan, Owner};
use super::record::MemberStore;
use super::token::Role;
use super::{Membership, allocations};

/// Maximum attempts of the transaction. Each retry means that another node joined concurrently.
const TRIES_MAX: usize = 16;
/// A node that takes longer to respond through its tunnel counts as stopped.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(3);

impl Membership {
    /// Admits a machine as a node, and issues its identity.
    pub(super) async fn enroll(&self, request: NodeRequest) -> Result<NodeResponse, Status> {
        let entry = Entry::read(request.version, &request.token, Role::Node)?;
        entry.check_token(&self.newest().await?)?;
        entry.check_clock(request.time)?;
        let wanted = request.pod_cidr.as_deref().map(ranges::parse).transpose()?;
        let range = self.assign(&request.name, request.address, wanted, Some(&entry)).await?;
        self.identity(&request.name, range)
    }

    /// Assigns a pod range to a new node. `token` is `None` for a node in this process.
    pub(super) async fn assign(
        &self,
        name: &str,
        address: IpAddr,
        wanted: Option<Ipv4Net>,
        token: Option<&Entry>,
    ) -> Result<Ipv4Net, Status> {
        join_checks::check_name(name, "node").map_err(Status::bad_request)?;
        ranges::parse(&self.service_cidr).map_err(|error| {
            Status::bad_request(format!(
                "nodes cannot use the --service-cidr that this cluster was created with: {error}"
            ))
        })?;
        self.store_pod_range().await?;
        for _ in 0..TRIES_MAX {
            let state = self.newest().await?;
            let token = token.map(|entry| entry.check_token(&state)).transpose()?;
            if state.get(&registry::kind_of::<Node>().key("", name)).is_some() {
                let flag = if token.is_some() { "--name" } else { "--node-name" };
                return Err(Status::bad_request(format!(
                    "node {name} already exists: choose another name with {flag}, or delete it first (kubectl delete node {name}) if this machine replaces it"
                )));
            }
            let mut plan = self.address_plan(&state, name);
            plan.check_address(address)?;
            plan.add_machine("this node", address);
            let range = match wanted {
                Some(range) => plan.check_range(&Owner::Node(name.to_owned()), range).map(|()| range)?,
                None => {
                    plan.allocate(allocations::pod_range(&state)?, allocations::assigned(&state, name))?
                }
            };
            let mut txn = allocations::assign(&state, &plan, name, range);
            txn.compares.extend(token.map(|(key, at)| Compare::Modified(key.into(), at)));
            if self.propose(txn).await?.held() {
                tracing::info!(node = name, %range, "node joined");
                return Ok(range);
            }
        }
        Err(Status::unavailable("too many concurrent node joins: try again"))
    }

    /// Checks that a member may register or take over the Node `name`.
    pub(super) async fn check_own_node(
        &self,
        name: &str,
        address: Option<IpAddr>,
        wanted: Option<Ipv4Net>,
    ) -> Result<(), Status> {
        join_checks::check_name(name, "node").map_err(Status::bad_request)?;
        let (state, tunnels) = (self.newest().await?, self.presence.tunnels());
        if matches!(tokio::time::timeout(TUNNEL_TIMEOUT, tunnels.connect(name)).await, Ok(Ok(_))) {
            return Err(Status::bad_request(format!(
                "node {name} is running in another process: stop that one, or choose another name with --node-name"
            )));
        }
        let plan = self.address_plan(&state, name);
        address.map(|address| plan.check_address(address)).transpose()?;
        match (allocations::registered(&state, name), wanted) {
            (Some(own), Some(wanted)) if own != wanted => Err(Status::bad_request(format!(
                "node {name} has the pod range {own}: omit --node-pod-cidr, or delete the Node first (kubectl delete node {name})"
            ))),
            (Some(_), _) => Ok(()),
            (None, Some(wanted)) => Ok(plan.check_range(&Owner::Node(name.to_owned()), wanted)?),
            (None, None) => Ok(plan.allocate(allocations::pod_range(&state)?, None).map(drop)?),
        }
    }

    /// The ranges and addresses in use, other than by the node `except`.
    pub(super) fn address_plan(&self, state: &Snapshot, except: &str) -> AddressPlan {
        let mut plan = allocations::plan(state, except);
        // A cluster that was just founded has not stored it yet.
        if let Ok(services) = self.service_cidr.parse() {
            plan.add(Owner::Services, services);
        }
        plan
    }

    /// Stores this member's configured pod range as the cluster's. Writes at most once per run.
    pub(super) async fn store_pod_range(&self) -> Result<(), Status> {
        let Some(range) = self.pod_range else { return Ok(()) };
        let write = || async {
            let state = self.newest().await?;
            if allocations::pod_range(&state)? != range {
                self.address_plan(&state, "").check_range(&Owner::Pods, range.cidr())?;
                self.propose(Txn::of(vec![allocations::put_pod_range(range)])).await?;
                tracing::info!(?range, "the cluster's pod range is set; existing nodes keep their ranges");
            }
            Ok::<(), Status>(())
        };
        self.pod_range_stored.get_or_try_init(write).await.copied()
    }

    /// Issues new certificates to a node that authenticated with its old ones. A node whose object was deleted must
    /// join again.
    pub async fn renew(&self, name: &str, _: &RenewalRequest) -> Result<RenewalResponse, Status> {
        if self.newest().await?.get(&registry::kind_of::<Node>().key("", name)).is_none() {
            return Err(Status::bad_request(format!(
                "node {name} no longer exists: remove node.json from its data directory (keep the rest: claims/ holds its volumes' data), and join again with a new token"
            )));
        }
        let issued = self.authority.issue_node_by_name(name, self.node_certificate_life);
        let (client, server) = issued.map_err(Status::internal)?;
        tracing::info!(node = name, "renewed a node's certificates");
        Ok(RenewalResponse {
            client_certificate_pem: client.certificate_pem,
            client_key_pem: client.key_pem,
            server_certificate_pem: server.certificate_pem,
            server_key_pem: server.key_pem,
        })
    }

    pub(super) fn identity(&self, name: &str, range: Ipv4Net) -> Result<NodeResponse, Status> {
        let issued = self.authority.issue_node_by_name(name, self.node_certificate_life);
        let (client, server) = issued.map_err(Status::internal)?;
        Ok(NodeResponse {
            authority_pem: self.authority.certificate_pem().to_owned(),
            client_certificate_pem: client.certificate_pem,
            client_key_pem: client.key_pem,
            server_certificate_pem: server.certificate_pem,
            server_key_pem: server.key_pem,
            pod_cidr: range.to_string(),
            service_cidr: self.service_cidr.clone(),
            servers: MemberStore::of(&self.store)
                .all(&self.store.snapshot())
                .into_values()
                .map(|r| r.api_address)
                .collect(),
        })
    }
}
