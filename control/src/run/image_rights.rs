//! The admission plugin that keeps pods from running another namespace's images.

use isopod_auth::{Access, Identity};
use isopod_registry::{Caller as _, Right, check_images};
use isopod_spec::status::Status;
use isopod_storage::admission::imports::pod_spec;
use isopod_storage::admission::{Plugin, Request};

use crate::serve::registry::User;

pub(super) struct ImageRights(pub(super) Access);

impl Plugin for ImageRights {
    fn name(&self) -> &'static str {
        "ImageRights"
    }

    fn validate(&self, request: &Request<'_>) -> Result<(), Status> {
        let Some((_, spec)) = pod_spec(request.object) else { return Ok(()) };
        let old = request.old.and_then(pod_spec).map(|(_, old)| old);
        let may = |right: &Right<'_>| {
            let account =
                spec.service_account_name.as_deref().filter(|name| !name.is_empty()).unwrap_or("default");
            User { access: &self.0, identity: &Identity::service_account(request.namespace, account) }
                .may(right)
        };
        let checked = check_images(request.snapshot, request.namespace, spec, old, &may);
        checked.map_err(|why| Status::forbidden(request.kind, request.object.name(), &why))
    }
}
