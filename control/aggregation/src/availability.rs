//! The controller that keeps the `Available` condition of APIServices current.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use isopod_auth::CertificateAuthority;
use isopod_raft_store::{KeyRange, WatchEnd};
use isopod_service_client::Network;
use isopod_spec::{helpers, registry};
use isopod_storage::objects::Objects;
use isopod_storage::outcome;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceCondition};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::Aggregator;

/// The check interval while all servers are available, and while one is not.
const PERIOD: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);

/// Runs on the leader until `shutdown`, or until the store is closed.
pub async fn run(
    objects: Objects,
    network: Network,
    authority: Arc<CertificateAuthority>,
    shutdown: CancellationToken,
) {
    let aggregator = match Aggregator::new(network, &authority) {
        Ok(aggregator) => aggregator,
        Err(error) => return tracing::error!(%error, "failed to issue the front-proxy certificate"),
    };
    let work = async { while round(&objects, &aggregator).await != Err(WatchEnd::Closed) {} };
    shutdown.run_until_cancelled(Box::pin(work)).await;
}

/// Checks every APIService, then waits for a change or for the next check.
async fn round(objects: &Objects, aggregator: &Aggregator) -> Result<(), WatchEnd> {
    let snapshot = objects.store().snapshot();
    let range = KeyRange::prefix(registry::kind_of::<APIService>().prefix(None));
    let mut changes = objects.store().watch(range, snapshot.revision())?;
    let mut checks = Vec::new();
    for service in objects.list::<APIService>(&snapshot, None) {
        checks.push(sync(objects, aggregator, service));
    }
    drop(snapshot);
    if checks.is_empty() {
        return changes.next().await.map(drop);
    }
    let available = join_all(checks).await;
    let wait = if available.contains(&false) { RETRY } else { PERIOD };
    timeout(wait, changes.next()).await.map_or(Ok(()), |changed| changed.map(drop))
}

/// Returns whether the APIService is available.
async fn sync(objects: &Objects, aggregator: &Aggregator, mut service: APIService) -> bool {
    let spec = service.spec.clone().unwrap_or_default();
    let backend = aggregator.find(&spec.group.unwrap_or_default(), &spec.version.unwrap_or_default());
    let (reason, message) = match backend {
        None => ("Local", "Local APIServices are always available".to_owned()),
        Some(backend) => match backend.service.resolve(&objects.store().snapshot()) {
            Err(unresolved) => (unresolved.reason, unresolved.message),
            Ok(_) => match backend.resources().await {
                Ok(_) => ("Passed", "all checks passed".to_owned()),
                Err(why) => ("FailedDiscoveryCheck", why),
            },
        },
    };
    let is_available = matches!(reason, "Local" | "Passed");
    let status = if is_available { "True" } else { "False" };
    let conditions = service.status.get_or_insert_default().conditions.get_or_insert_default();
    let unchanged = conditions.iter().find(|old| old.type_ == "Available" && old.status == status);
    // A message alone is not updated: it may differ with each endpoint or attempt, and each write causes a check.
    if unchanged.is_some_and(|old| old.reason.as_deref() == Some(reason)) {
        return is_available;
    }
    let since = unchanged.and_then(|old| old.last_transition_time.clone());
    conditions.retain(|old| old.type_ != "Available");
    conditions.push(APIServiceCondition {
        type_: "Available".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: since.or_else(|| Some(helpers::stamp(Timestamp::now()))),
    });
    if let Err(error) = outcome::settled(objects.update_status(&service).await.map(drop)) {
        tracing::warn!(name = helpers::name(&service.metadata), %error, "failed to update the status of an APIService");
    }
    is_available
}
