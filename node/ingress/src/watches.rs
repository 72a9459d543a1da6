//! Watches the objects that routes are compiled from, and the names of Secrets.

use futures::stream::{self, BoxStream, StreamExt as _};
use isopod_node_client::cache::Cache;
use isopod_node_client::watches::{try_map, watch, watch_optional};
use isopod_routes::{Document, Kind};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{Config, Event};
use kube::{Api, Client};
use serde::{Deserialize, Serialize};

pub(crate) type Events = BoxStream<'static, (Kind, Event<Document>)>;

/// The events of all kinds. Those of Secrets carry only names and versions.
pub(crate) fn all(client: &Client, cache: &Cache) -> Events {
    let secrets = watch(Api::<PartialObjectMeta<Secret>>::all(client.clone()), Config::default());
    let secrets = secrets.map(|event| {
        (Kind::Secret, convert(event, |secret| Document { metadata: secret.metadata, ..Document::default() }))
    });
    let kinds: [Events; Kind::WATCHED.len()] = [
        of::<0>(client, cache),
        of::<1>(client, cache),
        of::<2>(client, cache),
        of::<3>(client, cache),
        of::<4>(client, cache),
        of::<5>(client, cache),
        of::<6>(client, cache),
    ];
    stream::select_all(kinds.into_iter().chain([secrets.boxed()])).boxed()
}

/// An object of the kind at index `K` of [`Kind::WATCHED`].
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(transparent)]
struct Object<const K: usize>(Document);

impl<const K: usize> k8s_openapi::Resource for Object<K> {
    const API_VERSION: &'static str = Kind::WATCHED[K].api_version();
    const GROUP: &'static str = Kind::WATCHED[K].group();
    const KIND: &'static str = Kind::WATCHED[K].name();
    const VERSION: &'static str = Kind::WATCHED[K].version();
    const URL_PATH_SEGMENT: &'static str = Kind::WATCHED[K].plural();
    type Scope = k8s_openapi::ClusterResourceScope;
}

impl<const K: usize> k8s_openapi::Metadata for Object<K> {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.0.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.0.metadata
    }
}

fn convert<A>(event: Event<A>, document: impl FnOnce(A) -> Document) -> Event<Document> {
    let Ok(event) = try_map(event, |object| Ok::<_, std::convert::Infallible>(document(object)));
    event
}

/// A kind may be absent: Ingresses must work without the Gateway API's definitions.
fn of<const K: usize>(client: &Client, cache: &Cache) -> Events {
    let events = cache.or_restored(|| cache.record(watch_optional(Api::<Object<K>>::all(client.clone()))));
    events.map(|event| (Kind::WATCHED[K], convert(event, |object| object.0))).boxed()
}
