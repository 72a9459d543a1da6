//! The watches from which the proxy builds its routes.

use futures::StreamExt;
use isopod_node_client::cache::Cache;
use isopod_node_client::watches::{Watch, Watched, watch};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::watcher::Config;
use kube::{Api, Client};
use serde::Serialize;

/// The event streams of Services, EndpointSlices and Nodes.
pub struct Watches {
    pub(crate) services: Watch<Service>,
    pub(crate) slices: Watch<EndpointSlice>,
    pub(crate) nodes: Watch<Node>,
}

impl Watches {
    /// The changes in all namespaces of a cluster.
    pub(crate) fn of_cluster(client: &Client) -> Watches {
        Watches::cached(client, &Cache::default())
    }

    /// Watches all namespaces of a cluster, starting from `cache` if no member is reachable.
    pub fn cached(client: &Client, cache: &Cache) -> Watches {
        Watches {
            services: all(client, cache, |_| {}),
            slices: all(client, cache, |_| {}),
            nodes: all(client, cache, |node: &mut Node| {
                if let Some(status) = &mut node.status {
                    status.images = None;
                }
            }),
        }
    }
}

fn all<K: Watched + Serialize>(client: &Client, cache: &Cache, trim: fn(&mut K)) -> Watch<K> {
    let open = || {
        let events = watch(Api::all(client.clone()), Config::default().streaming_lists());
        cache.record(events.map(move |event| event.modify(trim)).boxed())
    };
    cache.or_restored(open)
}
