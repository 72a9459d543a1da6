//! Lists repositories, images and referrers, as far as the caller may see them.

use http::{Response, header};
use isopod_raft_store::Snapshot;
use serde_json::{Value, json};

use crate::catalog::{self, Manifest};
use crate::error::Error;
use crate::keys::{self, MANIFESTS};
use crate::manifest::OCI_INDEX;
use crate::owner::Owner;
use crate::reference::{Digest, RepositoryName};
use crate::response::{self, Query};
use crate::rights::{self, Caller, PULL, PUSH};
use crate::usage::Usage;
use crate::{Body, MANIFEST_BYTES_MAX, Registry, replication, runtimes};

/// The repositories from which the caller may pull.
pub(crate) fn visible(snapshot: &Snapshot, caller: &dyn Caller) -> Vec<RepositoryName> {
    let mut names = catalog::repositories(snapshot);
    names.retain(|name| rights::allows(caller, snapshot, PULL, name));
    names
}

/// The name prefix of a repository that the caller creates for a namespace.
pub(crate) fn prefix(snapshot: &Snapshot, caller: &dyn Caller, namespace: &str) -> String {
    let (owner, name) = (Owner::below(snapshot, namespace), format!("{namespace}/*"));
    let may_push = caller.may_request("put", &format!("/v2/{name}"))
        || rights::grants(&|right| caller.may(right), PUSH, &owner, &name);
    if may_push && owner != Owner::Shared { format!("{namespace}/") } else { String::new() }
}

impl Registry {
    /// The digest and the exports of a shared image, for the users of a private namespace: their pods may run the image
    /// although they may not pull it.
    pub(crate) async fn exports(
        &self,
        caller: &dyn Caller,
        query: Query<'_>,
    ) -> Result<Response<Body>, Error> {
        let (snapshot, image) = (self.catalog.newest().await?, query.get("image").unwrap_or_default());
        let (name, reference) = runtimes::parse(&image).ok_or_else(|| Error::name_invalid(&image))?;
        let is_tenant = !prefix(&snapshot, caller, &query.get("namespace").unwrap_or_default()).is_empty();
        let digest = catalog::resolve(&snapshot, &name, &reference)?;
        let manifest = digest.and_then(|digest| catalog::stored(&snapshot, &name, &digest));
        let manifest = manifest.filter(|_| is_tenant && Owner::of(&snapshot, &name) == Owner::Shared);
        let manifest = manifest.ok_or_else(|| rights::refusal(caller, PULL, &name))?;
        let mut config = Value::Null;
        if let Some(Ok(digest)) = manifest.json()["config"]["digest"].as_str().map(Digest::parse)
            && replication::ensure(&self.others, &self.blobs, &name, &digest).await
            && self.blobs.length(&digest).await.is_some_and(|length| length <= MANIFEST_BYTES_MAX as u64)
        {
            let bytes = tokio::fs::read(self.blobs.path(&digest)).await.unwrap_or_default();
            config = serde_json::from_slice(&bytes).unwrap_or_default();
        }
        Ok(response::json(
            &json!({ "digest": manifest.digest.as_str(), "exports": config["component"]["exports"] }),
        ))
    }

    /// Every manifest of one page of repositories.
    pub(crate) async fn images(
        &self,
        caller: &dyn Caller,
        path: &str,
        query: Query<'_>,
    ) -> Result<Response<Body>, Error> {
        let snapshot = self.catalog.newest().await?;
        let names = match query.repository()? {
            Some(name) if rights::allows(caller, &snapshot, PULL, &name) => vec![name],
            Some(name) => return Err(rights::refusal(caller, PULL, &name)),
            None => visible(&snapshot, caller),
        };
        let (names, next) = query.page(path, names, RepositoryName::as_str);
        let usage =
            if query.is_true("usage") && !names.is_empty() { Some(self.usage().await?.1) } else { None };
        let images: Vec<Value> =
            names.iter().flat_map(|name| describe(&snapshot, name, usage.as_ref())).collect();
        Ok(response::page(&json!({ "images": images }), next))
    }
}

/// The manifests of a repository, the newest first.
fn describe(snapshot: &Snapshot, name: &RepositoryName, usage: Option<&Usage>) -> Vec<Value> {
    let (owner, mut tags) = (Owner::of(snapshot, name), catalog::tags_by_digest(snapshot, name));
    let mut manifests = catalog::manifests(snapshot, name);
    manifests.sort_by_key(|manifest| std::cmp::Reverse(manifest.revision));
    let image = |manifest: &Manifest| {
        let (digest, parts) = (&manifest.digest, manifest.parts());
        let tags = tags.remove(digest.as_str()).unwrap_or_default();
        let children =
            parts.children.iter().filter_map(|child| catalog::stored(snapshot, name, &child.digest));
        let blobs = children.flat_map(|child| child.parts().blobs).chain(parts.blobs.iter().cloned());
        let size = blobs.map(|blob| blob.size).fold(0, u64::saturating_add);
        let pushed = catalog::last_push(snapshot, name, manifest)
            .and_then(|push| jiff::Timestamp::from_second(push.at).ok());
        let mut image = json!({
            "repository": name.as_str(),
            "namespace": owner.namespace(),
            "digest": digest.as_str(),
            "tags": tags,
            "mediaType": manifest.media_type,
            "size": size,
            "platform": catalog::platform(snapshot, name, digest),
            "imports": catalog::wants(snapshot, name, digest),
            "pushed": pushed.map(|time| time.to_string()),
        });
        if let Some(usage) = usage {
            image["inUse"] = usage.names(name, digest, &tags).into();
        }
        image
    };
    manifests.iter().map(image).collect()
}

/// The index of the manifests whose subject is the digest, in pages that clients accept as manifests.
pub(crate) fn referrers(
    snapshot: &Snapshot,
    name: &RepositoryName,
    subject: &Digest,
    query: Query<'_>,
) -> Response<Body> {
    let (wanted, last) =
        (query.get("artifactType").filter(|kind| !kind.is_empty()), query.get("last").unwrap_or_default());
    let (mut entries, mut bytes, mut next) = (Vec::<Value>::new(), 0, None);
    for manifest in catalog::mentioning(snapshot, &keys::range(MANIFESTS, name), subject) {
        let content = manifest.json();
        let own_type = content["artifactType"].as_str().filter(|kind| !kind.is_empty());
        let kind = own_type.or(content["config"]["mediaType"].as_str());
        let is_wanted = wanted.is_none() || wanted.as_deref() == kind;
        if content["subject"]["digest"] != subject.as_str()
            || !is_wanted
            || manifest.digest.as_str() <= last.as_str()
        {
            continue;
        }
        let mut entry = json!({ "mediaType": manifest.media_type, "digest": manifest.digest.as_str(), "size": manifest.content.len() });
        if let Some(kind) = kind {
            entry["artifactType"] = kind.into();
        }
        if content["annotations"].is_object() {
            entry["annotations"] = content["annotations"].clone();
        }
        bytes += entry.to_string().len();
        if let Some(previous) = entries.last().filter(|_| bytes > MANIFEST_BYTES_MAX / 2) {
            let path = format!("/v2/{}/referrers/{subject}", name.as_str());
            next = Some(query.continued(&path, previous["digest"].as_str().unwrap_or_default()));
            break;
        }
        entries.push(entry);
    }
    let mut response =
        response::page(&json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries }), next);
    response.headers_mut().insert(header::CONTENT_TYPE, response::text(OCI_INDEX));
    if wanted.is_some() {
        response.headers_mut().insert("oci-filters-applied", response::text("artifactType"));
    }
    response
}

/// One page of a repository's tags.
pub(crate) fn tags(
    snapshot: &Snapshot,
    name: &RepositoryName,
    path: &str,
    query: Query<'_>,
) -> Result<Response<Body>, Error> {
    if !catalog::exists(snapshot, name) {
        return Err(Error::name_unknown(name.as_str()));
    }
    let tags: Vec<String> = catalog::tags(snapshot, name).into_iter().map(|(tag, _)| tag).collect();
    let (tags, next) = query.page(path, tags, String::as_str);
    Ok(response::page(&json!({ "name": name.as_str(), "tags": tags }), next))
}
