//! Tests that the incrementally updated cache equals one built from scratch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_reconcile::cache::{Delta, ObjectKey};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use proptest::prelude::*;

use super::naive::{PodRequest, asked};
use super::{bound, cache, node, string_map};
use crate::cache::SchedulerCache;
use crate::class::Class;
use crate::requirements::PodRequirements;

/// Something that happens to one of a few pods or nodes.
#[derive(Debug, Clone)]
enum Step {
    /// A pod is observed on a node, possibly terminating.
    Pod {
        pod: usize,
        node: usize,
        asked: PodRequest,
        is_leaving: bool,
    },
    NoPod {
        pod: usize,
    },
    /// A node is seen in a zone, or in none.
    Node {
        node: usize,
        zone: Option<usize>,
    },
    NoNode {
        node: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let pod = (0..8_usize, 0..5_usize, asked(), proptest::bool::weighted(0.2));
    prop_oneof![
        6 => pod.prop_map(|(pod, node, asked, is_leaving)| Step::Pod { pod, node, asked, is_leaving }),
        2 => (0..8_usize).prop_map(|pod| Step::NoPod { pod }),
        3 => (0..5_usize, proptest::option::weighted(0.8, 0..3_usize))
            .prop_map(|(node, zone)| Step::Node { node, zone }),
        1 => (0..5_usize).prop_map(|node| Step::NoNode { node }),
    ]
}

/// The existing objects, and a cache that has observed each change.
#[derive(Default)]
struct Incremental {
    pods: BTreeMap<usize, Pod>,
    nodes: BTreeMap<usize, Node>,
    cache: SchedulerCache,
    generation: i64,
}

impl Incremental {
    fn take(&mut self, step: Step) {
        match step {
            Step::Pod { pod, node, asked, is_leaving } => {
                let mut made = bound(asked.pod(&format!("p{pod}")), &format!("n{node}"));
                self.generation += 1;
                made.metadata.generation = Some(self.generation);
                made.metadata.deletion_timestamp = is_leaving.then_some(Time(Timestamp::UNIX_EPOCH));
                self.put_pod(pod, Some(made));
            }
            Step::NoPod { pod } => self.put_pod(pod, None),
            Step::Node { node: number, zone } => {
                let mut made = node(&format!("n{number}"), "8", "64Gi", "110");
                let zone = zone.map(|zone| string_map(&[("zone", &zone.to_string())]));
                made.metadata.labels.get_or_insert_default().extend(zone.into_iter().flatten());
                self.put_node(number, Some(made));
            }
            Step::NoNode { node } => self.put_node(node, None),
        }
    }

    fn put_pod(&mut self, number: usize, new: Option<Pod>) {
        let old = self.pods.remove(&number);
        let Some(meta) = new.as_ref().or(old.as_ref()).map(|pod| &pod.metadata) else { return };
        let key = ObjectKey::of(meta);
        self.cache.observe_pod(&Delta { key, old: old.map(Arc::new), new: new.clone().map(Arc::new) });
        self.pods.extend(new.map(|pod| (number, pod)));
    }

    fn put_node(&mut self, number: usize, new: Option<Node>) {
        let old = self.nodes.remove(&number);
        let Some(meta) = new.as_ref().or(old.as_ref()).map(|node| &node.metadata) else { return };
        let key = ObjectKey::of(meta);
        self.cache.observe_node(&Delta { key, old: old.map(Arc::new), new: new.clone().map(Arc::new) });
        self.nodes.extend(new.map(|node| (number, node)));
    }

    fn anew(&self) -> SchedulerCache {
        let nodes: Vec<Node> = self.nodes.values().cloned().collect();
        let pods: Vec<Pod> = self.pods.values().cloned().collect();
        cache(&nodes, &pods)
    }
}

/// The feasible nodes for a pod.
fn feasible_nodes(cache: &mut SchedulerCache, pod: &Pod) -> BTreeSet<String> {
    let class = Class::new(cache, Arc::new(PodRequirements::of(pod)), 0);
    let slots = class.slots().into_iter().filter(|slot| class.allows(*slot));
    slots.map(|slot| cache.nodes()[slot].name.to_string()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_kept_picture_is_as_good_as_a_new_one(
        steps in proptest::collection::vec(step(), 1..40),
        probes in proptest::collection::vec(asked(), 1..4),
    ) {
        let mut kept = Incremental::default();
        for step in steps {
            kept.take(step);
            let mut anew = kept.anew();
            for probe in &probes {
                let probe = probe.pod("probe");
                prop_assert_eq!(feasible_nodes(&mut kept.cache, &probe), feasible_nodes(&mut anew, &probe));
            }
        }
    }
}
