//! ComponentStatuses: this member's readiness checks as API objects.

use std::sync::Arc;

use http::StatusCode;
use isopod_spec::core::component_status;
use isopod_spec::resource::{Kind, Object, Typed};
use isopod_spec::status::Status;

use super::call::Call;
use super::create::view;
use super::health::{Check, Probe};
use super::options::ReadAt;
use super::reply::Reply;
use super::resource_metrics::write;
use super::selection::Selection;
use super::{Api, ObjectRef};

/// Lists the checks.
pub(crate) async fn list(api: &Api, kind: &Arc<Kind>, call: &Call) -> Result<Reply, Status> {
    let (view, selection) = (view(kind, call)?, Selection::parse(kind, &call.query)?);
    let snapshot = api.state(ReadAt::Any).await?;
    let mut objects = components(api).await;
    objects.retain(|object| selection.selects(object.as_ref()));
    let written = write(&view, &objects, snapshot.revision())?;
    Ok(Reply::json(StatusCode::OK, written))
}

/// Responds with one check.
pub(crate) async fn get(api: &Api, on: &ObjectRef<'_>, call: &Call) -> Result<Reply, Status> {
    let view = view(on.kind, call)?;
    let found = components(api).await.into_iter().find(|component| component.name() == on.name);
    let found = found.ok_or_else(|| Status::not_found(&**on.kind, on.name))?;
    Ok(Reply::json(StatusCode::OK, view.single(&found.to_stored(), None)?))
}

async fn components(api: &Api) -> Vec<Box<dyn Object>> {
    let mut components: Vec<Box<dyn Object>> = Vec::new();
    for check in Check::of(Probe::Readyz) {
        components.push(Box::new(Typed(component_status::of(check.name(), check.is_healthy(api).await))));
    }
    components
}
