//! Parses a URL path into a route, without consulting the registry or the store.
//!
//! `/api/v1/…` is the core group and `/apis/<group>/<version>/…` any other, followed by
//! `[namespaces/<ns>/]<resource>[/<name>[/<subresource>[/…]]]`. Segments are percent-decoded after splitting, so an
//! encoded slash stays in its segment.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use super::query::Query;

/// The target of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// `/`
    Root,
    /// `/api`
    CoreVersions,
    /// `/apis`
    Groups,
    /// `/apis/<group>`
    Group(String),
    /// `/api/v1`, `/apis/<group>/<version>`
    GroupVersion(String, String),
    /// `/openapi/v3`
    OpenApiIndex,
    /// `/openapi/v3/<api/v1 or apis/group/version>`
    OpenApiDocument(String),
    /// `/openapi/v2`
    OpenApiV2,
    /// An object, a collection or a subresource.
    Resource(ResourcePath),
    /// A valid path outside the Kubernetes API, left to the router of fixed routes.
    Other,
    /// An invalid path.
    Unknown,
}

/// The parts of a resource path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ResourcePath {
    /// API group, empty for core.
    pub(crate) group: String,
    /// API version.
    pub(crate) version: String,
    /// Plural name of the resource.
    pub(crate) resource: String,
    /// Namespace the path is in; `None` for all namespaces and for cluster-scoped resources.
    pub(crate) namespace: Option<String>,
    /// Name of the object; `None` for a collection.
    pub(crate) name: Option<String>,
    /// Subresource.
    pub(crate) subresource: Option<String>,
    /// The segments after the subresource (`proxy` paths).
    pub(crate) rest: Vec<String>,
}

/// Maximum path length; a longer path is not found.
const PATH_BYTES_MAX: usize = 4096;

/// Subresources of a Namespace itself; any other segment after a namespace is a resource inside it.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

/// The first position at which `proxy` can be a subresource: `/api/v1/nodes/<name>/proxy`.
const FIRST_PROXY: usize = 4;

/// Parses a path. A segment with invalid UTF-8, or an empty one in the middle, makes the route unknown.
pub(crate) fn parse(path: &str) -> Route {
    if path.len() > PATH_BYTES_MAX {
        return Route::Unknown;
    }
    let Some(segments) = split(path) else { return Route::Unknown };
    let words: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    match words.as_slice() {
        [] => Route::Root,
        ["openapi", "v2"] => Route::OpenApiV2,
        ["openapi", "v3"] => Route::OpenApiIndex,
        ["openapi", "v3", document @ ..] => Route::OpenApiDocument(document.join("/")),
        ["api"] => Route::CoreVersions,
        ["api", version] => Route::GroupVersion(String::new(), (*version).to_owned()),
        ["api", version, rest @ ..] => resource("", version, rest),
        ["apis"] => Route::Groups,
        ["apis", group] => Route::Group((*group).to_owned()),
        ["apis", group, version] => Route::GroupVersion((*group).to_owned(), (*version).to_owned()),
        ["apis", group, version, rest @ ..] => resource(group, version, rest),
        _ => Route::Other,
    }
}

/// Normalizes legacy request forms: `…/watch/<resource>[/<name>]` is a watch, and an empty namespace means all
/// namespaces.
pub(crate) fn modernize(path: &mut String, query: &mut Query) {
    let slashes = match &**path {
        path if path.starts_with("/api/") => 3,
        path if path.starts_with("/apis/") => 4,
        _ => return,
    };
    let Some(below) = path.match_indices('/').nth(slashes - 1).map(|(at, _)| at + 1) else { return };
    let watches = path[below..].starts_with("watch/");
    if watches {
        path.replace_range(below..below + "watch/".len(), "");
    }
    if path[below..].starts_with("namespaces//") {
        path.replace_range(below..below + "namespaces//".len(), "");
    }
    if !watches {
        return;
    }
    query.set("watch", "true".to_owned());
    if let Route::Resource(ResourcePath { name: Some(name), subresource: None, .. }) = parse(path) {
        path.truncate(path.trim_end_matches('/').rfind('/').unwrap_or(0));
        query.set("fieldSelector", format!("metadata.name={name}"));
    }
}

/// The decoded segments; a trailing slash is ignored. Segments after an object's `proxy` are not validated.
fn split(path: &str) -> Option<Vec<Cow<'_, str>>> {
    let path = path.strip_prefix('/')?;
    let path = path.strip_suffix('/').unwrap_or(path);
    if path.is_empty() {
        return Some(Vec::new());
    }
    let mut is_ours = true;
    path.split('/')
        .enumerate()
        .map(|(at, raw)| {
            let segment = percent_decode_str(raw);
            if !is_ours {
                return Some(segment.decode_utf8_lossy());
            }
            is_ours = at < FIRST_PROXY || raw != "proxy";
            if raw.is_empty() { None } else { segment.decode_utf8().ok() }
        })
        .collect()
}

fn resource(group: &str, version: &str, rest: &[&str]) -> Route {
    let mut path =
        ResourcePath { group: group.to_owned(), version: version.to_owned(), ..ResourcePath::default() };
    let in_namespace = match rest {
        ["namespaces", _] => None,
        ["namespaces", _, word, ..] if NAMESPACE_SUBRESOURCES.contains(word) && group.is_empty() => None,
        ["namespaces", namespace, inside @ ..] => Some((*namespace, inside)),
        _ => None,
    };
    let parts = match in_namespace {
        Some((namespace, inside)) => {
            path.namespace = Some(namespace.to_owned());
            inside
        }
        None => rest,
    };
    let mut parts = parts.iter().map(|part| (*part).to_owned());
    path.resource = parts.next().unwrap_or_default();
    path.name = parts.next();
    path.subresource = parts.next();
    path.rest = parts.collect();
    Route::Resource(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource_of(path: &str) -> ResourcePath {
        match parse(path) {
            Route::Resource(found) => found,
            other => panic!("{path} is {other:?}"),
        }
    }

    /// `group/version resource namespace name subresource`, with `-` for absent parts.
    fn shown(path: &str) -> String {
        let found = resource_of(path);
        let or_dash = |part: Option<String>| part.unwrap_or_else(|| "-".into());
        format!(
            "{}/{} {} {} {} {}",
            found.group,
            found.version,
            found.resource,
            or_dash(found.namespace),
            or_dash(found.name),
            or_dash(found.subresource)
        )
    }

    #[test]
    fn resource_paths_fall_into_their_parts() {
        for (path, expected) in [
            ("/api/v1/pods", "/v1 pods - - -"),
            ("/api/v1/namespaces", "/v1 namespaces - - -"),
            ("/api/v1/namespaces/a", "/v1 namespaces - a -"),
            ("/api/v1/namespaces/a/status", "/v1 namespaces - a status"),
            ("/api/v1/namespaces/a/finalize", "/v1 namespaces - a finalize"),
            ("/api/v1/namespaces/a/pods", "/v1 pods a - -"),
            ("/api/v1/namespaces/a/pods/", "/v1 pods a - -"),
            ("/api/v1/namespaces/a/pods/p", "/v1 pods a p -"),
            ("/api/v1/namespaces/a/pods/p/log", "/v1 pods a p log"),
            ("/api/v1/nodes/n/status", "/v1 nodes - n status"),
            ("/api/v1/nodes/n/proxy/a//%ff/", "/v1 nodes - n proxy"),
            ("/api/v1/namespaces/a/pods/https:p:443/proxy//x", "/v1 pods a https:p:443 proxy"),
            ("/apis/apps/v1/namespaces/a/deployments/d/scale", "apps/v1 deployments a d scale"),
            ("/apis/x.io/v1/namespaces/a/status/s", "x.io/v1 status a s -"),
            (
                "/apis/rbac.authorization.k8s.io/v1/clusterroles/system%3Anode",
                "rbac.authorization.k8s.io/v1 clusterroles - system:node -",
            ),
            ("/api/v1/namespaces/a/pods/x%2Fy", "/v1 pods a x/y -"),
        ] {
            assert_eq!(shown(path), expected, "{path}");
        }
    }

    #[test]
    fn other_paths_name_what_they_should() {
        for (path, expected) in [
            ("/", Route::Root),
            ("/version", Route::Other),
            ("/api", Route::CoreVersions),
            ("/api/v1", Route::GroupVersion(String::new(), "v1".into())),
            ("/apis", Route::Groups),
            ("/apis/apps", Route::Group("apps".into())),
            ("/apis/apps/v1", Route::GroupVersion("apps".into(), "v1".into())),
            ("/openapi/v3", Route::OpenApiIndex),
            ("/openapi/v3/apis/apps/v1", Route::OpenApiDocument("apis/apps/v1".into())),
            ("//api", Route::Unknown),
            ("/api//v1", Route::Unknown),
            ("/api/v1/%ff", Route::Unknown),
            ("api", Route::Unknown),
            ("", Route::Unknown),
        ] {
            assert_eq!(parse(path), expected, "{path}");
        }
    }

    #[test]
    fn a_path_beyond_the_limit_names_nothing() {
        let path = format!("/api/v1/namespaces/{}", "a".repeat(PATH_BYTES_MAX));
        assert_eq!(parse(&path), Route::Unknown);
    }
}
