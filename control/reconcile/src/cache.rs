//! The object cache of the controllers and the scheduler: objects are decoded once per revision and indexed.
//!
//! One [`feed`] watches the store and publishes [`Batch`]es: the changes and the resulting [`View`]. All kinds in a
//! view are at the same revision, so a component that sees its own write also sees every earlier one.

pub mod feed;
mod key;
mod labels;
mod slim;
mod store;
#[cfg(test)]
mod tests;
mod throttle;

use std::sync::Arc;

use isopod_raft_store::{Entry, KeyRange, Revision, Snapshot};
use isopod_spec::apps::scale_to_zero;
use isopod_spec::helpers;
use isopod_spec::registry::{self, Kinds};
use isopod_spec::resource::{Kind, Part, Resource};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::storage::v1::StorageClass;
pub use key::ObjectKey;
pub use labels::LabelIndex;
pub use store::Store;

/// A kind whose objects are cached in decoded form.
pub trait Cached: Resource {
    /// This kind's store in the view.
    fn store(view: &View) -> &Store<Self>;
    /// This kind's store in the view, mutably.
    fn store_mut(view: &mut View) -> &mut Store<Self>;
    /// Converts a typed change to a [`Change`].
    fn change(delta: Delta<Self>) -> Change;
    /// The fields that are decoded. Fields that no decision uses are skipped, since some kinds have many objects.
    /// Writes go through [`isopod_storage::objects::Objects::amend`].
    const PART: Part = Part::WHOLE;
    /// Drops unneeded data that remains after partial decoding.
    fn slim(&mut self) {}
    /// A secondary index key, in addition to the object's key and owner.
    fn index_key(&self) -> Option<String> {
        None
    }
    /// Updates the label index for a change, if this kind is looked up by labels.
    fn index_labels(_index: &mut LabelIndex, _key: &ObjectKey, _old: Option<&Self>, _new: Option<&Self>) {}
}

/// A change of one object.
#[derive(Debug, Clone)]
pub struct Delta<T> {
    /// The object's namespace and name.
    pub key: ObjectKey,
    /// `None` when the object was created.
    pub old: Option<Arc<T>>,
    /// `None` when the object was deleted.
    pub new: Option<Arc<T>>,
}

impl<T> Delta<T> {
    /// The old and new object, where they exist.
    pub fn both(&self) -> impl Iterator<Item = &Arc<T>> {
        self.old.iter().chain(&self.new)
    }

    /// The newest state, which for a deleted object is its last.
    pub fn latest(&self) -> Option<&Arc<T>> {
        self.new.as_ref().or(self.old.as_ref())
    }
}

/// Changes up to a revision, and the view at that revision.
#[derive(Debug)]
pub struct Batch {
    /// The state after the changes.
    pub view: Arc<View>,
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The kinds that are served at the view's revision.
    pub kinds: Arc<Kinds>,
    /// The same changes, not decoded.
    pub raw: Raw,
}

impl Batch {
    /// The keys of the created or updated objects of an uncached kind.
    pub fn touched<T: Resource>(&self) -> Vec<ObjectKey> {
        let kind = registry::kind_of::<T>();
        match &self.raw {
            Raw::Whole(snapshot) => {
                let prefix = kind.prefix(None);
                let all = snapshot.range(&KeyRange::prefix(prefix.clone()));
                all.filter_map(|(key, _)| ObjectKey::from_store(&key[prefix.len()..])).collect()
            }
            Raw::Events(events) => {
                let own = events.iter().filter(|own| own.entry.is_some() && Arc::ptr_eq(&own.kind, kind));
                own.map(|own| own.key.clone()).collect()
            }
        }
    }
}

/// Undecoded changes, for consumers that track objects of all kinds.
#[derive(Debug)]
pub enum Raw {
    /// The whole state was read; objects absent from it do not exist.
    Whole(Snapshot),
    /// These keys changed, in this order.
    Events(Vec<RawEvent>),
}

/// A change of a key of the registry.
#[derive(Debug)]
pub struct RawEvent {
    /// The object's kind.
    pub kind: Arc<Kind>,
    /// The object's namespace and name.
    pub key: ObjectKey,
    /// The new entry; `None` when the key was deleted.
    pub entry: Option<Arc<Entry>>,
}

/// Declares the cached kinds: for each, a store in the view, a variant of [`Change`], and the dispatch of events.
macro_rules! cached {
    ($($store:ident: $kind:ident $(by $index_key:path)? $(, filed by $index_labels:path)? $(, slimmed by $slim:path $(, read as $part:path)?)?);+ $(;)?) => {
        /// Decoded objects at one revision. Cloning costs a few pointers per kind; a clone never changes.
        #[derive(Clone)]
        pub struct View {
            /// The revision of this view.
            pub revision: Revision,
            $(#[doc = concat!("All `", stringify!($kind), "` objects.")] pub $store: Store<$kind>,)+
        }

        impl Default for View {
            fn default() -> Self {
                View { revision: Revision::default(), $($store: Store::new(<$kind as Cached>::index_key),)+ }
            }
        }

        /// A change of one object of any kind.
        #[derive(Debug, Clone)]
        pub enum Change {
            $(#[doc = concat!("A `", stringify!($kind), "` changed.")] $kind(Delta<$kind>),)+
            /// An object of a kind that is not cached.
            Other {
                /// The object's kind.
                kind: Arc<Kind>,
                /// The object's namespace and name.
                key: ObjectKey,
            },
        }

        impl Change {
            /// The key of the changed object.
            pub fn key(&self) -> &ObjectKey {
                match self {
                    $(Change::$kind(delta) => &delta.key,)+
                    Change::Other { key, .. } => key,
                }
            }
        }

        $(impl Cached for $kind {
            fn store(view: &View) -> &Store<Self> {
                &view.$store
            }
            fn store_mut(view: &mut View) -> &mut Store<Self> {
                &mut view.$store
            }
            fn change(delta: Delta<Self>) -> Change {
                Change::$kind(delta)
            }
            $(fn index_key(&self) -> Option<String> {
                $index_key(self)
            })?
            $(fn index_labels(index: &mut LabelIndex, key: &ObjectKey, old: Option<&Self>, new: Option<&Self>) {
                $index_labels(index, key, old, new)
            })?
            $($(const PART: Part = $part;)?
            fn slim(&mut self) {
                $slim(self)
            })?
        })+

        /// The cached kinds, type-erased.
        pub(crate) fn sources() -> Vec<feed::Source> {
            vec![$(feed::Source::of::<$kind>(registry::kind_of::<$kind>()),)+]
        }
    };
}

cached! {
    pods: Pod by node_of, filed by its_labels, slimmed by slim::pod, read as slim::POD;
    nodes: Node;
    namespaces: Namespace;
    services: Service, filed by its_selector, slimmed by slim::service;
    endpoints: Endpoints;
    endpoint_slices: EndpointSlice by service_of, slimmed by slim::endpoint_slice;
    deployments: Deployment, filed by its_template_labels, slimmed by slim::deployment;
    replica_sets: ReplicaSet, slimmed by slim::replica_set;
    replication_controllers: ReplicationController;
    stateful_sets: StatefulSet;
    daemon_sets: DaemonSet;
    controller_revisions: ControllerRevision;
    jobs: Job;
    cron_jobs: CronJob;
    pod_disruption_budgets: PodDisruptionBudget;
    horizontal_pod_autoscalers: HorizontalPodAutoscaler;
    leases: Lease;
    cluster_roles: ClusterRole;
    persistent_volumes: PersistentVolume by class_of_volume;
    persistent_volume_claims: PersistentVolumeClaim by class_waited_for;
    storage_classes: StorageClass;
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("revision", &self.revision)
            .field("pods", &self.pods.len())
            .finish_non_exhaustive()
    }
}

fn node_of(pod: &Pod) -> Option<String> {
    helpers::node_name(pod).map(str::to_owned)
}

fn its_labels(index: &mut LabelIndex, key: &ObjectKey, old: Option<&Pod>, new: Option<&Pod>) {
    let [old, new] = [old, new].map(|pod| pod?.metadata.labels.as_ref());
    index.set_labels(key, old, new);
}

/// Only Deployments that scale to zero are indexed.
fn its_template_labels(
    index: &mut LabelIndex,
    key: &ObjectKey,
    old: Option<&Deployment>,
    new: Option<&Deployment>,
) {
    let [old, new] = [old, new].map(|own| own.filter(|own| scale_to_zero::settings(&own.metadata).is_some()));
    index.set_labels(key, old.and_then(store::template_labels), new.and_then(store::template_labels));
}

fn its_selector(index: &mut LabelIndex, key: &ObjectKey, old: Option<&Service>, new: Option<&Service>) {
    let [old, new] = [old, new].map(|service| service?.spec.as_ref()?.selector.as_ref());
    index.set_selector(key, old, new);
}

fn class_of_volume(volume: &PersistentVolume) -> Option<String> {
    Some(crate::volumes::class_of_volume(volume).to_owned())
}

/// The class of a claim that has no volume yet.
fn class_waited_for(claim: &PersistentVolumeClaim) -> Option<String> {
    crate::volumes::volume_name(claim).is_none().then(|| crate::volumes::class_of(claim).to_owned())
}

/// `namespace/service`.
fn service_of(slice: &EndpointSlice) -> Option<String> {
    let service = helpers::label(&slice.metadata, SERVICE_NAME)?;
    Some(format!("{}/{service}", helpers::namespace(&slice.metadata)))
}

/// Label with the name of the Service that a slice belongs to.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
