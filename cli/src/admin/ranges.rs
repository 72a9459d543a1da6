//! Validates `--pod-cidr` and `--service-cidr` before `server` or `dev` writes any state.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Context as _;
use ipnet::Ipv4Net;
use isopod_control::admission::ServiceRange;
use isopod_control::membership::data_dir::DataDir;
use isopod_control::membership::ranges::{self, AddressPlan, DEFAULT_SERVICE_CIDR, Owner};
use isopod_control::run::{Config, StartMode};

/// The addresses that a member listens on or advertises.
pub(crate) async fn member_addresses(config: &Config) -> Vec<IpAddr> {
    let mut addresses = vec![config.listen];
    addresses.extend(config.listen_peers);
    if let Some(host) = &config.advertise {
        // The member reports a host name that does not resolve.
        addresses.extend(tokio::net::lookup_host((host.as_str(), 0)).await.into_iter().flatten());
    }
    addresses.iter().map(|address| address.ip()).collect()
}

/// Checks that the ranges overlap neither each other nor the member's addresses. The Service range is checked only when a
/// cluster is created, because it cannot change afterwards.
pub(crate) async fn check(config: &Config, pods: Option<Ipv4Net>) -> anyhow::Result<()> {
    let mut plan = AddressPlan::default();
    plan.add_machine("localhost", Ipv4Addr::LOCALHOST.into());
    for address in member_addresses(config).await {
        plan.add_machine("this member", address);
    }
    if config.beginning == StartMode::Found && matches!(DataDir::read(&config.data_dir), Ok(None)) {
        let invalid = "invalid Service address range";
        let services = config.service_cidr.as_deref().unwrap_or(DEFAULT_SERVICE_CIDR);
        let services: ServiceRange = services.parse().context(invalid)?;
        ranges::parse(&services.to_string()).context(invalid)?;
        plan.check_range(&Owner::Services, services.cidr())?;
        plan.add(Owner::Services, services.cidr());
    }
    Ok(pods.map_or(Ok(()), |pods| plan.check_range(&Owner::Pods, pods))?)
}
