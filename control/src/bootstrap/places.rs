//! Publishes the members' API addresses as the endpoints of `default/kubernetes`, one slice per address family and
//! port.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use isopod_cluster::membership::record::{DesiredState, Record};
use isopod_raft_store::MemberId;
use isopod_reconcile::cache::SERVICE_NAME;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints};
use k8s_openapi::api::discovery::v1 as discovery;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};

use super::{API, API_PORT_NAME, metadata};

/// The API addresses of the voters that are not leaving, ordered by member ID. Falls back to this member's address
/// while there are no records, as in a new cluster. Hosts that do not resolve are omitted.
pub(super) async fn of(
    records: &BTreeMap<MemberId, Record>,
    voters: &[MemberId],
    own: SocketAddr,
) -> Vec<SocketAddr> {
    let mut places = Vec::new();
    for (member, record) in records {
        if record.standing != DesiredState::Stays || !voters.contains(member) {
            continue;
        }
        match tokio::net::lookup_host(&record.api_address).await.map(|mut found| found.next()) {
            Ok(Some(place)) if !places.contains(&place) => places.push(place),
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%member, host = record.api_address, %error, "failed to resolve a member's API address");
            }
        }
    }
    if places.is_empty() { vec![reachable(own)] } else { places }
}

/// Replaces a wildcard address, to which clients cannot connect.
pub(super) fn reachable(listens: SocketAddr) -> SocketAddr {
    let ip = match listens.ip() {
        ip if !ip.is_unspecified() => ip,
        IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    SocketAddr::new(ip, listens.port())
}

/// Groups addresses by family and port, in order of first appearance.
fn by_port(places: &[SocketAddr]) -> Vec<Vec<SocketAddr>> {
    let mut groups: Vec<Vec<SocketAddr>> = Vec::new();
    let is_same =
        |one: &SocketAddr, other: &SocketAddr| (one.is_ipv4(), one.port()) == (other.is_ipv4(), other.port());
    for place in places {
        match groups.iter_mut().find(|group| group.first().is_some_and(|first| is_same(first, place))) {
            Some(group) => group.push(*place),
            None => groups.push(vec![*place]),
        }
    }
    groups
}

/// The slices; the first has the name that clients look for.
pub(super) fn slices(places: &[SocketAddr]) -> Vec<EndpointSlice> {
    let groups = by_port(places).into_iter().enumerate();
    let slices = groups.filter_map(|(index, group)| {
        let first = *group.first()?;
        let family = if first.is_ipv4() { "IPv4" } else { "IPv6" };
        let mut metadata = metadata(&[(SERVICE_NAME, API)]);
        if index > 0 {
            metadata.name = Some(format!("{API}-{}-{}", family.to_lowercase(), first.port()));
        }
        let endpoint = |place: &SocketAddr| Endpoint {
            addresses: vec![place.ip().to_string()],
            conditions: Some(EndpointConditions { ready: Some(true), ..EndpointConditions::default() }),
            ..Endpoint::default()
        };
        let port = discovery::EndpointPort {
            name: Some(API_PORT_NAME.to_owned()),
            port: Some(i32::from(first.port())),
            protocol: Some("TCP".to_owned()),
            app_protocol: None,
        };
        Some(EndpointSlice {
            metadata,
            address_type: family.to_owned(),
            endpoints: Some(group.iter().map(endpoint).collect()),
            ports: Some(vec![port]),
        })
    });
    slices.collect()
}

/// Whether this module created the slice.
pub(super) fn is_ours(slice: &EndpointSlice) -> bool {
    let meta = &slice.metadata;
    let labels = meta.labels.as_ref().and_then(|labels| labels.get(SERVICE_NAME));
    let name = meta.name.as_deref().and_then(|name| name.strip_prefix(API));
    labels.is_some_and(|service| service == API)
        && name.is_some_and(|rest| rest.is_empty() || rest.starts_with("-ipv"))
}

/// The same addresses as a legacy Endpoints object, which can hold several ports.
pub(super) fn endpoints(places: &[SocketAddr]) -> Endpoints {
    let subset = |group: &Vec<SocketAddr>| {
        let port = EndpointPort {
            name: Some(API_PORT_NAME.to_owned()),
            port: group.first().map_or(0, |first| i32::from(first.port())),
            protocol: Some("TCP".to_owned()),
            app_protocol: None,
        };
        let address =
            |place: &SocketAddr| EndpointAddress { ip: place.ip().to_string(), ..EndpointAddress::default() };
        EndpointSubset {
            addresses: Some(group.iter().map(address).collect()),
            not_ready_addresses: None,
            ports: Some(vec![port]),
        }
    };
    Endpoints {
        metadata: metadata(&[("endpointslice.kubernetes.io/skip-mirror", "true")]),
        subsets: Some(by_port(places).iter().map(subset).collect()),
    }
}
