//! A request's verb, and its names in RBAC and in metrics.

use http::Method;

use super::call::Call;
use super::route::ResourcePath;
use crate::fairness::RequestClass;

/// A request's RBAC verb.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl Verb {
    /// The verb of a request; `None` if its method is unsupported.
    pub(crate) fn of(path: &ResourcePath, call: &Call) -> Option<Verb> {
        Some(match (&call.method, &path.name) {
            (&Method::GET | &Method::HEAD, Some(_)) => Verb::Get,
            (&Method::GET | &Method::HEAD, None) if call.query.is_set("watch") => Verb::Watch,
            (&Method::GET | &Method::HEAD, None) => Verb::List,
            (&Method::OPTIONS, Some(_)) if path.subresource.as_deref() == Some("proxy") => Verb::Get,
            (&Method::POST, _) => Verb::Create,
            (&Method::PUT, Some(_)) => Verb::Update,
            (&Method::PATCH, Some(_)) => Verb::Patch,
            (&Method::DELETE, Some(_)) => Verb::Delete,
            (&Method::DELETE, None) => Verb::DeleteCollection,
            _ => return None,
        })
    }

    /// The request's class for fair queuing.
    pub(crate) fn share(self) -> RequestClass {
        match self {
            Verb::Get | Verb::List | Verb::Watch => RequestClass::Read,
            Verb::Create | Verb::Update | Verb::Patch | Verb::Delete | Verb::DeleteCollection => {
                RequestClass::Write
            }
        }
    }

    /// The verb's label in metrics.
    pub(crate) fn metric_label(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::List => "LIST",
            Verb::Watch => "WATCH",
            Verb::Create => "POST",
            Verb::Update => "PUT",
            Verb::Patch => "PATCH",
            Verb::Delete => "DELETE",
            Verb::DeleteCollection => "DELETECOLLECTION",
        }
    }

    /// The verb's name in RBAC and discovery.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Watch => "watch",
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Patch => "patch",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
        }
    }
}
