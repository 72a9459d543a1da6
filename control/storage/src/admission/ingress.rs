//! Sets the default IngressClass on a new Ingress.
//!
//! Follows Kubernetes' `DefaultIngressClass` plugin, and `ValidateIngressCreate` for the legacy class annotation.

use isopod_raft_store::Snapshot;
use isopod_spec::field_error::{FieldErrors, Path};
use isopod_spec::networking::ingress_class::DEFAULT_CLASS;
use isopod_spec::resource::Kind;
use isopod_spec::status::Status;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::default_class;

/// The legacy annotation that predates `spec.ingressClassName`.
const CLASS: &str = "kubernetes.io/ingress.class";

/// Assigns the default class, if there is one, to an Ingress without a class. Rejects an Ingress that names two.
pub(super) fn admit(snapshot: &Snapshot, kind: &Kind, ingress: &mut Ingress) -> Result<(), Status> {
    let spec = ingress.spec.get_or_insert_default();
    let annotated = ingress.metadata.annotations.as_ref().and_then(|own| own.get(CLASS));
    match (annotated, &spec.ingress_class_name) {
        (None, None) => {
            spec.ingress_class_name = default_class::newest::<IngressClass>(snapshot, DEFAULT_CLASS)?
        }
        (Some(annotated), Some(named)) if annotated != named => {
            let (mut errors, annotations) = (FieldErrors::new(), Path::new("annotations"));
            let detail = "must match `ingressClassName` when both are specified";
            errors.invalid(&annotations.child(CLASS), annotated.as_str(), detail);
            let name = ingress.metadata.name.as_deref().unwrap_or_default();
            return Err(Status::invalid(kind, name, &errors));
        }
        _ => {}
    }
    Ok(())
}
