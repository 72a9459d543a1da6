//! Rejects settings of a Namespace that look like a protection but would not be one.

use isopod_routes::annotations::HOSTS;
use isopod_routes::host;
use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::helpers::{annotation, label};
use isopod_spec::resource::{Kind, Object};
use isopod_spec::status::Status;

/// Checks only values that `old` does not have, so that a stored Namespace can still be updated and deleted.
pub(super) fn refuse(kind: &Kind, object: &dyn Object, old: Option<&dyn Object>) -> Result<(), Status> {
    let (meta, old, mut errors) = (object.meta(), old.map(|old| old.meta()), FieldErrors::new());
    let hosts =
        annotation(meta, HOSTS).filter(|new| old.and_then(|old| annotation(old, HOSTS)) != Some(*new));
    // An empty list is a protection: the namespace may use no host.
    if let Some(list) = hosts.filter(|list| !list.is_empty())
        && let Err(why) = host::parse_reservation(list)
    {
        errors.invalid(&Path::new("metadata.annotations").key(HOSTS), list, &why);
    }
    let (key, private) = isopod_registry::PRIVATE_LABEL;
    let registry = label(meta, key).filter(|new| old.and_then(|old| label(old, key)) != Some(*new));
    if let Some(value) = registry.filter(|value| *value != private) {
        errors.not_supported(&Path::new("metadata.labels").key(key), value, &[private]);
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(kind, object.name(), &errors)) }
}
