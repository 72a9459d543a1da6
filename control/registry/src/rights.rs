//! Decides who may pull, push and delete in a repository, and which pods may run its images.
//!
//! Two kinds of RBAC rule grant access: one for the request's path, and one for the resource `repositories` of the group
//! `isopod.dev` in the namespace that owns the repository.

use http::Method;
use isopod_raft_store::Snapshot;
use isopod_spec::artifact::CLUSTER_REGISTRY;
use k8s_openapi::api::core::v1::PodSpec;

use crate::catalog;
use crate::error::Error;
use crate::owner::Owner;
use crate::reference::RepositoryName;

/// The resource of the group `isopod.dev` by which roles name repositories.
pub const RESOURCE: &str = "repositories";

pub(crate) const PULL: &str = "pull";
pub(crate) const PUSH: &str = "push";
pub(crate) const DELETE: &str = "delete";

/// An RBAC check on [`RESOURCE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Right<'a> {
    /// `pull`, `push` or `delete`.
    pub verb: &'a str,
    /// The repository's owner; empty for a shared repository.
    pub namespace: &'a str,
    /// The repository, or one of its prefixes as `team/*`; empty for all repositories.
    pub name: &'a str,
}

/// The authenticated sender of a request.
pub trait Caller: Send + Sync {
    /// The user's name; `None` without credentials.
    fn user(&self) -> Option<&str>;

    /// Whether a rule for non-resource URLs allows the HTTP method, in lower case, on the path.
    fn may_request(&self, method: &str, path: &str) -> bool;

    /// Whether a rule for [`RESOURCE`] grants the right.
    fn may(&self, right: &Right<'_>) -> bool;
}

/// A caller with all rights.
pub(crate) struct Administrator;

impl Caller for Administrator {
    fn user(&self) -> Option<&str> {
        Some("system:isopod")
    }

    fn may_request(&self, _: &str, _: &str) -> bool {
        true
    }

    fn may(&self, _: &Right<'_>) -> bool {
        true
    }
}

/// Whether the caller may read and write all repositories. Only such callers can access a blob by its digest alone;
/// nodes cannot, since pod authors control what they fetch.
pub(crate) fn is_unrestricted(caller: &dyn Caller) -> bool {
    let everywhere = |method, verb| {
        caller.may_request(method, "/v2/*") || caller.may(&Right { verb, namespace: "", name: "" })
    };
    everywhere("get", PULL) && everywhere("put", PUSH)
}

/// Whether a rule grants the verb on the repository or on one of its prefixes.
pub(crate) fn grants(may: &dyn Fn(&Right<'_>) -> bool, verb: &str, owner: &Owner, name: &str) -> bool {
    let namespace = owner.namespace().unwrap_or_default();
    let mut prefixes = name.match_indices('/').map(|(at, _)| format!("{}/*", &name[..at]));
    may(&Right { verb, namespace, name })
        || prefixes.any(|prefix| may(&Right { verb, namespace, name: &prefix }))
}

/// Whether the caller may pull from, or delete in, a whole repository by either kind of rule.
pub(crate) fn allows(caller: &dyn Caller, snapshot: &Snapshot, verb: &str, name: &RepositoryName) -> bool {
    let method = if verb == DELETE { "delete" } else { "get" };
    caller.may_request(method, &format!("/v2/{}/*", name.as_str()))
        || grants(&|right| caller.may(right), verb, &Owner::of(snapshot, name), name.as_str())
}

/// Whether a rule for [`RESOURCE`] allows a request that needs the verb. Pushing clients use HEAD to check what exists.
pub(crate) fn allows_request(
    caller: &dyn Caller,
    owner: &Owner,
    (method, verb): (&Method, &str),
    name: &RepositoryName,
) -> bool {
    let has = |verb| grants(&|right| caller.may(right), verb, owner, name.as_str());
    has(verb) || (method == Method::HEAD && has(PUSH))
}

/// The refusal. It is the same whether or not the repository exists.
pub(crate) fn refusal(caller: &dyn Caller, verb: &str, name: &RepositoryName) -> Error {
    let Some(user) = caller.user() else { return Error::unauthorized() };
    Error::denied(&format!(
        "User \"{user}\" cannot {verb} repository \"{}\": that needs the verb \"{verb}\" on the resource \"{RESOURCE}\" in API group \
         \"isopod.dev\". A private namespace's repositories are named <namespace>/<name>",
        name.as_str()
    ))
}

/// Refuses a pod or pod template that names an image which is not available to its namespace. `may` checks the rights
/// of the pod's service account. Images that `old` names too are not checked again. The error is the clause after "is
/// forbidden: ".
pub fn check_images(
    snapshot: &Snapshot,
    namespace: &str,
    spec: &PodSpec,
    old: Option<&PodSpec>,
    may: &dyn Fn(&Right<'_>) -> bool,
) -> Result<(), String> {
    for image in images(spec) {
        let Some(name) = repository(image).filter(|name| name.as_str().contains('/')) else { continue };
        if old.is_some_and(|old| images(old).any(|before| before == image)) {
            continue;
        }
        let owner = Owner::of(snapshot, &name);
        let is_available = match &owner {
            // A private namespace must not claim in advance a name that a later namespace will own.
            Owner::Shared => {
                catalog::exists(snapshot, &name) || Owner::below(snapshot, namespace) == Owner::Shared
            }
            _ => owner.namespace() == Some(namespace),
        };
        if !is_available && !grants(may, PULL, &owner, name.as_str()) {
            return Err(format!(
                "image {image:?} is not available to namespace {namespace:?}: the repository does not exist, or it belongs to \
                 another namespace and the pod's service account may not pull it"
            ));
        }
    }
    Ok(())
}

fn images(spec: &PodSpec) -> impl Iterator<Item = &str> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|container| container.image.as_deref());
    let volumes = spec.volumes.iter().flatten().map(|volume| volume.image.as_ref()?.reference.as_deref());
    containers.map(|container| container.image.as_deref()).chain(ephemeral).chain(volumes).flatten()
}

/// The repository of an image in this registry, whatever follows it.
fn repository(image: &str) -> Option<RepositoryName> {
    let rest = image.strip_prefix(CLUSTER_REGISTRY)?.strip_prefix('/')?;
    RepositoryName::parse(rest.split([':', '@']).next()?).ok()
}
