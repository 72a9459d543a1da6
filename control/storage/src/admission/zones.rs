//! Rejects CronJobs with an unknown time zone. This is the only admission check that reads the host (its zoneinfo).

use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::resource::{Kind, Object};
use isopod_spec::status::Status;
use k8s_openapi::api::batch::v1::CronJob;

use crate::time_zones::is_unknown_zone;

/// Rejects a changed time zone that this machine's zoneinfo lacks. Without any zoneinfo, nothing is rejected.
pub(super) fn refuse(kind: &Kind, object: &dyn Object, old: Option<&dyn Object>) -> Result<(), Status> {
    let zone = |job: &CronJob| job.spec.time_zone.clone();
    let had = old.and_then(|old| old.get::<CronJob>()).and_then(zone);
    let wanted = object.get::<CronJob>().and_then(zone).filter(|wanted| had.as_ref() != Some(wanted));
    match wanted.filter(|wanted| is_unknown_zone(wanted)) {
        None => Ok(()),
        Some(wanted) => {
            let mut errors = FieldErrors::new();
            errors.invalid(
                &Path::new("spec").child("timeZone"),
                &wanted,
                &format!("unknown time zone {wanted}"),
            );
            Err(Status::invalid(kind, object.name(), &errors))
        }
    }
}
