//! Inspects, lists, pulls and loads images in the Docker daemon.

use std::fs::File;
use std::future::ready;

use bollard::auth::DockerCredentials;
use bollard::errors::Error as ApiError;
use bollard::query_parameters::{CreateImageOptions, ImportImageOptionsBuilder, ListImagesOptions};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use isopod_images::daemon::{Daemon, Image, PullError, split};
use isopod_images::{CLUSTER_REGISTRY, Login};
use k8s_openapi::api::core::v1::ContainerImage;
use tokio::time::Instant;
use tokio_util::io::ReaderStream;

use crate::pull::{PullMonitor, STALL_TIMEOUT};
use crate::{Docker, DockerError, PING_TIMEOUT, error_message, is_missing};

/// Maximum names per image in a Node's status, as upstream.
const NAMES: usize = 5;

impl Docker {
    /// The image of this name, if the daemon has it.
    pub async fn image(&self, name: &str) -> Result<Option<Image>, DockerError> {
        let found = match self.inner.client.inspect_image(name).await {
            Ok(found) => found,
            Err(error) if is_missing(&error) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let id = found.id.unwrap_or_default();
        // The daemon also finds an image by any prefix of its ID, which would bypass access control for the cluster's
        // images.
        let mut names = found.repo_tags.iter().chain(&found.repo_digests).flatten();
        let is_by_id = id.trim_start_matches("sha256:").starts_with(name.trim_start_matches("sha256:"));
        if is_by_id && names.all(|own| own.starts_with(&format!("{CLUSTER_REGISTRY}/"))) {
            return Ok(None);
        }
        let platform = format!("{}/{}", found.os.unwrap_or_default(), found.architecture.unwrap_or_default());
        let pulled = found.repo_digests.unwrap_or_default().into_iter().next();
        let config = found.config.unwrap_or_default();
        let env = config.env.unwrap_or_default();
        let env = env.iter().filter_map(|pair| pair.split_once('='));
        Ok(Some(Image {
            shown: pulled
                .map_or_else(|| format!("docker://{id}"), |digest| format!("docker-pullable://{digest}")),
            id,
            size: found.size.and_then(|size| u64::try_from(size).ok()).unwrap_or(0),
            entrypoint: config.entrypoint.unwrap_or_default(),
            cmd: config.cmd.unwrap_or_default(),
            env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            user: config.user.unwrap_or_default(),
            platform,
        }))
    }

    /// All named images in the daemon; `None` if it does not respond in time.
    pub async fn images(&self) -> Option<Vec<ContainerImage>> {
        let all = self.inner.client.list_images(None::<ListImagesOptions>);
        let all = tokio::time::timeout(PING_TIMEOUT, all).await.ok()?.ok()?;
        Some(all.into_iter().filter_map(|one| listed(one.repo_tags, one.repo_digests, one.size)).collect())
    }

    /// Pulls an image through the daemon, trying each of `logins` until one is accepted. `on_progress` receives
    /// progress messages during a long pull.
    pub async fn pull(
        &self,
        name: &str,
        logins: &[Login],
        on_progress: impl Fn(String),
    ) -> Result<Image, PullError> {
        let mut logins = logins.iter();
        loop {
            match self.pull_as(name, logins.next(), &on_progress).await {
                // The daemon reports a denial only as text, which differs between registries.
                Err(PullError::Refused(_)) if !logins.as_slice().is_empty() => {}
                other => return other,
            }
        }
    }

    async fn pull_as(
        &self,
        name: &str,
        login: Option<&Login>,
        on_progress: impl Fn(String),
    ) -> Result<Image, PullError> {
        let credentials = login.map(|login| DockerCredentials {
            username: Some(login.user.clone()),
            password: Some(login.password.clone()),
            identitytoken: login.identity_token.clone(),
            ..Default::default()
        });
        let (repository, tag) = split(name);
        let options = CreateImageOptions {
            from_image: Some(repository.to_owned()),
            tag: Some(tag.to_owned()),
            ..Default::default()
        };
        // Dropping the stream closes the connection, which cancels the daemon's pull.
        let mut progress = self.inner.client.create_image(Some(options), None, credentials);
        let mut watch = PullMonitor::new(Instant::now());
        loop {
            let Ok(step) = tokio::time::timeout(STALL_TIMEOUT, progress.next()).await else {
                let silence = STALL_TIMEOUT.as_secs();
                return Err(PullError::Unavailable(format!("no response for {silence} seconds")));
            };
            let Some(step) = step else { break };
            let now = Instant::now();
            watch.observe(&step.map_err(refused)?, self.free_bytes(), now).map_err(PullError::Refused)?;
            watch.progress_message(now).into_iter().for_each(&on_progress);
        }
        self.pulled(name).await
    }

    /// Free space on the daemon's disk; unlimited if it cannot be determined.
    fn free_bytes(&self) -> u64 {
        let disk = rustix::fs::statvfs(&self.inner.data);
        disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Loads an image in `docker save` format into the daemon.
    pub async fn load(
        &self,
        name: &str,
        archive: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Image, PullError> {
        let options = ImportImageOptionsBuilder::default().quiet(true).build();
        let body = bollard::body_stream(archive);
        let mut progress = self.inner.client.import_image(options, body, None);
        while let Some(step) = progress.next().await {
            step.map_err(refused)?;
        }
        self.pulled(name).await
    }

    async fn pulled(&self, name: &str) -> Result<Image, PullError> {
        let image = self.image(name).await.map_err(|error| PullError::Refused(error.to_string()))?;
        image.ok_or_else(|| {
            PullError::Refused(format!("the Docker daemon pulled {name}, but does not have it"))
        })
    }

    /// The machine's architecture, as a `GOARCH` value.
    pub fn architecture(&self) -> &str {
        &self.inner.architecture
    }
}

impl Daemon for Docker {
    fn runs_on(&self) -> &str {
        self.architecture()
    }

    async fn has(&self, name: &str) -> Option<Image> {
        self.image(name).await.ok().flatten()
    }

    async fn take(&self, name: &str, tar: File) -> Result<Image, PullError> {
        let pieces = ReaderStream::with_capacity(tokio::fs::File::from_std(tar), 256 * 1024);
        // The daemon rejects a truncated archive.
        let pieces = pieces.take_while(|piece| ready(piece.is_ok())).filter_map(|piece| ready(piece.ok()));
        self.load(name, pieces).await
    }
}

/// Converts an image for a Node's status. Tags come first, since pods refer to those; the daemon's order is not stable.
fn listed(mut tags: Vec<String>, mut digests: Vec<String>, size: i64) -> Option<ContainerImage> {
    tags.sort_unstable();
    digests.sort_unstable();
    let names = tags.into_iter().chain(digests).filter(|name| !name.starts_with("<none>"));
    let names: Vec<_> = names.take(NAMES).collect();
    (!names.is_empty()).then_some(ContainerImage { names: Some(names), size_bytes: Some(size) })
}

fn refused(error: ApiError) -> PullError {
    let text = error_message(&error);
    let text = match &error {
        // Errors during a pull arrive in the progress stream.
        ApiError::DockerStreamError { error } => error.clone(),
        _ => text,
    };
    // The daemon reports the cause only as text.
    let unavailable =
        ["connection refused", "no such host", "i/o timeout", "Client.Timeout", "TLS handshake timeout"];
    if unavailable.iter().any(|word| text.contains(word)) {
        PullError::Unavailable(text)
    } else {
        PullError::Refused(text)
    }
}

#[cfg(test)]
mod tests {
    use isopod_images::daemon::loaded_name;

    use super::*;

    #[test]
    fn an_image_is_listed_by_a_few_names_in_one_order() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        for (tags, digests, want) in [
            ("b:1 a:1", "a@0", Some("a:1 b:1 a@0")),
            ("a:6 a:5 a:4 a:3 a:2 a:1", "a@0", Some("a:1 a:2 a:3 a:4 a:5")),
            ("<none>:<none>", "<none>@<none>", None),
            ("", "", None),
        ] {
            let names = listed(words(tags), words(digests), 7).and_then(|image| image.names);
            assert_eq!(names, want.map(words));
        }
    }

    #[test]
    fn names_are_split_from_tags() {
        for (name, want) in [
            ("nginx", ("nginx", "latest")),
            ("nginx:1", ("nginx", "1")),
            ("localhost:5000/a", ("localhost:5000/a", "latest")),
            ("localhost:5000/a:b", ("localhost:5000/a", "b")),
            ("a/b@sha256:0", ("a/b", "sha256:0")),
        ] {
            assert_eq!(split(name), want, "{name}");
        }
    }

    #[test]
    fn what_is_loaded_always_has_a_tag() {
        for (name, want) in [
            ("registry.local/a", "registry.local/a:latest"),
            ("registry.local/a:v1", "registry.local/a:v1"),
            ("registry.local/a:sha256-0", "registry.local/a:_sha256-0"),
            ("registry.local/a:_sha256-0", "registry.local/a:__sha256-0"),
            ("registry.local/a@sha256:0", "registry.local/a:sha256-0"),
            ("registry.local/a:v1@sha256:0", "registry.local/a:sha256-0"),
        ] {
            assert_eq!(loaded_name(name), want);
        }
    }
}
