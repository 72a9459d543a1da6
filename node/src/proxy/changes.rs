//! The watches from which the proxy builds its routes.

use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::watcher::Config;
use kube::{Api, Client};
use serde::Serialize;

use crate::cache::Cache;
use crate::watches::{Watch, Watched, watch};

/// The objects, as they change.
pub(crate) struct Changes {
    pub(crate) services: Watch<Service>,
    pub(crate) slices: Watch<EndpointSlice>,
    pub(crate) nodes: Watch<Node>,
}

impl Changes {
    /// The changes in all namespaces of a cluster.
    pub(crate) fn of_cluster(client: &Client) -> Changes {
        Changes::cached(client, &Cache::default())
    }

    /// The same, starting from `cache` if no member is reachable.
    pub(crate) fn cached(client: &Client, cache: &Cache) -> Changes {
        Changes {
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
