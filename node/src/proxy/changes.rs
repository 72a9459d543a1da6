//! The watches from which the proxy builds its routes.

use futures::stream::{BoxStream, StreamExt};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};

use crate::causes::chain;

/// The objects, as they change.
pub(crate) struct Changes {
    pub(crate) services: BoxStream<'static, Event<Service>>,
    pub(crate) slices: BoxStream<'static, Event<EndpointSlice>>,
    pub(crate) nodes: BoxStream<'static, Event<Node>>,
}

impl Changes {
    /// The changes in all namespaces of a cluster. The streams begin again by themselves after errors, with
    /// back-off, and never end.
    pub(crate) fn of_cluster(client: &Client) -> Changes {
        Changes {
            services: endless(Api::all(client.clone())),
            slices: endless(Api::all(client.clone())),
            nodes: endless(Api::all(client.clone())),
        }
    }
}

fn endless<K>(api: Api<K>) -> BoxStream<'static, Event<K>>
where
    K: kube::Resource + Clone + std::fmt::Debug + Send + serde::de::DeserializeOwned + 'static,
    K::DynamicType: Default,
{
    let kind = K::kind(&K::DynamicType::default()).into_owned();
    watcher(api, watcher::Config::default().streaming_lists())
        .default_backoff()
        .filter_map(move |event| {
            let event = event
                .inspect_err(|error| tracing::warn!(kind, error = %chain(error), "watch interrupted"))
                .ok();
            std::future::ready(event)
        })
        .boxed()
}
