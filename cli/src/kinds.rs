//! Resolves kind names and builds API paths.
//!
//! Built-in kinds are known without a request; others are found through API discovery.

use anyhow::{Context as _, bail};
use isopod_spec::registry;
use isopod_spec::resource::Resource;
use kube::Client;
use kube::core::discovery::v2::APIResourceDiscovery;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// A kind in one version, built in or custom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    /// `apps/v1`; `v1` for the core group.
    pub(crate) api_version: String,
    /// `Deployment`.
    pub(crate) kind: String,
    /// `deployments`.
    pub(crate) plural: String,
    /// `deployment`.
    pub(crate) singular: String,
    pub(crate) namespaced: bool,
    /// `deploy`.
    short_names: Vec<String>,
    /// `all`.
    categories: Vec<String>,
}

impl From<&isopod_spec::resource::Kind> for Kind {
    fn from(kind: &isopod_spec::resource::Kind) -> Kind {
        Kind {
            api_version: kind.api_version().to_owned(),
            kind: kind.kind.clone(),
            plural: kind.plural.clone(),
            singular: kind.singular.clone(),
            namespaced: kind.namespaced(),
            short_names: kind.short_names.clone(),
            categories: kind.categories.clone(),
        }
    }
}

impl Kind {
    /// A built-in kind.
    pub(crate) fn of<T: Resource>() -> Kind {
        registry::kind_of::<T>().as_ref().into()
    }

    /// The kind that a manifest or an owner reference names.
    pub(crate) async fn named(client: &Client, api_version: &str, kind: &str) -> anyhow::Result<Kind> {
        if let Some(known) = registry::builtin().by_kind(api_version, kind) {
            return Ok(known.as_ref().into());
        }
        let mut served = served(client).await?;
        served.retain(|served| served.kind.eq_ignore_ascii_case(kind));
        match served.iter().find(|served| served.api_version == api_version && served.kind == kind) {
            Some(found) => Ok(found.clone()),
            None => Err(NotServed { api_version: api_version.into(), kind: kind.into(), served }.into()),
        }
    }

    /// Resolves a command-line word: a plural, singular or short name, with or without its group
    /// (`deployments.apps`), or a category (`all`). Only a category gives several kinds.
    pub(crate) async fn resolve(client: &Client, word: &str) -> anyhow::Result<Vec<Kind>> {
        if let Some(known) = registry::builtin().by_typed_name(word) {
            return Ok(vec![known.as_ref().into()]);
        }
        let mut served = served(client).await?;
        // Discovery lists the versions of a group in the order of preference.
        let mut seen = std::collections::HashSet::new();
        served.retain(|kind| seen.insert((kind.group().to_owned(), kind.plural.clone())));
        let mut matches: Vec<Kind> = served.iter().filter(|kind| kind.is_called(word)).cloned().collect();
        if matches.len() > 1 {
            let names: Vec<_> =
                matches.iter().map(|kind| format!("{}.{}", kind.plural, kind.group())).collect();
            bail!("{word:?} is ambiguous: use {}", names.join(" or "));
        }
        if matches.is_empty() {
            matches
                .extend(served.iter().filter(|kind| kind.categories.iter().any(|own| own == word)).cloned());
        }
        if matches.is_empty() {
            let mut names: Vec<&str> = served.iter().map(|kind| kind.plural.as_str()).collect();
            names.sort_unstable();
            names.dedup();
            bail!("unknown resource type {word:?}; the cluster serves {}", names.join(", "));
        }
        Ok(matches)
    }

    fn is_called(&self, word: &str) -> bool {
        let (name, group) = word.split_once('.').unwrap_or((word, self.group()));
        let mut names = [&self.plural, &self.singular, &self.kind].into_iter().chain(&self.short_names);
        group == self.group() && names.any(|known| known.eq_ignore_ascii_case(name))
    }

    fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    /// The API path of its objects in a namespace; `None` is all namespaces.
    pub(crate) fn collection(&self, namespace: Option<&str>) -> String {
        let Kind { api_version, plural, .. } = self;
        let root = if self.group().is_empty() { "api" } else { "apis" };
        match namespace.filter(|_| self.namespaced) {
            Some(namespace) => format!("/{root}/{api_version}/namespaces/{}/{plural}", escape(namespace)),
            None => format!("/{root}/{api_version}/{plural}"),
        }
    }

    /// The API path of one object.
    pub(crate) fn object(&self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(Some(namespace)), escape(name))
    }
}

/// The error for a kind that the cluster does not serve in the requested version.
#[derive(Debug)]
pub(crate) struct NotServed {
    api_version: String,
    kind: String,
    /// The versions in which the cluster does serve that kind.
    served: Vec<Kind>,
}

impl std::fmt::Display for NotServed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the cluster does not serve {} {}; ", self.api_version, self.kind)?;
        match self.served.first() {
            Some(other) => write!(f, "it serves {} {}", other.api_version, other.kind),
            None => write!(f, "a custom kind needs its CustomResourceDefinition first"),
        }
    }
}

impl std::error::Error for NotServed {}

/// Every version of every kind that the cluster serves.
async fn served(client: &Client) -> anyhow::Result<Vec<Kind>> {
    let lists =
        tokio::try_join!(client.list_core_api_versions_aggregated(), client.list_api_groups_aggregated());
    let (core, others) = lists.context("API discovery failed")?;
    let mut kinds = Vec::new();
    for group in core.items.into_iter().chain(others.items) {
        let name = group.metadata.and_then(|metadata| metadata.name).unwrap_or_default();
        for version in group.versions {
            let api_version = format!("{name}/{}", version.version.unwrap_or_default());
            let api_version = api_version.trim_start_matches('/');
            kinds.extend(version.resources.into_iter().filter_map(|found| discovered(api_version, found)));
        }
    }
    Ok(kinds)
}

fn discovered(api_version: &str, resource: APIResourceDiscovery) -> Option<Kind> {
    let kind = resource.response_kind?.kind?;
    Some(Kind {
        api_version: api_version.to_owned(),
        plural: resource.resource?,
        singular: resource.singular_resource.unwrap_or_else(|| kind.to_lowercase()),
        namespaced: resource.scope? == "Namespaced",
        short_names: resource.short_names,
        categories: resource.categories,
        kind,
    })
}

/// Escapes a path segment or a query value.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;
    use k8s_openapi::api::core::v1::{Node, Pod};

    use super::*;

    #[test]
    fn paths_escape_what_a_person_typed() {
        let pods = Kind::of::<Pod>();
        assert_eq!(pods.object("a", "x/../y"), "/api/v1/namespaces/a/pods/x%2F%2E%2E%2Fy");
        assert_eq!(pods.collection(None), "/api/v1/pods");
        assert_eq!(Kind::of::<Node>().collection(Some("a")), "/api/v1/nodes");
        assert_eq!(Kind::of::<Deployment>().collection(None), "/apis/apps/v1/deployments");
    }

    #[test]
    fn a_kind_matches_all_its_names_in_its_own_group() {
        let deployments = Kind::of::<Deployment>();
        for word in ["deployments", "Deployment", "deploy", "deploy.apps"] {
            assert!(deployments.is_called(word), "{word}");
        }
        for word in ["deployments.batch", "deployments.", "apps", "all", ""] {
            assert!(!deployments.is_called(word), "{word}");
        }
    }
}
