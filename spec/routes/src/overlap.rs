//! Detects overlapping Gateways. They all share the nodes' listeners, so only the port and host distinguish their
//! requests.
//!
//! A listener is refused if a request could match both it and an older listener of another Gateway.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::claim::Problem;
use crate::context::Context;
use crate::gateway::{Gateway, Overlaps};
use crate::host;
use crate::object::Id;

/// The Gateways that have refused listeners.
pub(crate) fn find(gateways: &HashMap<Id, Gateway>, context: &Context) -> HashMap<Id, Overlaps> {
    let mut listeners = Vec::new();
    for gateway in gateways.values().filter(|gateway| context.serves_gateway(&gateway.class)) {
        let valid = gateway.listeners.iter().filter(|listener| gateway.check(listener, context).is_ok());
        listeners.extend(valid.map(|listener| (gateway.ages.get(listener.host()), &gateway.id, listener)));
    }
    listeners.sort_by_key(|&(age, id, _)| (age, id));
    // By port and host key: the Gateway with that listener, and the Gateways with a listener that the key covers.
    let mut holders: HashMap<(u16, &str), &Id> = HashMap::new();
    let mut covered: HashMap<(u16, &str), BTreeSet<&Id>> = HashMap::new();
    let mut refused: HashMap<Id, Overlaps> = HashMap::new();
    for (_, id, listener) in listeners {
        let (port, key) = (listener.port, listener.host());
        let wider = host::keys(key).filter_map(|(outer, _)| holders.get(&(port, outer)));
        let narrower = covered.get(&(port, key)).into_iter().flatten();
        let older = wider.chain(narrower).copied().find(|other| *other != id);
        if let Some(older) = older {
            let message = format!(
                "listener {} is not served: its hosts overlap those of an older listener of {older} on port {port}, and all \
                 Gateways share the nodes' addresses. Give both distinct hostnames, or use one Gateway",
                listener.name
            );
            let problem = Problem::new("HostnameConflict", message);
            refused.entry(id.clone()).or_default().push((Arc::clone(&listener.name), problem));
            continue;
        }
        holders.insert((port, key), id);
        for (outer, _) in host::keys(key) {
            covered.entry((port, outer)).or_default().insert(id);
        }
    }
    refused
}
