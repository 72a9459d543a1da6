//! A test fixture: a store with no controller running, for testing one plan at a time.

use isopod_raft_store::{Config, Store};
use isopod_reconcile::cache::View;
use isopod_reconcile::cache::feed::Feed;
use isopod_storage::objects::{Objects, Policy};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

/// A store that holds only the namespace `default` and the objects that the test adds.
pub(crate) struct Fixture {
    pub(crate) objects: Objects,
    _dir: TempDir,
}

impl Fixture {
    pub(crate) async fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let (store, driver) = Store::open(Config::new(dir.path())).await.unwrap();
        tokio::spawn(driver.run(CancellationToken::new()));
        let objects = Objects::new(store, Policy { service_range: "127.43.0.0/16".parse().unwrap() });
        let metadata = ObjectMeta { name: Some("default".into()), ..ObjectMeta::default() };
        objects.create(Namespace { metadata, ..Namespace::default() }).await.unwrap();
        Fixture { objects, _dir: dir }
    }

    /// The controllers' current view.
    pub(crate) async fn view(&self) -> View {
        let mut feed = Feed::new(self.objects.clone());
        let mut batches = feed.subscribe();
        tokio::spawn(feed.run(CancellationToken::new()));
        let whole = batches.recv().await.expect("a feed begins with the whole state");
        (*whole.view).clone()
    }
}
