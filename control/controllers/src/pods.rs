//! Pod operations shared by workload controllers: create from a template, delete, adopt and release, with events.

use std::sync::Arc;

use futures::future::join_all;
use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::Context;
use isopod_spec::helpers;
use isopod_spec::resource::Resource;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

/// An owner reference that makes `owner` the controller.
pub(crate) fn controlled_by<T: Resource>(owner: &T) -> OwnerReference {
    helpers::controller_reference(T::API_VERSION, T::KIND, owner.metadata())
}

/// A pod of `owner`'s template, to be named by the server.
pub(crate) fn from_template<T: Resource>(template: PodTemplateSpec, owner: &T) -> Pod {
    let PodTemplateSpec { metadata, spec } = template;
    let metadata = metadata.unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(helpers::suffixed(helpers::name(owner.metadata()), "")),
            namespace: owner.metadata().namespace.clone(),
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: metadata.finalizers,
            owner_references: Some(vec![controlled_by(owner)]),
            ..ObjectMeta::default()
        },
        spec,
        status: None,
    }
}

/// Sizes of the batches in which `count` pods are created: each double the one before.
pub(crate) fn slow_start(count: usize) -> impl Iterator<Item = usize> {
    let mut left = count;
    let mut next = 1;
    std::iter::from_fn(move || {
        let batch = next.min(left);
        left -= batch;
        next *= 2;
        (batch > 0).then_some(batch)
    })
}

/// Performs writes on behalf of one owner object, and records them as Events on it.
pub(crate) struct PodControl<'a> {
    context: &'a Context,
    component: &'static str,
    about: ObjectReference,
    owner: OwnerReference,
}

impl<'a> PodControl<'a> {
    /// Acts for `object`; `component` is the controller's name.
    pub(crate) fn of<T: Resource>(
        context: &'a Context,
        component: &'static str,
        object: &T,
    ) -> PodControl<'a> {
        PodControl { context, component, about: reference(object), owner: controlled_by(object) }
    }

    /// Records an Event on the object.
    pub(crate) fn record_event(&self, level: Level, reason: &'static str, message: String) {
        let (component, about) = (self.component, self.about.clone());
        self.context.recorder.record(Occurrence { component, about, level, reason, message });
    }

    /// Makes the object the controller of one that has none.
    pub(crate) async fn adopt<T: Resource>(&self, orphan: &T) -> Result<(), Status> {
        self.context.objects.amend(orphan, |adopted| helpers::adopt(adopted, self.owner.clone())).await
    }

    /// Like `adopt`, but also adds a finalizer.
    pub(crate) async fn adopt_held<T: Resource>(&self, orphan: &T, finalizer: &str) -> Result<(), Status> {
        let adopt = |adopted: &mut T| {
            let finalizers = adopted.metadata_mut().finalizers.get_or_insert_default();
            if !finalizers.iter().any(|own| own == finalizer) {
                finalizers.push(finalizer.to_owned());
            }
            helpers::adopt(adopted, self.owner.clone());
        };
        self.context.objects.amend(orphan, adopt).await
    }

    /// Removes the object's owner reference from `owned`.
    pub(crate) async fn release<T: Resource>(&self, owned: &T) -> Result<(), Status> {
        self.context.objects.amend(owned, |released| helpers::release(released, &self.owner.uid)).await
    }

    /// Creates pods in batches that double while they succeed, so that an invalid template costs one request rather
    /// than five hundred. A name conflict is also an error, but does not block the other pods.
    pub(crate) async fn create(&self, pods: Vec<Pod>) -> Result<(), Status> {
        let (mut left, mut refused) = (pods.into_iter(), None);
        for size in slow_start(left.len()) {
            let batch: Vec<Pod> = left.by_ref().take(size).collect();
            let mut failure = None;
            for created in self.context.objects.create_many(batch).await {
                match created {
                    Ok(pod) => {
                        let message = format!("Created pod: {}", helpers::name(&pod.metadata));
                        self.record_event(Level::Normal, "SuccessfulCreate", message);
                    }
                    Err(status) if outcome::is_taken(&status) => refused = Some(status),
                    Err(status) => failure = Some(status),
                }
            }
            match failure {
                None => {}
                Some(status) if outcome::is_namespace_going(&status) => return Ok(()),
                Some(status) => {
                    refused = Some(status);
                    break;
                }
            }
        }
        let Some(status) = refused else { return Ok(()) };
        self.record_event(Level::Warning, "FailedCreate", format!("Error creating: {status}"));
        Err(status)
    }

    /// Deletes pods.
    pub(crate) async fn delete(&self, pods: &[Arc<Pod>]) -> Result<(), Status> {
        let deletions = pods.iter().map(|pod| async {
            let meta = &pod.metadata;
            let options = DeleteOptions { uid: meta.uid.clone(), ..DeleteOptions::default() };
            let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
            let deleted = self.context.objects.delete::<Pod>(namespace, name, &options).await;
            if deleted.is_ok() {
                self.record_event(Level::Normal, "SuccessfulDelete", format!("Deleted pod: {name}"));
            }
            outcome::settled(deleted)
        });
        match join_all(deletions).await.into_iter().find_map(Result::err) {
            None => Ok(()),
            Some(status) => {
                self.record_event(Level::Warning, "FailedDelete", format!("Error deleting: {status}"));
                Err(status)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::slow_start;

    #[test]
    fn batches_double() {
        assert_eq!(slow_start(10).collect::<Vec<_>>(), [1, 2, 4, 3]);
        assert_eq!(slow_start(0).count(), 0);
    }
}
