//! The ControllerRevisions of StatefulSets and DaemonSets, used by `kubectl rollout history` and `undo`.
//!
//! A revision's data is a patch that restores its template.

use std::collections::BTreeSet;
use std::sync::Arc;

use isopod_reconcile::runner::Context;
use isopod_spec::helpers;
use isopod_spec::registry::kind_of;
use isopod_spec::resource::Resource;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::{PodTemplate, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};

use crate::deployment::revision::template_hash;
use crate::ownership;
use crate::pods::{PodControl, controlled_by};

/// Pod label with the revision that the pod was created from.
pub(crate) const REVISION_LABEL: &str = "controller-revision-hash";
/// This annotation belongs to the object, not to a revision of its template.
const NOT_COPIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// One write that brings the history up to date.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Change {
    /// Adopts a revision orphaned by an earlier owner.
    Adopt(Arc<ControllerRevision>),
    /// Stores a new template.
    Create(Box<ControllerRevision>),
    /// Makes an old revision the newest, after a rollback to it.
    Renumber(Box<ControllerRevision>),
    /// Deletes a revision.
    Delete(Arc<ControllerRevision>),
}

/// The revision of the current template, and the write needed to make it current.
#[derive(Debug)]
pub(crate) struct History {
    /// Its name.
    pub(crate) name: String,
    /// The suffix of its name.
    pub(crate) hash: String,
    /// A write that must precede all other actions.
    pub(crate) change: Option<Change>,
}

impl History {
    /// Finds the revision of `template` among those that `owner` controls.
    pub(crate) fn of<T: Resource>(
        owner: &T,
        template: &PodTemplateSpec,
        owned: &[Arc<ControllerRevision>],
    ) -> History {
        let data = patch(template);
        let newest = owned.iter().map(|own| own.revision).max().unwrap_or(0);
        let same = owned.iter().filter(|own| own.data.as_ref().is_some_and(|own| own.0 == data));
        if let Some(known) = same.max_by_key(|own| own.revision) {
            let name = helpers::name(&known.metadata).to_owned();
            let hash = helpers::label(&known.metadata, REVISION_LABEL).unwrap_or_default().to_owned();
            let change = (known.revision < newest).then(|| {
                let renumbered = ControllerRevision { revision: newest + 1, ..(**known).clone() };
                Change::Renumber(Box::new(renumbered))
            });
            return History { name, hash, change };
        }
        let revision = new_revision(owner, template, data, newest + 1);
        let (name, hash) = (helpers::name(&revision.metadata).to_owned(), template_hash(template, None));
        History { name, hash, change: Some(Change::Create(Box::new(revision))) }
    }
}

/// Splits the revisions that `owner` controls and those without controller into its own, and the adoptions that must
/// precede all other actions.
pub(crate) fn sort(
    owner: &ObjectMeta,
    selector: &LabelSelector,
    seen: Vec<Arc<ControllerRevision>>,
) -> (Vec<Arc<ControllerRevision>>, Vec<Change>) {
    let claim = ownership::sort(owner, selector, seen);
    // Revisions are never released, because pods may have been created from them.
    ([claim.owned, claim.release].concat(), claim.adopt.into_iter().map(Change::Adopt).collect())
}

/// A patch of the owner that replaces its template with this one.
fn patch(template: &PodTemplateSpec) -> Value {
    let mut template = serde_json::to_value(template).expect("a template has string keys only");
    template["$patch"] = "replace".into();
    json!({"spec": {"template": template}})
}

/// The template in a revision; `None` for a foreign revision that holds none.
pub(crate) fn template(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let template = revision.data.as_ref()?.0.pointer("/spec/template")?;
    let holder = json!({"template": template}).to_string();
    kind_of::<PodTemplate>().decode_stored(holder.as_bytes(), 0).ok()?.take::<PodTemplate>()?.template
}

fn new_revision<T: Resource>(
    owner: &T,
    template: &PodTemplateSpec,
    data: Value,
    revision: i64,
) -> ControllerRevision {
    let hash = template_hash(template, None);
    let meta = owner.metadata();
    let mut labels = template.metadata.as_ref().and_then(|meta| meta.labels.clone()).unwrap_or_default();
    labels.insert(REVISION_LABEL.to_owned(), hash.clone());
    let mut annotations = meta.annotations.clone().unwrap_or_default();
    annotations.remove(NOT_COPIED);
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(helpers::suffixed(helpers::name(meta), &hash)),
            namespace: meta.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations).filter(|own| !own.is_empty()),
            owner_references: Some(vec![controlled_by(owner)]),
            ..ObjectMeta::default()
        },
        revision,
        data: Some(RawExtension(data)),
    }
}

/// The oldest revisions beyond `limit` of those that are not `used`.
pub(crate) fn surplus(
    owned: &[Arc<ControllerRevision>],
    used: &BTreeSet<&str>,
    limit: Option<i32>,
) -> Vec<Change> {
    let mut unused: Vec<&Arc<ControllerRevision>> = owned
        .iter()
        .filter(|own| {
            let hash = helpers::label(&own.metadata, REVISION_LABEL).unwrap_or_default();
            !used.contains(helpers::name(&own.metadata)) && !used.contains(hash)
        })
        .collect();
    unused.sort_by_key(|own| own.revision);
    let limit = usize::try_from(limit.unwrap_or(10)).unwrap_or(0);
    let surplus = unused.len().saturating_sub(limit);
    unused.into_iter().take(surplus).cloned().map(Change::Delete).collect()
}

/// Applies a change. A revision orphaned by an owner of the same name is adopted.
pub(crate) async fn apply(context: &Context, control: &PodControl<'_>, change: Change) -> Result<(), Status> {
    match change {
        Change::Adopt(revision) => control.adopt(&*revision).await,
        Change::Renumber(revision) => context.objects.update(&*revision).await.map(drop),
        Change::Delete(revision) => {
            let meta = &revision.metadata;
            let options = DeleteOptions { uid: meta.uid.clone(), ..DeleteOptions::default() };
            let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
            let deleted = context.objects.delete::<ControllerRevision>(namespace, name, &options).await;
            outcome::settled(deleted)
        }
        Change::Create(revision) => {
            let Err(error) = context.objects.create((*revision).clone()).await else { return Ok(()) };
            if outcome::is_namespace_going(&error) {
                return Ok(());
            }
            if !outcome::is_taken(&error) {
                return Err(error);
            }
            let (namespace, name) =
                (helpers::namespace(&revision.metadata), helpers::name(&revision.metadata));
            let existing = context.objects.get::<ControllerRevision>(namespace, name).await?;
            match existing {
                Some(own) if own.data == revision.data && helpers::controller_of(&own.metadata).is_none() => {
                    control.adopt(&own).await
                }
                _ => Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSet;
    use k8s_openapi::api::core::v1::{Container, PodSpec};

    use super::*;

    fn template_of(image: &str) -> PodTemplateSpec {
        let container = Container { name: "c".into(), image: Some(image.into()), ..Container::default() };
        PodTemplateSpec {
            metadata: Some(ObjectMeta {
                labels: Some([("app".to_owned(), "db".to_owned())].into()),
                ..ObjectMeta::default()
            }),
            spec: Some(PodSpec { containers: vec![container], ..PodSpec::default() }),
        }
    }

    fn owner() -> StatefulSet {
        let annotations = [(NOT_COPIED, "{}"), ("kubernetes.io/change-cause", "a new version")];
        StatefulSet {
            metadata: ObjectMeta {
                name: Some("db".into()),
                uid: Some("u".into()),
                annotations: Some(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
                ..ObjectMeta::default()
            },
            ..StatefulSet::default()
        }
    }

    /// The history after applying these templates in order.
    fn history(images: &[&str]) -> Vec<Arc<ControllerRevision>> {
        let mut owned: Vec<Arc<ControllerRevision>> = Vec::new();
        for image in images {
            match History::of(&owner(), &template_of(image), &owned).change {
                Some(Change::Create(revision)) => owned.push(Arc::from(revision)),
                Some(Change::Renumber(revision)) => {
                    let place = owned.iter_mut().find(|own| own.metadata.name == revision.metadata.name);
                    *place.unwrap() = Arc::from(revision);
                }
                Some(other) => panic!("finding a revision does not bring {other:?}"),
                None => {}
            }
        }
        owned
    }

    #[test]
    fn each_template_is_stored_once_and_numbered_anew_when_it_comes_back() {
        let numbers = |images: &[&str]| history(images).iter().map(|own| own.revision).collect::<Vec<_>>();
        assert_eq!(numbers(&["v1"]), [1]);
        assert_eq!(numbers(&["v1", "v1", "v2"]), [1, 2]);
        assert_eq!(numbers(&["v1", "v2", "v1"]), [3, 2]);
    }

    #[test]
    fn a_revision_holds_its_template_and_the_reason_for_it() {
        let owned = history(&["v1"]);
        let [revision] = owned.as_slice() else { panic!("one revision") };
        assert_eq!(template(revision), Some(template_of("v1")));
        let data = &revision.data.as_ref().unwrap().0;
        assert_eq!(data.pointer("/spec/template/$patch"), Some(&"replace".into()));
        let annotations = revision.metadata.annotations.clone().unwrap();
        assert_eq!(annotations.into_keys().collect::<Vec<_>>(), ["kubernetes.io/change-cause"]);
        assert_eq!(helpers::label(&revision.metadata, "app"), Some("db"));
        let found = History::of(&owner(), &template_of("v1"), &owned);
        assert_eq!((found.change, Some(found.name)), (None, revision.metadata.name.clone()));
    }

    #[test]
    fn the_oldest_unused_revisions_are_forgotten() {
        let owned = history(&["v1", "v2", "v3", "v4"]);
        let used = BTreeSet::from([helpers::name(&owned[0].metadata), helpers::name(&owned[3].metadata)]);
        assert_eq!(surplus(&owned, &used, Some(1)), [Change::Delete(owned[1].clone())]);
        assert_eq!(surplus(&owned, &used, None), []);
    }
}
