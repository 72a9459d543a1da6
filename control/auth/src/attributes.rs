//! The attributes of a request that authorization decides on.

use http::Method;

/// What a request wants to do, in the words of Kubernetes' authorization API.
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
    /// Whether it may give somebody rights: a write of a role or of a binding.
    pub(crate) fn hands_on_rights(&self) -> bool {
        matches!(
            self,
            Attributes::Resource(ResourceAttributes { verb: "create" | "update" | "patch", group, .. })
                if *group == isopod_spec::rbac::GROUP
        )
    }
}

/// What is done with which objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResourceAttributes<'a> {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`, or a verb that only rules
    /// know (`bind`, `escalate`, `impersonate`).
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
    /// Only metadata is answered with.
    pub metadata_only: bool,
}

/// The API group by which roles name the routes below [`PREFIX`].
pub const GROUP: &str = "isopod.dev";

/// The prefix of Isopod's own API routes.
pub const PREFIX: &str = "/isopod/v1/";

/// What a request asks, as roles name it: `<resource>/<name>/<subresource>` of the group `isopod.dev`. These are no paths to
/// roles, since one that allows all paths is taken to allow nothing secret, and a snapshot holds everything.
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
