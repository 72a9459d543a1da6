//! Counts the resource usage of a namespace's objects, from a snapshot of the store.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use isopod_raft_store::{Entry, KeyRange, Revision, Snapshot};
use isopod_spec::quantity::Amount;
use isopod_spec::registry;
use isopod_spec::resource::Part;
use isopod_storage::stored::try_decode;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::jiff::Timestamp;

use crate::limit::{CLAIMS, Limit, PODS, SERVICES};
use crate::usage::{Amounts, Usage};

const ALL: Part = Part::WHOLE;
const CONTAINER: Part = Part::only(&[("resources", ALL), ("restartPolicy", ALL)]);
/// The fields of a pod that its usage depends on.
const POD: Part = Part::only(&[
    ("metadata", Part::only(&[("deletionTimestamp", ALL), ("deletionGracePeriodSeconds", ALL)])),
    (
        "spec",
        Part::only(&[
            ("activeDeadlineSeconds", ALL),
            ("affinity", ALL),
            ("containers", CONTAINER),
            ("initContainers", CONTAINER),
            ("overhead", ALL),
            ("priorityClassName", ALL),
            ("resources", ALL),
        ]),
    ),
    ("status", Part::only(&[("phase", ALL)])),
]);

/// The keys of the quotas of one namespace, or of all.
pub(crate) fn quota_range(namespace: Option<&str>) -> KeyRange {
    KeyRange::prefix(registry::kind_of::<ResourceQuota>().prefix(namespace))
}

pub(crate) fn has_quotas(snapshot: &Snapshot, namespace: &str) -> bool {
    snapshot.range(&quota_range(Some(namespace))).next().is_some()
}

pub(crate) fn quotas(snapshot: &Snapshot, namespace: &str) -> Vec<ResourceQuota> {
    snapshot.range(&quota_range(Some(namespace))).filter_map(|(_, entry)| try_decode(entry).ok()).collect()
}

/// Counts one namespace. It caches each object's usage, so a recount decodes only changed objects.
#[derive(Default)]
pub(crate) struct Counter {
    known: HashMap<Bytes, (Revision, Arc<Usage>)>,
}

impl Counter {
    /// The usage of each limit, with an entry for each of its resources.
    pub(crate) fn count(
        &mut self,
        snapshot: &Snapshot,
        namespace: &str,
        limits: &[Limit],
        now: Timestamp,
    ) -> Vec<Amounts> {
        let mut totals: Vec<Vec<Amount>> =
            limits.iter().map(|limit| vec![Amount::ZERO; limit.hard.len()]).collect();
        let roots: BTreeSet<&str> =
            limits.iter().flat_map(|limit| &limit.hard).map(|hard| hard.root.as_str()).collect();
        let (mut known, mut usage) = (std::mem::take(&mut self.known), Arc::<Usage>::default());
        for root in roots {
            for (key, entry) in snapshot.range(&KeyRange::prefix(format!("{root}{namespace}/"))) {
                if [PODS, SERVICES, CLAIMS].contains(&root) {
                    usage = match known.remove(key) {
                        Some((revision, cached)) if revision == entry.modified => cached,
                        // The pods of a workload are adjacent and alike, and share one value.
                        _ => Some(decode(key, entry)).filter(|new| *new != *usage).map_or(usage, Arc::new),
                    };
                    self.known.insert(key.clone(), (entry.modified, Arc::clone(&usage)));
                } else if *usage != Usage::default() {
                    usage = Arc::default();
                }
                for (limit, totals) in
                    limits.iter().zip(&mut totals).filter(|(limit, _)| limit.selects(&usage))
                {
                    for (hard, total) in limit.hard.iter().zip(totals).filter(|(hard, _)| hard.root == root) {
                        *total += hard.used_by(&usage, now);
                    }
                }
            }
        }
        let named = |(limit, totals): (&Limit, Vec<Amount>)| {
            limit.hard.iter().map(|hard| hard.resource.clone()).zip(totals).collect()
        };
        limits.iter().zip(totals).map(named).collect()
    }
}

fn decode(key: &[u8], entry: &Entry) -> Usage {
    let part = if key.starts_with(PODS.as_bytes()) { POD } else { ALL };
    let kind = registry::builtin().of_key(key).map(|(kind, _)| kind);
    let object = kind.and_then(|kind| kind.decode_part(&entry.value, entry.modified.0, part).ok());
    object.and_then(|object| Usage::of(object.as_ref())).unwrap_or_default()
}
