//! Authentication and authorization reviews: kinds that are processed immediately and never stored.
//!
//! Their types are upstream's; the API server computes the responses.

use k8s_openapi::Resource;
use k8s_openapi::api::authentication::v1::{SelfSubjectReview, TokenReview};
use k8s_openapi::api::authorization::v1::{
    LocalSubjectAccessReview, SelfSubjectAccessReview, SelfSubjectRulesReview, SubjectAccessReview,
};
use serde::de::Error as _;

use crate::resource::{Codec, Declaration, Kind, KnownScope, Object, Question};

/// The kinds, sorted by group.
pub(crate) fn kinds() -> [Kind; 6] {
    [
        kind::<SelfSubjectReview>(Question::OwnIdentity),
        kind::<TokenReview>(Question::Token),
        kind::<LocalSubjectAccessReview>(Question::LocalAccess),
        kind::<SelfSubjectAccessReview>(Question::OwnAccess),
        kind::<SelfSubjectRulesReview>(Question::OwnRules),
        kind::<SubjectAccessReview>(Question::Access),
    ]
}

/// A kind whose objects are accepted but not stored.
pub(crate) fn kind<T>(question: Question) -> Kind
where
    T: Resource,
    T::Scope: KnownScope,
{
    Kind::new(Declaration::of_review::<T>(question), Vec::new(), Vec::new(), Box::new(Unstored))
}

/// There are no objects to read.
struct Unstored;

impl Codec for Unstored {
    fn decode(&self, _json: &[u8]) -> Result<Box<dyn Object>, serde_json::Error> {
        Err(serde_json::Error::custom("objects of this kind are not stored"))
    }
}
