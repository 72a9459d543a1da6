//! The attributes of a request that authorization decides on.

use http::Method;

/// A request's attributes, as in Kubernetes' authorization API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attributes<'a> {
    /// An API object or collection.
    Resource(ResourceAttributes<'a>),
    /// Any other path.
    Path {
        /// HTTP method in lower case.
        verb: &'a str,
        /// The path.
        path: &'a str,
    },
}

impl Attributes<'_> {
    /// Whether the request may grant permissions: a write of a role or a binding.
    pub(crate) fn grants_permissions(&self) -> bool {
        matches!(
            self,
            Attributes::Resource(ResourceAttributes { verb: "create" | "update" | "patch", group, .. })
                if *group == isopod_spec::rbac::GROUP
        )
    }
}

/// The verb and target of a resource request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceAttributes<'a> {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`, or a verb that exists only in
    /// RBAC rules (`bind`, `escalate`, `impersonate`).
    pub verb: &'a str,
    /// API group, empty for core.
    pub group: &'a str,
    /// Plural resource name.
    pub resource: &'a str,
    /// Subresource, or empty.
    pub subresource: &'a str,
    /// Namespace, or empty.
    pub namespace: &'a str,
    /// Object name, or empty.
    pub name: &'a str,
    /// The node to whose pods a list or watch is narrowed, or empty.
    pub of_node: &'a str,
    /// Whether the response contains only metadata.
    pub metadata_only: bool,
}

/// The API group under which RBAC rules refer to the routes below [`PREFIX`].
pub const GROUP: &str = "isopod.dev";

/// The prefix of Isopod's own API routes.
pub const PREFIX: &str = "/isopod/v1/";

/// Maps a request to RBAC attributes: `<resource>/<name>/<subresource>` of the group `isopod.dev`. These routes are not
/// non-resource URLs, because a role that allows all URLs is assumed to expose no secrets, and a snapshot contains
/// everything.
pub fn of_isopod_path<'a>(method: &Method, path: &'a str) -> ResourceAttributes<'a> {
    let mut words = path.strip_prefix(PREFIX).unwrap_or(path).splitn(3, '/');
    let mut word = || words.next().unwrap_or_default();
    let verb = match *method {
        Method::GET => "get",
        Method::DELETE => "delete",
        _ => "create",
    };
    let (resource, name, subresource) = (word(), word(), word());
    ResourceAttributes { verb, group: GROUP, resource, name, subresource, ..ResourceAttributes::default() }
}
