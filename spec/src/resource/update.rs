//! The internal form of [`Target`], in which a resize is not a scale.

use super::Target;
use crate::schema::MessageRef;

/// The part of an object that an update writes. [`Target`] is released and cannot gain variants.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    Main,
    Status,
    Scale,
    Resize,
    Binding,
    Finalize,
    EphemeralContainers,
    Approval,
}

impl Update {
    /// Converts a target for the kind with this schema.
    pub fn new(target: Target, schema: Option<MessageRef<'_>>) -> Update {
        let is_pod = || schema.is_some_and(|schema| schema.name() == "io.k8s.api.core.v1.Pod");
        match target {
            Target::Main => Update::Main,
            Target::Status => Update::Status,
            Target::Scale if is_pod() => Update::Resize,
            Target::Scale => Update::Scale,
            Target::Binding => Update::Binding,
            Target::Finalize => Update::Finalize,
            Target::EphemeralContainers => Update::EphemeralContainers,
            Target::Approval => Update::Approval,
        }
    }

    /// Converts a target for a pod.
    pub(crate) fn of_pod(target: Target) -> Update {
        if target == Target::RESIZE { Update::Resize } else { Update::new(target, None) }
    }

    /// The name of the subresource; empty for the object itself.
    pub fn subresource(self) -> &'static str {
        match self {
            Update::Main => "",
            Update::Status => "status",
            Update::Scale => "scale",
            Update::Resize => "resize",
            Update::Binding => "binding",
            Update::Finalize => "finalize",
            Update::EphemeralContainers => "ephemeralcontainers",
            Update::Approval => "approval",
        }
    }
}
