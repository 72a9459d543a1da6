//! Volume constraints on a pod's node.
//!
//! A bound claim restricts the pod to nodes that can reach its volume. An unbound `WaitForFirstConsumer` claim allows
//! nodes where a free volume matches or one can be provisioned. The chosen node is recorded on the claim, and the pod
//! waits until it is bound.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_reconcile::cache::{Change, Delta, ObjectKey};
use isopod_reconcile::volumes::{
    NO_PROVISIONER, PROVISIONER, SELECTED_NODE, class_of, class_of_volume, is_bound, matching, volume_name,
};
use isopod_spec::helpers;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::fit_error::Rejection;
use crate::node::NodeState;
use crate::requirements::PodRequirements;

/// The access mode that allows one pod at a time.
const EXCLUSIVE: &str = "ReadWriteOncePod";
/// The access mode that allows one node at a time.
const SINGLE_NODE: &str = "ReadWriteOnce";
pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
const DELAYED: &str = "WaitForFirstConsumer";

/// Claims, volumes and classes, updated incrementally.
#[derive(Debug, Default)]
pub(super) struct Volumes {
    claims: BTreeMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    volumes: BTreeMap<ObjectKey, Arc<PersistentVolume>>,
    classes: BTreeMap<ObjectKey, Arc<StorageClass>>,
}

/// One claim's constraint on the node.
#[derive(Debug)]
enum Need {
    /// It must be able to reach this volume.
    Near(Arc<PersistentVolume>),
    /// It must be this previously selected node.
    On(String),
    /// It must be able to reach one of these volumes, or the class must be able to provision one on it.
    AnyOf { free: Vec<Arc<PersistentVolume>>, class: Arc<StorageClass> },
}

/// The constraints that the claims of a class of pods put on the node.
#[derive(Debug, Default)]
pub(super) struct Needs {
    all: Vec<Need>,
    /// Claims that one pod at a time may use.
    exclusive: Vec<String>,
    /// The number of uses of those claims by other pods.
    uses: i64,
    /// Claims that one node at a time may use, with their users. Terminating pods count: a silent node may still run them.
    single_node: Vec<(String, Users)>,
}

/// The number of pods that use a claim, by the slot of their node.
#[derive(Debug, Clone, Default)]
pub(super) struct Users(BTreeMap<usize, i64>);

impl Users {
    pub(super) fn shift(&mut self, slot: usize, number: i64) {
        let count = self.0.entry(slot).or_default();
        *count += number;
        if *count <= 0 {
            self.0.remove(&slot);
        }
    }

    pub(super) fn total(&self) -> i64 {
        self.0.values().sum()
    }
}

impl Volumes {
    /// Records a change; returns true if it may help a pod that waits for a claim.
    pub(super) fn observe(&mut self, change: &Change) -> bool {
        match change {
            Change::PersistentVolumeClaim(delta) => put(&mut self.claims, delta),
            Change::PersistentVolume(delta) => put(&mut self.volumes, delta),
            Change::StorageClass(delta) => put(&mut self.classes, delta),
            _ => return false,
        }
        true
    }

    /// The volume constraints of these pods, or why no node can satisfy them.
    pub(super) fn needs(
        &self,
        requirements: &PodRequirements,
        users: impl Fn(&ObjectKey) -> Users,
    ) -> Result<Needs, Rejection> {
        let mut needs = Needs::default();
        for claim in &requirements.claims {
            let key = ObjectKey::new(&requirements.namespace, &claim.name);
            let Some(found) = self.claims.get(&key) else {
                return Err(match claim.is_ephemeral {
                    true => Rejection::ClaimNotMade(claim.name.clone()),
                    false => Rejection::ClaimMissing(claim.name.clone()),
                });
            };
            if helpers::is_terminating(&found.metadata) {
                return Err(Rejection::ClaimLeaves(claim.name.clone()));
            }
            let modes = found.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
            if modes.iter().any(|mode| mode == EXCLUSIVE) {
                needs.uses += users(&key).total();
                needs.exclusive.push(claim.name.clone());
            } else if modes == [SINGLE_NODE] {
                needs.single_node.push((claim.name.clone(), users(&key)));
            }
            needs.all.push(self.need(found)?);
        }
        Ok(needs)
    }

    fn need(&self, claim: &PersistentVolumeClaim) -> Result<Need, Rejection> {
        if is_bound(claim) {
            let name = volume_name(claim).unwrap_or_default();
            let volume = self.volumes.get(&ObjectKey::new("", name)).cloned();
            return volume.map(Need::Near).ok_or_else(|| Rejection::VolumeMissing(name.to_owned()));
        }
        let class = self.classes.get(&ObjectKey::new("", class_of(claim)));
        let class = class.filter(|class| class.volume_binding_mode.as_deref() == Some(DELAYED));
        let Some(class) = class else { return Err(Rejection::ClaimUnbound) };
        if let Some(node) = helpers::annotation(&claim.metadata, SELECTED_NODE) {
            return Ok(Need::On(node.to_owned()));
        }
        let of_class = self.volumes.values().filter(|volume| class_of_volume(volume) == class_of(claim));
        let free = of_class.filter(|volume| matching::suits(claim, volume)).cloned().collect();
        Ok(Need::AnyOf { free, class: class.clone() })
    }
}

fn put<T>(map: &mut BTreeMap<ObjectKey, Arc<T>>, delta: &Delta<T>) {
    match &delta.new {
        Some(new) => drop(map.insert(delta.key.clone(), new.clone())),
        None => drop(map.remove(&delta.key)),
    }
}

/// True when the class can provision a volume on the node.
fn can_make(class: &StorageClass, node: &NodeState) -> bool {
    let has_maker = match class.provisioner.as_str() {
        NO_PROVISIONER => false,
        PROVISIONER => node.makes_volumes(),
        _ => true,
    };
    let allowed = class.allowed_topologies.as_deref().unwrap_or_default();
    has_maker && (allowed.is_empty() || allowed.iter().any(|term| is_within(term, node)))
}

/// True when the node has all labels of the term. An empty term matches no node.
fn is_within(term: &TopologySelectorTerm, node: &NodeState) -> bool {
    let labels = term.match_label_expressions.as_deref().unwrap_or_default();
    !labels.is_empty()
        && labels
            .iter()
            .all(|label| label.values.iter().any(|value| node.label(&label.key) == Some(value.as_str())))
}

impl Needs {
    /// Checks the node against the constraints.
    pub(super) fn met_by(&self, node: &NodeState) -> Result<(), Rejection> {
        let is_near = |volume: &PersistentVolume| {
            node.labels().is_some_and(|labels| matching::is_near(volume, &node.name, labels))
        };
        // Each claim needs a volume of its own.
        let (mut wanted, mut offered) = (0, BTreeSet::new());
        for need in &self.all {
            match need {
                Need::Near(volume) if !is_near(volume) => return Err(Rejection::VolumeElsewhere),
                Need::On(chosen) if **chosen != *node.name => return Err(Rejection::VolumeElsewhere),
                Need::AnyOf { free, class } if !can_make(class, node) => {
                    let mut near = free.iter().filter(|volume| is_near(volume)).peekable();
                    near.peek().ok_or(Rejection::NoVolume)?;
                    offered.extend(near.map(|volume| helpers::name(&volume.metadata)));
                    wanted += 1;
                }
                Need::Near(_) | Need::On(_) | Need::AnyOf { .. } => {}
            }
        }
        if offered.len() < wanted { Err(Rejection::NoVolume) } else { Ok(()) }
    }

    /// The node that the first volume with a single host is on.
    pub(super) fn home(&self) -> Option<&str> {
        self.all.iter().find_map(|need| match need {
            Need::Near(volume) => {
                let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
                let [term] = &*required.node_selector_terms else { return None };
                let hosts = term
                    .match_expressions
                    .iter()
                    .flatten()
                    .find(|own| own.key == HOSTNAME && own.operator == "In")?;
                let [host] = hosts.values.as_deref()? else { return None };
                Some(host.as_str())
            }
            Need::On(node) => Some(node.as_str()),
            Need::AnyOf { .. } => None,
        })
    }

    /// Whether other pods' use of the claims restricts the choice of a node.
    pub(super) fn is_contended(&self) -> bool {
        self.uses > 0 || self.single_node.iter().any(|(_, users)| !users.0.is_empty())
    }

    /// Why other pods' use of the claims rules out this node.
    pub(super) fn obstacle(&self, slot: usize) -> Option<Rejection> {
        if self.uses > 0 {
            return Some(Rejection::ClaimInUse);
        }
        let is_elsewhere = |users: &Users| !users.0.is_empty() && !users.0.contains_key(&slot);
        self.single_node.iter().any(|(_, users)| is_elsewhere(users)).then_some(Rejection::ClaimOnOtherNode)
    }

    /// Records that another pod was added to a node (`number` is 1) or removed from it (-1).
    pub(super) fn shift(&mut self, own: &PodRequirements, slot: usize, other: &PodRequirements, number: i64) {
        let is_used = |name: &str| {
            own.namespace == other.namespace && other.claims.iter().any(|claim| claim.name == name)
        };
        self.uses += self.exclusive.iter().filter(|name| is_used(name)).map(|_| number).sum::<i64>();
        for (_, users) in self.single_node.iter_mut().filter(|(name, _)| is_used(name)) {
            users.shift(slot, number);
        }
    }
}
