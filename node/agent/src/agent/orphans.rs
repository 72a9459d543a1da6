//! Removes the containers and files that earlier runs left of deleted pods. They are listed before any pod starts, so
//! a new pod's files are never mistaken for them.

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;

use isopod_docker::Docker;
use isopod_node_pod::dirs;
use isopod_node_pod::logs::Logs;
use isopod_node_volumes::Volumes;

/// The orphaned resources to remove.
pub(super) struct Orphans {
    /// UIDs of pods that have resources in Docker.
    in_docker: Vec<String>,
    logs: Vec<PathBuf>,
    /// UIDs of pods that have a volume directory.
    volumes: Vec<String>,
}

impl Orphans {
    /// Lists the resources of pods that are not in `known`. Blocks while it reads two directories.
    pub(super) fn list(
        known: &HashSet<String>,
        docker: Option<&Docker>,
        logs: &Logs,
        volumes: &Volumes,
    ) -> Self {
        Self {
            in_docker: docker.map(|docker| docker.unknown_pods(known)).unwrap_or_default(),
            logs: logs.unknown_folders().inspect_err(warn_files_remain).unwrap_or_default(),
            volumes: volumes.unknown_pods(known).inspect_err(warn_files_remain).unwrap_or_default(),
        }
    }

    /// Removes the containers first: they may still use the files.
    pub(super) async fn remove(self, docker: Option<&Docker>, volumes: Volumes) {
        for uid in &self.in_docker {
            if let Some(docker) = docker
                && let Err(error) = docker.remove_pod(uid).await
            {
                tracing::warn!(%error, "failed to remove orphaned containers");
                break;
            }
        }
        let remove = move || {
            self.logs.iter().try_for_each(|directory| dirs::remove(directory))?;
            self.volumes.iter().try_for_each(|uid| volumes.remove_pod(uid))
        };
        if let Err(error) = tokio::task::spawn_blocking(remove).await.map_err(io::Error::other).flatten() {
            warn_files_remain(&error);
        }
    }
}

fn warn_files_remain(error: &io::Error) {
    tracing::warn!(%error, "failed to remove orphaned pod files");
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use isopod_images::Images;
    use isopod_node_pod::env::Host;
    use isopod_node_pod::logs::PodRef;
    use isopod_node_volumes::Claims;
    use isopod_node_volumes::sources::Sources;

    use super::*;

    /// Volumes with an API client that is never used.
    fn volumes_in(directory: &Path) -> Volumes {
        let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        let client = kube::Client::try_from(config).unwrap();
        let images =
            Images::open(isopod_images::Config::new(directory.join("images")), client.clone()).unwrap();
        let claims = Claims::new(client.clone(), "n", &directory.join("claims"));
        let address = "127.0.0.1".parse().unwrap();
        let host = Host { node_name: "n".into(), address, allocatable: Default::default() };
        Volumes::new(directory.join("volumes"), Sources::new(client), claims, images, host)
    }

    #[tokio::test]
    async fn a_pod_that_comes_while_leftovers_are_removed_keeps_its_files() {
        let directory = tempfile::tempdir().unwrap();
        let (logs, volumes) = (Logs::new(directory.path().join("logs")), volumes_in(directory.path()));
        let pod = |uid: &str| PodRef { namespace: "ns".into(), name: uid.into(), uid: uid.into() };
        let files = |uid: &str| [logs.pod_folder(&pod(uid)), volumes.folder(uid)];
        let make = |uid: &str| files(uid).map(|path| std::fs::create_dir_all(path).unwrap());
        make("gone");
        make("known");
        logs.add_pod(pod("known"));
        let leftovers = Orphans::list(&["known".to_owned()].into(), None, &logs, &volumes);
        make("new");
        leftovers.remove(None, volumes.clone()).await;
        for (uid, is_kept) in [("gone", false), ("known", true), ("new", true)] {
            assert_eq!(files(uid).map(|path| path.exists()), [is_kept; 2], "{uid}");
        }
    }
}
