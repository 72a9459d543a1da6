//! Finds the images that objects name.
//!
//! The text of every object is searched, so rollout histories, the image IDs in pods' status and custom resources all count.
//! Events and nodes only report on images, and do not count.

use std::collections::HashSet;

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::artifact::CLUSTER_REGISTRY;
use isopod_spec::registry::kind_of;
use k8s_openapi::api::core::v1::{Event, Node};
use memchr::memmem::Finder;

use crate::error::Error;
use crate::reference::{Digest, RepositoryName};
use crate::{Registry, catalog, keys};

#[derive(Default)]
pub(crate) struct Usage {
    digests: HashSet<Digest>,
    /// As `<repository>:<tag>`.
    tags: HashSet<String>,
}

impl Usage {
    fn of(snapshot: &Snapshot) -> Usage {
        let ignored = [keys::ROOT.into(), kind_of::<Event>().prefix(None), kind_of::<Node>().prefix(None)];
        let (mut usage, host) = (Usage::default(), format!("{CLUSTER_REGISTRY}/"));
        let finder = Finder::new(&host);
        for (key, entry) in snapshot.range(&KeyRange::all()) {
            if ignored.iter().any(|prefix: &Vec<u8>| key.starts_with(prefix)) {
                continue;
            }
            usage.digests.extend(catalog::digests(&entry.value));
            for at in finder.find_iter(&entry.value) {
                let rest = entry.value[at + host.len()..].iter().take(512);
                let name = rest.take_while(|byte| byte.is_ascii_alphanumeric() || b"._-/:@".contains(byte));
                let name: String = name.map(|byte| char::from(*byte)).collect();
                if !name.contains('@') {
                    usage.tags.insert(if name.contains(':') { name } else { format!("{name}:latest") });
                }
            }
        }
        usage
    }

    /// Whether an object references the manifest, by its digest or by one of its tags.
    pub(crate) fn names(&self, name: &RepositoryName, digest: &Digest, tags: &[String]) -> bool {
        self.digests.contains(digest)
            || tags.iter().any(|tag| self.tags.contains(&format!("{}:{tag}", name.as_str())))
    }
}

impl Registry {
    /// The latest snapshot, and the images that its objects reference. This reads the whole store, so only one runs at
    /// a time.
    pub(crate) async fn usage(&self) -> Result<(Snapshot, Usage), Error> {
        let turn = self.scanning.clone().lock_owned().await;
        let snapshot = self.catalog.newest().await?;
        let scan = tokio::task::spawn_blocking(move || {
            let usage = Usage::of(&snapshot);
            drop(turn);
            (snapshot, usage)
        });
        scan.await.map_err(|e| Error::internal("find the images in use", &e))
    }
}
