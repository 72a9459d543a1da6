//! Finds the default class of a kind: the newest one with the default annotation.

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::registry;
use isopod_spec::resource::Resource;
use isopod_spec::status::Status;

use crate::stored::try_decode;

/// The name of the newest class of kind `T` that has this annotation set to `true`, with ties broken by name. `None` if
/// there is none.
pub(super) fn newest<T: Resource>(snapshot: &Snapshot, annotation: &str) -> Result<Option<String>, Status> {
    let range = KeyRange::prefix(registry::kind_of::<T>().prefix(None));
    let classes: Result<Vec<T>, Status> =
        snapshot.range(&range).map(|(_, entry)| try_decode(entry)).collect();
    let is_default = |class: &T| {
        let annotations = class.metadata().annotations.as_ref();
        annotations.and_then(|own| own.get(annotation)).is_some_and(|value| value == "true")
    };
    let newest = classes?.into_iter().filter(is_default).max_by(|one, other| {
        let (one, other) = (one.metadata(), other.metadata());
        one.creation_timestamp.cmp(&other.creation_timestamp).then_with(|| other.name.cmp(&one.name))
    });
    Ok(newest.and_then(|class| class.metadata().name.clone()))
}
