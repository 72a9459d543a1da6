//! Updates projected volumes when their ConfigMaps and Secrets change, and renews their tokens before they expire.
//!
//! Two metadata-only watches for the whole node begin when the first such volume is mounted. As in the kubelet, a
//! volume whose object was deleted keeps its files, unless the object is optional.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use isopod_node_client::events::{Events, Kind};
use isopod_node_client::watches::watch;
use isopod_node_pod::env::Reference;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::{Metadata, Resource, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use tokio_util::sync::CancellationToken;

use crate::projected::{ProjectedVolume, Table};
use crate::{VolumeError, Volumes};

/// Maximum concurrent refreshes.
const AT_A_TIME: usize = 8;
/// Delay before a failed refresh is retried, even without a change.
const RETRY: Duration = Duration::from_secs(30);

/// Interval between checks for tokens that need renewal. A token's minimum lifetime is ten minutes.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The task that refreshes projected volumes.
pub struct Refresher {
    volumes: Volumes,
    client: kube::Client,
    events: Events,
}

impl Refresher {
    pub(crate) fn new(volumes: Volumes, client: kube::Client, events: Events) -> Self {
        Self { volumes, client, events }
    }

    /// Watches the cluster until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let follow = async {
            self.volumes.table.used().await;
            let (client, table) = (&self.client, &self.volumes.table);
            tokio::join!(
                follow::<ConfigMap>(client, table, Reference::ConfigMap),
                follow::<Secret>(client, table, Reference::Secret),
            )
        };
        let all = async { tokio::join!(follow, self.make_due()) };
        shutdown.run_until_cancelled(all).await;
    }

    async fn make_due(&self) {
        let mut failed: Vec<Arc<ProjectedVolume>> = Vec::new();
        let mut retry_at = tokio::time::Instant::now();
        let mut tokens = tokio::time::interval(TOKEN_CHECK_INTERVAL);
        loop {
            // Cancel-safe: due volumes stay in the table if the other branch wins.
            let due = tokio::select! {
                due = self.volumes.table.due() => due,
                now = tokens.tick() => {
                    self.volumes.table.renew(now, jiff::Timestamp::now());
                    continue;
                }
                () = tokio::time::sleep_until(retry_at), if !failed.is_empty() => std::mem::take(&mut failed),
            };
            let made = futures::stream::iter(due).map(|volume| self.make(volume));
            let again: Vec<_> =
                made.buffer_unordered(AT_A_TIME).filter_map(std::future::ready).collect().await;
            // Timed from the first failure, since other volumes may become due continuously.
            if failed.is_empty() {
                retry_at = tokio::time::Instant::now() + RETRY;
            }
            failed.extend(again);
            failed.sort_unstable_by_key(Arc::as_ptr);
            failed.dedup_by_key(|volume| Arc::as_ptr(volume));
        }
    }

    /// Refreshes a volume, and returns it if that failed.
    async fn make(&self, made: Arc<ProjectedVolume>) -> Option<Arc<ProjectedVolume>> {
        let Volumes { sources, host, .. } = &self.volumes;
        let reason = made.make_again(sources, host).await.err()?;
        let error = VolumeError::SetUp { volume: made.name().to_owned(), reason };
        self.events.pod(&made.pod(), None, Kind::Warning, "FailedMount", error.to_string());
        Some(made)
    }
}

async fn follow<K>(client: &kube::Client, table: &Table, reference: fn(String) -> Reference)
where
    K: Resource<Scope = k8s_openapi::NamespaceResourceScope> + Metadata<Ty = ObjectMeta>,
    K: Clone + std::fmt::Debug + serde::de::DeserializeOwned + Send + 'static,
{
    let api: Api<PartialObjectMeta<K>> = Api::all(client.clone());
    let mut changes = watch(api, watcher::Config::default());
    while let Some(change) = changes.next().await {
        match change {
            // After an interruption the watch lists all objects, so missed changes are picked up.
            Event::InitApply(object) | Event::Apply(object) | Event::Delete(object) => {
                table.object_changed(&(object.namespace().unwrap_or_default(), reference(object.name_any())));
            }
            Event::Init | Event::InitDone => {}
        }
    }
}
