//! Tracks `managedFields` on writes and includes them in the stored form.
//!
//! The rules are in [`isopod_spec::managed`]. They are dropped if they would make the object too large to store.

use bytes::Bytes;
use isopod_spec::managed::{self, Writer};
use isopod_spec::resource::{self, Kind, Object, Target};
use isopod_spec::status::Status;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use k8s_openapi::jiff::Timestamp;

use super::{OBJECT_BYTES_MAX, Objects};

/// How a write changes field ownership.
#[derive(Debug, Clone)]
pub(crate) enum Ownership {
    /// Its manager owns the fields that it changed.
    Updated,
    /// As server-side apply has decided: `managedFields`, as JSON.
    Applied(Option<String>),
}

/// The stored object at the start of an attempt.
pub(super) struct Stored<'a> {
    /// Its managed fields.
    pub(super) managed: Option<&'a str>,
    /// The rest.
    pub(super) plain: &'a [u8],
}

impl Objects {
    /// The field manager for this handle's writes to objects of `kind`.
    pub(crate) fn writer<'a>(&'a self, kind: &'a Kind, target: Target) -> Writer<'a> {
        Writer {
            manager: &self.manager,
            api_version: kind.api_version(),
            target,
            has_status: kind.has_status(),
            schema: kind.message(),
            now: Timestamp::now(),
        }
    }

    /// The managed fields of a new object, from the object as the client sent it. Fields that the server adds have no
    /// owner.
    pub(super) fn managed_fields_of_new(
        &self,
        kind: &Kind,
        object: &dyn Object,
        ownership: &Ownership,
    ) -> Option<String> {
        match ownership {
            Ownership::Applied(managed) => managed.clone(),
            Ownership::Updated => {
                let plain = object.to_stored();
                let shown = kind.served(&plain);
                managed::after_create(
                    &self.writer(kind, Target::Main),
                    text(shown.as_deref().unwrap_or(&plain)),
                )
            }
        }
    }
}

/// The parts of an updated object as the client sent them, where they differ from what will be stored.
pub(super) struct Sent {
    /// Its managed fields.
    managed: Option<Vec<ManagedFieldsEntry>>,
    /// The object with its defaults, for kinds to which the server assigns values.
    wanted: Option<Box<dyn Object>>,
}

impl Sent {
    /// Extracts them from an object that is not yet prepared.
    pub(super) fn take(kind: &Kind, object: &mut dyn Object, target: Target) -> Sent {
        let managed = object.meta_mut().managed_fields.take();
        let mut wanted = (target == Target::Main && kind.is_given_values).then(|| object.boxed_clone());
        wanted.iter_mut().for_each(|wanted| wanted.set_defaults());
        Sent { managed, wanted }
    }

    /// The stored form of the client's part of the object; `None` if that is all of `prepared`.
    fn own_part(&mut self, prepared: &dyn Object) -> Option<Vec<u8>> {
        let wanted = self.wanted.as_mut()?;
        wanted.meta_mut().clone_from(prepared.meta());
        Some(wanted.to_stored())
    }
}

/// The managed fields of an updated object, which is given with its stored form.
pub(super) fn managed_fields_of_changed(
    writer: &Writer<'_>,
    kind: &Kind,
    mut sent: Sent,
    ownership: &Ownership,
    stored: &Stored<'_>,
    (object, plain): (&dyn Object, &[u8]),
) -> Option<String> {
    let account = match ownership {
        Ownership::Applied(managed) => managed.clone(),
        Ownership::Updated => {
            let own = sent.own_part(object);
            let own = own.as_deref().unwrap_or(plain);
            let (old, new) = (kind.served(stored.plain), kind.served(own));
            let old = text(old.as_deref().unwrap_or(stored.plain));
            let new = text(new.as_deref().unwrap_or(own));
            managed::after_update(writer, stored.managed, sent.managed.as_deref(), old, new).map(Into::into)
        }
    };
    let stands = plain == stored.plain && managed::same_but_for_times(stored.managed, account.as_deref());
    if stands { stored.managed.map(str::to_owned) } else { account }
}

fn text(json: &[u8]) -> &str {
    std::str::from_utf8(json).expect("stored objects are JSON that this program wrote")
}

/// The stored form of an object with its managed fields; 413 if the object exceeds the size limit.
pub(super) fn with_managed_fields(plain: Vec<u8>, account: Option<&str>) -> Result<Bytes, Status> {
    if plain.len() > OBJECT_BYTES_MAX {
        return Err(Status::too_large(OBJECT_BYTES_MAX));
    }
    let fits = |account: &&str| plain.len() + account.len() + 64 <= OBJECT_BYTES_MAX;
    let account = account.filter(fits);
    Ok(resource::join(plain, account).into())
}
