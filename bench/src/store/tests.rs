//! The benchmark's client against its server, with a real store.

use std::time::{Duration, Instant};

use isopod_raft_store::{Config, Store};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::load::{self, Operation, Window};
use super::service;

#[tokio::test(flavor = "multi_thread")]
async fn every_request_that_a_load_counts_reached_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let (store, driver) = Store::open(Config::new(directory.path())).await.unwrap();
    let stop = CancellationToken::new();
    let driver = tokio::spawn(driver.run(stop.clone()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(service::serve(listener, store.clone()));

    let client = Client::connect(address).await.unwrap();
    assert_eq!(client.get("/a").await.unwrap(), None);
    client.put("/a", b"1").await.unwrap();
    assert_eq!(client.get("/a").await.unwrap().as_deref(), Some(&b"1"[..]));
    let status = client.status().await.unwrap();
    assert_eq!((status.member_id(), status.leader), (1, 1));
    let error = client.move_leader(2).await.expect_err("no such member");
    assert!(format!("{error:#}").contains("status 14"), "{error:#}");

    let (revision, now) = (store.snapshot().revision(), Instant::now());
    let window = Window { begin: now, end: now + Duration::from_millis(300) };
    let puts = load::run(address, 23, Operation::Put, window).await.unwrap();
    assert!(puts.completed >= 23);
    assert_eq!(store.snapshot().revision().0, revision.0 + puts.completed);
    load::fill(address, 20, 50, b"object").await.unwrap();
    assert_eq!(store.snapshot().revision().0, revision.0 + puts.completed + 50);
    assert!(store.snapshot().get(b"/objects/49").is_some());

    server.abort();
    stop.cancel();
    driver.await.unwrap().unwrap();
}
