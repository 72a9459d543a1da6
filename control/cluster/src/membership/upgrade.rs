//! Raises the cluster version once every member supports a newer one, and serves the members' status.
//!
//! The leader queries each running member. A stored announcement would be unsafe: after a member's rollback, the
//! earlier release would leave it in place.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::routing::get;
use futures::future::join_all;
use http::Response;
use isopod_kubelet_client::body::ResponseBody;
use isopod_raft_store::{Compare, KeyRange, Snapshot, Txn};
use jiff::Timestamp;
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::record::{MemberStore, Record};
use super::version::{self, ClusterVersion};
use super::{Membership, serve};

/// GET returns a [`MemberReport`] for each member; with `?from=here`, the [`MemberStatus`] of the responding member.
pub const STATUS: &str = "/isopod/v1/status";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a member reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its ID.
    pub id: u64,
    /// Its release and commit.
    pub release: String,
    /// The cluster version in its state.
    pub cluster_version: ClusterVersion,
    /// The newest cluster version that it supports and is allowed to use.
    pub max_cluster_version: ClusterVersion,
    /// Its clock, in milliseconds since 1970.
    pub time_ms: i64,
    /// Available and total bytes of the file system of its data directory.
    pub disk_bytes: Option<(u64, u64)>,
    /// Its hard limit of open files; `None` if there is none.
    pub open_files_max: Option<u64>,
    /// IDs of the members to which it has no Raft connection.
    pub disconnected: Vec<u64>,
    /// Its status in the key-value group; `None` from a release that does not report it.
    pub key_value: Option<KeyValueStatus>,
}

/// A member's status in the key-value group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct KeyValueStatus {
    /// Whether the group exists, which it does from the cluster's first write.
    pub in_use: bool,
    /// Why the member does not run the group.
    pub error: Option<String>,
    /// Whether it has the data and votes.
    pub is_voter: bool,
    /// Whether it knows a leader of the group.
    pub has_leader: bool,
    /// Whether it is that leader.
    pub is_leader: bool,
    /// The revision of its copy.
    pub revision: u64,
    /// Whether more data would take the disk space that is reserved for the API.
    pub lacks_space: bool,
}

type KeyValueSource = Box<dyn Fn() -> KeyValueStatus + Send + Sync>;

/// One member in the response of [`STATUS`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberReport {
    /// Its ID.
    pub id: u64,
    /// Its name and addresses.
    pub record: Record,
    /// Its status, or the error from requesting it.
    pub status: Result<MemberStatus, String>,
}

/// One member's upgrade state. Cloning is cheap.
#[derive(Clone)]
pub struct Upgrades {
    membership: Arc<Membership>,
    max: ClusterVersion,
    commit: &'static str,
    key_value: Arc<OnceLock<KeyValueSource>>,
}

impl Upgrades {
    /// The member agrees to cluster versions up to `max`. `commit` is the one that it was built from.
    pub fn new(membership: Arc<Membership>, max: ClusterVersion, commit: &'static str) -> Upgrades {
        Upgrades { membership, max, commit, key_value: Arc::default() }
    }

    /// Adds the key-value group to this member's status. Only the first call has an effect.
    #[doc(hidden)]
    pub fn report_key_value(&self, source: KeyValueSource) {
        self.key_value.get_or_init(|| source);
    }

    /// Requests every member's status.
    #[doc(hidden)]
    pub async fn members(&self) -> Vec<MemberReport> {
        self.reports(&self.membership.store.snapshot()).await
    }

    /// Returns a function that measures the free bytes of the data directory's disk, and how many of them the API needs.
    #[doc(hidden)]
    pub fn disk_space(&self) -> impl Fn() -> Option<(u64, u64)> + Send + Sync + use<> {
        let (registry, data_dir) = (self.membership.registry.clone(), self.membership.data_dir.clone());
        move || registry.disk_space(&data_dir)
    }

    /// The route [`STATUS`].
    pub fn router(&self) -> Router {
        Router::new().route(STATUS, get(status)).with_state(self.clone())
    }

    /// Keeps the data directory marked with the cluster version, and raises the version while this member is the
    /// leader.
    pub async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(Box::pin(self.follow())).await;
    }

    async fn follow(&self) {
        let Membership { store, data_dir, .. } = &*self.membership;
        loop {
            let state = store.snapshot();
            let current = version::current(&state);
            let recorded = version::record(data_dir, current).inspect_err(|error| {
                let error = error as &dyn std::error::Error;
                tracing::error!(error, "failed to record the cluster version; retrying");
            });
            let is_leader = store.leadership().borrow().is_leader;
            if is_leader && current < self.max {
                self.raise(&state).await;
            }
            // Cancel-safe: all of them only wait.
            tokio::select! {
                () = version::changed(store, KeyRange::key(version::KEY), &state) => {}
                () = version::changed(store, MemberStore::of(store).range(), &state) => {}
                () = tokio::time::sleep(POLL_INTERVAL), if current < self.max || recorded.is_err() => {}
            }
        }
    }

    async fn raise(&self, state: &Snapshot) {
        let store = &self.membership.store;
        let reports = self.reports(state).await;
        let Some(agreed) = agreed(&reports).filter(|agreed| *agreed > version::current(state)) else {
            return;
        };
        // A member that joined meanwhile was not queried.
        let same_members = Compare::RangeUnchanged(MemberStore::of(store).range(), state.revision());
        let txn =
            Txn { compares: vec![version::unchanged(state), same_members], ops: vec![version::put(agreed)] };
        if store.propose(txn).await.is_ok_and(|response| response.held()) {
            tracing::info!(version = %agreed, "raised the cluster version; earlier releases can no longer run as members");
        }
    }

    async fn reports(&self, state: &Snapshot) -> Vec<MemberReport> {
        let records = MemberStore::of(&self.membership.store).all(state);
        let reports = records.into_iter().map(|(member, record)| async move {
            let status = if member == self.membership.own {
                Ok(self.status())
            } else {
                self.fetch_status(&record).await
            };
            let status = status.and_then(|status| match status.id {
                id if id == member.0 => Ok(status),
                id => Err(format!("member {id} responds at {}", record.api_address)),
            });
            MemberReport { id: member.0, record, status }
        });
        join_all(reports).await
    }

    async fn fetch_status(&self, record: &Record) -> Result<MemberStatus, String> {
        let status = self.membership.leader.get(&record.api_address, STATUS).await?;
        status.ok_or_else(|| "it runs release 0.1.0, which has no cluster versions".to_owned())
    }

    fn status(&self) -> MemberStatus {
        let Membership { own, store, data_dir, peers, .. } = &*self.membership;
        let disk = rustix::fs::statvfs(data_dir.as_path()).ok();
        let disconnected = peers.status().into_iter().filter(|peer| !peer.connected);
        let cluster_version = version::current(&store.snapshot());
        let commit = self.commit.get(..12).unwrap_or("unknown commit");
        MemberStatus {
            id: own.0,
            release: format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
            cluster_version,
            max_cluster_version: self.max.max(cluster_version),
            time_ms: Timestamp::now().as_millisecond(),
            disk_bytes: disk.map(|disk| {
                (disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize))
            }),
            open_files_max: getrlimit(Resource::Nofile).maximum,
            disconnected: disconnected.map(|peer| peer.member.0).collect(),
            key_value: self.key_value.get().map(|source| source()),
        }
    }
}

/// The newest version that all members support; `None` if there are no members, or one did not report.
fn agreed(reports: &[MemberReport]) -> Option<ClusterVersion> {
    reports.iter().map(|report| Some(report.status.as_ref().ok()?.max_cluster_version)).min().flatten()
}

async fn status(State(upgrades): State<Upgrades>, RawQuery(query): RawQuery) -> Response<ResponseBody> {
    if query.as_deref() == Some("from=here") {
        return serve::respond(Ok(upgrades.status()));
    }
    serve::respond(Ok(upgrades.members().await))
}

#[cfg(test)]
mod tests {
    use super::super::record::DesiredState;
    use super::*;

    #[test]
    fn the_version_is_the_lowest_that_all_members_report() {
        let report = |max: &Option<u32>| MemberReport {
            id: 1,
            record: Record {
                name: String::new(),
                peer_address: String::new(),
                api_address: String::new(),
                standing: DesiredState::Stays,
                asked_by: None,
            },
            status: max
                .map(|max| MemberStatus {
                    max_cluster_version: ClusterVersion(max),
                    ..MemberStatus::default()
                })
                .ok_or_else(String::new),
        };
        for (members, expected) in [
            (vec![], None),
            (vec![Some(2)], Some(2)),
            (vec![Some(3), Some(2), Some(3)], Some(2)),
            (vec![Some(2), None, Some(2)], None),
        ] {
            let reports: Vec<_> = members.iter().map(report).collect();
            assert_eq!(agreed(&reports), expected.map(ClusterVersion), "{members:?}");
        }
    }
}
