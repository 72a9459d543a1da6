//! Shares a node's client connections between its Services, so that one that is flooded does not stop the others.

use std::net::IpAddr;
use std::sync::Arc;

use isopod_node_net::limits::{Limits, Permit, Share, client_key};

use crate::connection::Target;
use crate::data_path::DataPath;
use crate::facts::ServiceName;

/// A client's limit is the total divided by this, which is half of a Service's maximum.
const CLIENT_DIVISOR: usize = 4;

/// The holder of one share, across all its addresses and ports.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Owner {
    Service(Arc<ServiceName>),
    /// A pod, or a listener whose Service has just gone.
    Address(IpAddr),
    Ingress,
}

/// The connections of all listeners of Services and pods.
pub(crate) struct Connections {
    by_owner: Arc<Limits<Owner>>,
    by_client: Arc<Limits<(Owner, IpAddr)>>,
}

type Permits = (Permit<Owner>, Permit<(Owner, IpAddr)>);

impl Connections {
    pub(crate) fn new(total: usize) -> Connections {
        Connections { by_owner: Limits::new(total), by_client: Limits::new(total) }
    }

    /// Counts a connection until the permits are dropped. `None` at a limit.
    pub(crate) fn admit(&self, owner: Owner, client: IpAddr) -> Option<Permits> {
        // All programs on the host, such as a reverse proxy, share one address.
        let share = Share::Fraction(if client.is_loopback() { 1 } else { CLIENT_DIVISOR });
        let of_client = self.by_client.admit((owner.clone(), client_key(client)), share)?;
        Some((self.by_owner.admit(owner, Share::Fair)?, of_client))
    }
}

impl Owner {
    pub(crate) fn of(target: &Target, path: &DataPath) -> Owner {
        match target {
            Target::Service(addr) => match path.routes().by_addr(*addr) {
                Some(route) => Owner::Service(Arc::clone(&route.port.service)),
                None => Owner::Address(addr.ip()),
            },
            Target::Pod(endpoint) => Owner::Address(endpoint.addr.ip()),
            Target::Ingress => Owner::Ingress,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_gets_half_of_a_share_unless_it_is_the_host() {
        for (client, expected) in [("192.0.2.1", 4), ("127.0.0.1", 8)] {
            let connections = Connections::new(16);
            let admit = || connections.admit(Owner::Ingress, client.parse().unwrap());
            assert_eq!(std::iter::from_fn(admit).collect::<Vec<_>>().len(), expected, "{client}");
        }
    }
}
