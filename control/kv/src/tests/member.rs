//! One member's control store and key-value group, in a temporary directory.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use isopod_auth::tls::{self, RenewingCertificate};
use isopod_auth::{CertificateAuthority, ca};
use isopod_cluster::peers::Peers;
use isopod_raft_store::{MemberId, Op, Store, Timing, Txn};
use isopod_spec::key_value::{
    self, Read, ReadRequest, ReadResponse, ReadResult, RequestId, StoreList, Write, WriteRequest,
    WriteResponse, WriteResult,
};
use k8s_openapi::ByteString;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::supervisor::State;
use crate::{Config, KeyValue, Route};

pub(super) struct Member {
    pub(super) control: Store,
    api: KeyValue,
    stop: CancellationToken,
    task: JoinHandle<()>,
    directory: TempDir,
}

pub(super) fn set(key: &str, value: &str) -> Write {
    Write::Set(vec![(key.into(), ByteString(value.into()))])
}

pub(super) fn increment(key: &str, delta: i64) -> Write {
    Write::Increment { key: key.into(), delta }
}

pub(super) async fn eventually(condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the condition holds in time");
}

impl Member {
    /// A new cluster with the namespace `shop`.
    pub(super) async fn found() -> Member {
        let member = Member::start(tempfile::tempdir().unwrap(), 1).await;
        member.put_namespace("shop", "1", json!({})).await;
        member
    }

    pub(super) async fn start(directory: TempDir, id: u64) -> Member {
        let store = isopod_raft_store::Config::new(directory.path().join("store"));
        let store = isopod_raft_store::Config {
            member: MemberId(id),
            txn_bytes_max: 1 << 16,
            segment_bytes: 0,
            ..store
        };
        let (control, driver) = Store::open(store).await.unwrap();
        let authority = CertificateAuthority::generate().unwrap();
        let issued = authority.issue_peer(id).unwrap();
        let tls =
            tls::peers(&authority, RenewingCertificate::new(ca::LIFE, move || Ok(issued.clone())).unwrap())
                .unwrap();
        let config = Config {
            data_dir: directory.path().to_owned(),
            control: control.clone(),
            peers: Peers::new(MemberId(id), tls, String::new()).for_key_value(),
            timing: Timing::default(),
            reseed: false,
        };
        let (api, supervisor) = crate::new(config, &mut Default::default());
        let stop = CancellationToken::new();
        let both = futures::future::join(driver.run(stop.clone()), supervisor.run(stop.clone()));
        let task = tokio::spawn(async { both.await.0.unwrap() });
        let member = Member { control, api, stop, task, directory };
        let record = json!({ "name": "m", "peerAddress": "", "apiAddress": "" });
        member.put(format!("/isopod/{}/members/{id}", member.control.cluster()), record.to_string()).await;
        member
    }

    pub(super) async fn stop(self) -> TempDir {
        self.stop.cancel();
        self.task.await.unwrap();
        self.directory
    }

    pub(super) async fn restart(self) -> Member {
        let id = self.control.id().0;
        Member::start(self.stop().await, id).await
    }

    pub(super) fn data_path(&self) -> PathBuf {
        self.directory.path().join(crate::DIRECTORY)
    }

    /// From now on its disk has no free space.
    pub(super) fn fill_disk(&self) {
        assert!(self.api.0.service.space.measure.set(Box::new(|| Some((0, 1)))).is_ok());
    }

    pub(super) fn group(&self) -> Store {
        match self.api.0.service.state.borrow().clone() {
            State::Running(store) => store,
            State::Stopped(reason) => panic!("{reason}"),
        }
    }

    pub(super) async fn put(&self, key: impl Into<Bytes>, value: String) {
        self.control.propose(Txn::of(vec![Op::Put(key.into(), value.into())])).await.unwrap();
    }

    pub(super) async fn put_namespace(&self, name: &str, uid: &str, annotations: Value) {
        let object = json!({ "metadata": { "name": name, "uid": uid, "annotations": annotations } });
        self.put([&crate::namespace::range().start[..], name.as_bytes()].concat(), object.to_string()).await;
    }

    /// The error is the status code and the message.
    async fn send<T: DeserializeOwned>(&self, method: Method, uri: &str, body: Vec<u8>) -> Result<T, String> {
        let request = Request::builder().method(method).uri(uri).body(Full::new(Bytes::from(body))).unwrap();
        let route = Route::parse(request.method(), request.uri().path()).unwrap();
        let response = self.api.handle(&route, request).await;
        if response.status().is_success() {
            return Ok(serde_json::from_slice(response.body()).unwrap());
        }
        let status: Value = serde_json::from_slice(response.body()).unwrap();
        Err(format!("{} {}", status["code"], status["message"].as_str().unwrap()))
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, String> {
        self.send(Method::POST, path, serde_json::to_vec(body).unwrap()).await
    }

    pub(super) async fn stores(&self, namespace: &str, query: &str) -> StoreList {
        self.send(Method::GET, &(key_value::stores_path(namespace) + query), Vec::new()).await.unwrap()
    }

    /// Retries writes that were rejected without being applied, as clients do: a loaded machine may be slow to start
    /// the group.
    async fn post_write(&self, namespace: &str, request: &WriteRequest) -> WriteResponse {
        let mut attempts = 0;
        loop {
            match self.post(&key_value::write_path(namespace, "s"), request).await {
                Err(error)
                    if attempts < 10 && (error.starts_with("429") || error.contains("unavailable")) =>
                {
                    attempts += 1
                }
                response => return response.unwrap(),
            }
        }
    }

    /// Writes to the store `s`.
    pub(super) async fn write(&self, namespace: &str, writes: Vec<Write>) -> Vec<WriteResult> {
        self.post_write(namespace, &WriteRequest { id: None, writes }).await.results.unwrap()
    }

    pub(super) async fn increment_as(&self, id: RequestId) -> WriteResponse {
        self.post_write("shop", &WriteRequest { id: Some(id), writes: vec![increment("n", 1)] }).await
    }

    pub(super) async fn read(&self, namespace: &str, reads: Vec<Read>) -> Result<Vec<ReadResult>, String> {
        let response: ReadResponse =
            self.post(&key_value::read_path(namespace, "s"), &ReadRequest { reads }).await?;
        Ok(response.results)
    }

    pub(super) async fn get(&self, namespace: &str, key: &str) -> Result<Option<String>, String> {
        match self.read(namespace, vec![Read::Get(vec![key.into()])]).await?.remove(0) {
            ReadResult::Values(mut values) => {
                Ok(values.remove(0).map(|value| String::from_utf8(value.0).unwrap()))
            }
            other => panic!("{other:?}"),
        }
    }

    /// Waits until `get` in the namespace `shop` has this value, or an error that contains this text.
    pub(super) async fn await_get(&self, key: &str, expected: Result<Option<&str>, &str>) {
        eventually(async || match (self.get("shop", key).await, expected) {
            (Ok(value), Ok(expected)) => value.as_deref() == expected,
            (Err(error), Err(expected)) => error.contains(expected),
            _ => false,
        })
        .await;
    }
}
