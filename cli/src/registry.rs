//! A client of the cluster's own OCI registry, which is served under `/v2/` of the API.

use std::fmt;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, LINK};
use http::{Request, Response, StatusCode, request};
use http_body_util::BodyExt as _;
use isopod_spec::component::{self, World};
use kube::Client;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::artifact::{Artifact, Blob, MANIFEST_TYPE, is_wasm_layer};

/// The host name of that registry in image references.
pub(crate) const HOST: &str = "registry.local";

/// An image in the cluster's registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) repository: String,
    pub(crate) tag: Option<String>,
    pub(crate) digest: Option<String>,
}

impl Reference {
    /// Parses `[registry.local/]NAME[:TAG][@DIGEST]`. Without tag and digest, the tag is `latest`.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Reference> {
        let rest = match text.split_once('/') {
            Some((HOST, rest)) => rest,
            Some((host, _)) if is_host(host) => {
                bail!("{text:?} is not in the cluster's registry: expected {HOST}/<name>:<tag>")
            }
            _ => text,
        };
        let (rest, digest) = rest.split_once('@').map_or((rest, None), |(rest, digest)| (rest, Some(digest)));
        let default_tag = digest.is_none().then_some("latest");
        let (repository, tag) =
            rest.rsplit_once(':').map_or((rest, default_tag), |(name, tag)| (name, Some(tag)));
        // The registry checks the exact grammar; this keeps the parts from changing a request's path.
        let is_word = |word: &str| {
            word.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
                && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let mut words =
            repository.split('/').chain(tag).chain(digest.into_iter().flat_map(|it| it.split(':')));
        ensure!(words.all(is_word), "{text:?} is not an image reference: expected {HOST}/<name>:<tag>");
        Ok(Reference {
            repository: repository.into(),
            tag: tag.map(Into::into),
            digest: digest.map(Into::into),
        })
    }

    fn manifest_path(&self) -> String {
        let version = self.digest.as_deref().or(self.tag.as_deref()).unwrap_or_default();
        format!("/v2/{}/manifests/{version}", self.repository)
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HOST}/{}", self.repository)?;
        self.tag.iter().try_for_each(|tag| write!(f, ":{tag}"))?;
        self.digest.iter().try_for_each(|digest| write!(f, "@{digest}"))
    }
}

/// A manifest as the registry lists it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Image {
    pub(crate) repository: String,
    /// The owner of the repository.
    pub(crate) namespace: Option<String>,
    pub(crate) digest: String,
    pub(crate) tags: Vec<String>,
    pub(crate) size: u64,
    pub(crate) pushed: Option<String>,
    pub(crate) in_use: bool,
    #[serde(flatten)]
    other: serde_json::Map<String, Value>,
}

/// The result of a prune.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Pruned {
    pub(crate) images: Vec<Image>,
    pub(crate) freed_bytes: u64,
    pub(crate) changed_repositories: Vec<String>,
}

/// Whether the first component of an image reference is a registry's host, by Docker's rule.
pub(crate) fn is_host(component: &str) -> bool {
    !component.starts_with('.') && (component.contains(['.', ':']) || component == "localhost")
}

/// Uploads the blobs that the registry lacks, then the manifest.
pub(crate) async fn push(client: &Client, artifact: &Artifact, to: &Reference) -> anyhow::Result<()> {
    let blobs = format!("/v2/{}/blobs", to.repository);
    for Blob { digest, content, .. } in &artifact.blobs {
        if !send(client, Request::head(format!("{blobs}/{digest}")), Bytes::new())
            .await?
            .status()
            .is_success()
        {
            let upload = Request::post(format!("{blobs}/uploads/?digest={digest}"));
            success(
                send(client, upload.header(CONTENT_TYPE, "application/octet-stream"), content.clone())
                    .await?,
            )?;
        }
    }
    let put = Request::put(to.manifest_path()).header(CONTENT_TYPE, MANIFEST_TYPE);
    success(send(client, put, artifact.manifest.content.clone()).await?).map(drop)
}

/// The image's manifest, or `None` if it does not exist.
pub(crate) async fn manifest(client: &Client, image: &Reference) -> anyhow::Result<Option<Blob>> {
    let response = send(client, Request::get(image.manifest_path()), Bytes::new()).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    Ok(Some(Blob::new(MANIFEST_TYPE, success(response)?.into_body())))
}

/// The image's manifest and WebAssembly layers, or `None` if it does not exist.
pub(crate) async fn pull(client: &Client, image: &Reference) -> anyhow::Result<Option<Artifact>> {
    let Some(manifest) = manifest(client, image).await? else { return Ok(None) };
    let parsed: Value = serde_json::from_slice(&manifest.content).context("the manifest is not JSON")?;
    let mut blobs = Vec::new();
    for layer in parsed["layers"].as_array().into_iter().flatten() {
        let [media_type, digest] = ["mediaType", "digest"].map(|key| layer[key].as_str().unwrap_or_default());
        if is_wasm_layer(media_type) || media_type == isopod_spin::MANIFEST_LAYER {
            let content = get(client, &format!("/v2/{}/blobs/{digest}", image.repository)).await?;
            blobs.push(Blob::new(media_type, content.into_body()));
        }
    }
    Artifact::from_parts(manifest, blobs).map(Some)
}

/// Deletes a manifest. The registry removes its blobs once no other manifest uses them.
pub(crate) async fn delete(client: &Client, image: &Reference) -> anyhow::Result<()> {
    success(send(client, Request::delete(image.manifest_path()), Bytes::new()).await?).map(drop)
}

/// Every tag with its digest. A repository without tags appears once, with neither.
pub(crate) async fn list(client: &Client) -> anyhow::Result<Vec<Reference>> {
    let mut images = Vec::new();
    for repository in pages::<String>(client, "/v2/_catalog", "repositories").await? {
        let tags = pages::<String>(client, &format!("/v2/{repository}/tags/list"), "tags").await?;
        let untagged = Reference { repository, tag: None, digest: None };
        images.extend(tags.is_empty().then(|| untagged.clone()));
        for tag in tags {
            let image = Reference { tag: Some(tag), ..untagged.clone() };
            let digest = manifest(client, &image).await?.map(|manifest| manifest.digest);
            images.push(Reference { digest, ..image });
        }
    }
    Ok(images)
}

/// Every manifest that the user may pull. `filter` is empty or further query parameters.
pub(crate) async fn images(client: &Client, filter: &str) -> anyhow::Result<Vec<Image>> {
    pages(client, &format!("/v2/_isopod/images?usage=true{filter}"), "images").await
}

/// Deletes unused manifests.
pub(crate) async fn prune(client: &Client, query: &str) -> anyhow::Result<Pruned> {
    let response =
        success(send(client, Request::post(format!("/v2/_isopod/prune?{query}")), Bytes::new()).await?)?;
    serde_json::from_slice(response.body()).context("the registry's response is malformed")
}

/// The prefix of the repositories that the user creates for a namespace: `<namespace>/` or the empty string.
pub(crate) async fn prefix(client: &Client, namespace: &str) -> anyhow::Result<String> {
    let namespace = percent_encoding::utf8_percent_encode(namespace, percent_encoding::NON_ALPHANUMERIC);
    let response =
        send(client, Request::get(format!("/v2/_isopod/prefix?namespace={namespace}")), Bytes::new()).await?;
    // A member of an earlier release has no such route, and no prefixes.
    if matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) {
        return Ok(String::new());
    }
    let body: Value =
        serde_json::from_slice(success(response)?.body()).context("the registry's response is not JSON")?;
    Ok(body["prefix"].as_str().unwrap_or_default().to_owned())
}

/// The digest of a shared image, and whether it is an HTTP handler. Users of a private namespace may query this for an
/// image that they may run but not pull.
pub(crate) async fn outline(client: &Client, namespace: &str, image: &Reference) -> Option<(String, bool)> {
    let response =
        get(client, &format!("/v2/_isopod/exports?namespace={namespace}&image={image}")).await.ok()?;
    let body: Value = serde_json::from_slice(response.body()).ok()?;
    let exports = body["exports"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let serves_http = component::of_exports(exports).is_some_and(|(world, _)| world == World::Http);
    Some((body["digest"].as_str()?.to_owned(), serves_http))
}

/// The items in `field` of all pages of a listing.
async fn pages<T: serde::de::DeserializeOwned>(
    client: &Client,
    path: &str,
    field: &str,
) -> anyhow::Result<Vec<T>> {
    let (mut items, mut next) = (Vec::new(), Some(path.to_owned()));
    while let Some(path) = next {
        let response = get(client, &path).await?;
        let page: Value =
            serde_json::from_slice(response.body()).context("the registry's list is not JSON")?;
        items.extend(Vec::<T>::deserialize(&page[field]).context("the registry's list is malformed")?);
        let link = response.headers().get(LINK).and_then(|link| link.to_str().ok());
        next = link.and_then(|link| link.split(['<', '>']).nth(1)).map(str::to_owned);
    }
    Ok(items)
}

async fn get(client: &Client, path: &str) -> anyhow::Result<Response<Bytes>> {
    success(send(client, Request::get(path), Bytes::new()).await?)
}

async fn send(client: &Client, request: request::Builder, body: Bytes) -> anyhow::Result<Response<Bytes>> {
    let response = client.send(request.body(body.into())?).await.context("cannot reach the cluster")?;
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

fn success(response: Response<Bytes>) -> anyhow::Result<Response<Bytes>> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let (error, text) = (&body["errors"][0], String::from_utf8_lossy(response.body()));
    ensure!(
        status != StatusCode::NOT_FOUND || error["code"] != "UNSUPPORTED",
        "this member's registry does not support the command: upgrade the cluster"
    );
    bail!("the registry returned {status}: {}", error["message"].as_str().unwrap_or(text.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_name_the_clusters_registry() {
        for (text, expected) in [
            ("registry.local/team/app:v1", "registry.local/team/app:v1"),
            ("team/app", "registry.local/team/app:latest"),
            ("app:v1", "registry.local/app:v1"),
            ("app@sha256:0", "registry.local/app@sha256:0"),
        ] {
            assert_eq!(Reference::parse(text).unwrap().to_string(), expected);
        }
        for invalid in ["", "ghcr.io/app:v1", "localhost/a", "registry.local/", "app:", "a/../b", "a?b", "a@"]
        {
            assert!(Reference::parse(invalid).is_err(), "{invalid}");
        }
    }
}
