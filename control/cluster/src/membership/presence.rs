//! Detects terminated node agents. Each agent holds a request open to a member, and its kernel closes the connection
//! when the process exits.
//!
//! The response starts with a connection ID, which the agent writes to its Lease as the annotation `CONNECTION`. If the
//! Lease still has that ID shortly after the request ends, the member replaces it with `OVER`. The node lifecycle
//! controller then marks the node unreachable unless it reconnects soon. Members thus exchange nothing in normal
//! operation, and Lease renewals can be infrequent.
//!
//! A member that stops or loses quorum ends these requests without marking its nodes, which connect to another member.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use isopod_kubelet_client::body::{BoxError, ResponseBody};
use isopod_kubelet_client::tunnels::Tunnels;
use isopod_spec::status::Status;
use isopod_storage::objects::Objects;
use isopod_storage::outcome;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The annotation of a node's Lease that names its connection.
const CONNECTION: &str = "isopod.dev/connection";
/// The annotation's value after the connection has ended.
const OVER: &str = "over";
/// The namespace of the Leases that nodes renew.
const LEASES: &str = "kube-node-lease";
/// Time that an agent has to reconnect before its Lease is marked as disconnected.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Delay between attempts to mark the Lease while there is no leader, and the maximum attempts. After that, the node is
/// detected by its missing Lease renewals.
const RETRY: Duration = Duration::from_millis(200);
const TRIES_MAX: usize = 25;
/// Capacity of the channel of ended connections. On overflow, the nodes are detected by their missing Lease renewals.
const ENDED_MAX: usize = 4096;
/// A member that has had no leader for this long disconnects its nodes, which then connect to other members.
const ISOLATED_AFTER: Duration = Duration::from_secs(2);

/// Whether the Lease is marked as disconnected.
pub fn is_over(lease: &ObjectMeta) -> bool {
    connection(lease) == Some(OVER)
}

fn connection(lease: &ObjectMeta) -> Option<&str> {
    lease.annotations.as_ref()?.get(CONNECTION).map(String::as_str)
}

/// A node's connection. Dropping it reports the disconnection.
struct Connection {
    node: String,
    number: String,
    ended: mpsc::Sender<Ended>,
    /// Cancelled when this member shuts down and closes its connections itself.
    stopping: CancellationToken,
    /// This member ended the connection because it has no quorum.
    dismissed: bool,
}

/// A connection that has ended.
#[derive(Debug)]
struct Ended {
    node: String,
    number: String,
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.dismissed || self.stopping.is_cancelled() {
            return;
        }
        let (node, number) = (std::mem::take(&mut self.node), std::mem::take(&mut self.number));
        if let Err(error) = self.ended.try_send(Ended { node, number }) {
            tracing::warn!(%error, "dropped a node disconnection event");
        }
    }
}

/// Accepts node connections.
#[derive(Clone)]
pub struct Presence {
    tunnels: Tunnels,
    isolated: watch::Receiver<bool>,
    ended: mpsc::Sender<Ended>,
    stopping: CancellationToken,
}

/// Records ended connections in the nodes' Leases.
pub struct DisconnectReporter {
    isolated: watch::Sender<bool>,
    objects: Objects,
    ended: mpsc::Receiver<Ended>,
}

/// `stopping` ends all connections.
pub fn new(objects: Objects, stopping: CancellationToken) -> (Presence, DisconnectReporter) {
    let (sender, ended) = mpsc::channel(ENDED_MAX);
    let (isolated, tunnels) = (watch::Sender::new(false), Tunnels::new(stopping.clone()));
    (
        Presence { tunnels, isolated: isolated.subscribe(), ended: sender, stopping },
        DisconnectReporter { isolated, objects, ended },
    )
}

impl Presence {
    /// The tunnels that nodes have opened to this member.
    pub fn tunnels(&self) -> Tunnels {
        self.tunnels.clone()
    }

    /// Whether this member has been without a leader for longer than an election takes.
    pub fn is_isolated(&self) -> bool {
        *self.isolated.borrow()
    }

    /// Ends a node's watch when this member becomes isolated, so that it resumes at another.
    pub fn until_isolated(&self, body: ResponseBody) -> ResponseBody {
        let mut isolated = self.isolated.clone();
        let isolation = async move { isolated.wait_for(|isolated| *isolated).await.is_ok() };
        StreamBody::new(BodyStream::new(body).take_until(isolation)).boxed_unsync()
    }

    /// Returns a response that starts with a line holding the connection ID, and stays open as long as the connection.
    pub fn connect(&self, node: &str) -> Response<ResponseBody> {
        let number = format!("{:016x}", rand::random::<u64>());
        let first = Bytes::from(format!("{number}\n"));
        let stopping = self.stopping.clone();
        let mut isolated = self.isolated.clone();
        let mut connection = Connection {
            dismissed: false,
            node: node.to_owned(),
            number,
            ended: self.ended.clone(),
            stopping: stopping.clone(),
        };
        let frames = futures::stream::once(std::future::ready(Ok::<_, BoxError>(Frame::data(first))));
        // The body owns the `Connection`, so both are dropped together.
        let rest = futures::stream::once(async move {
            let isolation = isolated.wait_for(|isolated| *isolated);
            connection.dismissed = stopping.run_until_cancelled(isolation).await.is_some();
            drop(connection);
        });
        let frames = frames.chain(rest.filter_map(|()| std::future::ready(None)));
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response
    }
}

impl DisconnectReporter {
    /// Runs until `shutdown`.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let mut waiting = JoinSet::new();
        waiting.spawn(follow_quorum(self.objects.clone(), self.isolated.clone()));
        loop {
            // Cancel-safe: neither the channel nor the set loses an item.
            tokio::select! {
                () = shutdown.cancelled() => return,
                Some(ended) = self.ended.recv() => drop(waiting.spawn(report_disconnection(self.objects.clone(), ended))),
                Some(_) = waiting.join_next() => {}
            }
        }
    }
}

/// Keeps `isolated` up to date until the store closes.
async fn follow_quorum(objects: Objects, isolated: watch::Sender<bool>) {
    let mut leadership = objects.store().leadership();
    while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
        if tokio::time::timeout(ISOLATED_AFTER, leadership.wait_for(|now| now.leader.is_some()))
            .await
            .is_err()
        {
            isolated.send_replace(true);
        }
        if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
            return;
        }
        isolated.send_replace(false);
    }
}

/// Marks a node's Lease as disconnected, unless the node has reconnected meanwhile.
async fn report_disconnection(objects: Objects, Ended { node, number }: Ended) {
    tokio::time::sleep(TIMEOUT).await;
    for _ in 0..TRIES_MAX {
        match mark_disconnected(&objects, &node, &number).await {
            Ok(()) => return,
            Err(error) => tracing::debug!(node, %error, "failed to record a node's disconnection; retrying"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn mark_disconnected(objects: &Objects, node: &str, number: &str) -> Result<(), Status> {
    let Some(mut lease) = objects.get::<Lease>(LEASES, node).await? else { return Ok(()) };
    if connection(&lease.metadata) != Some(number) {
        return Ok(());
    }
    lease.metadata.annotations.get_or_insert_default().insert(CONNECTION.to_owned(), OVER.to_owned());
    match objects.update(&lease).await {
        Err(status) if outcome::is_gone(&status) => Ok(()),
        written => {
            written?;
            tracing::info!(node, "node disconnected");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_raft_store::Store;
    use isopod_storage::objects::Policy;
    use k8s_openapi::api::core::v1::Namespace;

    use super::*;

    struct Fixture {
        objects: Objects,
        stop: CancellationToken,
        presence: Presence,
        tasks: JoinSet<()>,
        _dir: tempfile::TempDir,
    }

    async fn fixture() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let (store, driver) = Store::open(isopod_raft_store::Config::new(dir.path())).await.unwrap();
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        let token = stop.clone();
        tasks.spawn(async move { driver.run(token).await.unwrap() });
        let objects = Objects::new(store, Policy { service_range: "127.43.0.0/16".parse().unwrap() });
        let named = |name: &str| ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        objects.create(Namespace { metadata: named(LEASES), ..Namespace::default() }).await.unwrap();
        let metadata = ObjectMeta { namespace: Some(LEASES.to_owned()), ..named("n") };
        objects.create(Lease { metadata, spec: None }).await.unwrap();
        let (presence, disconnect_reporter) = new(objects.clone(), stop.clone());
        tasks.spawn(disconnect_reporter.run(stop.clone()));
        Fixture { objects, stop, presence, tasks, _dir: dir }
    }

    impl Fixture {
        async fn lease(&self) -> Lease {
            self.objects.get::<Lease>(LEASES, "n").await.unwrap().unwrap()
        }

        /// Connects as an agent does.
        async fn connected(&self) -> (String, ResponseBody) {
            let mut body = self.presence.connect("n").into_body();
            let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
            let number = std::str::from_utf8(&first).unwrap().trim_end().to_owned();
            let mut lease = self.lease().await;
            lease.metadata.annotations.get_or_insert_default().insert(CONNECTION.into(), number.clone());
            self.objects.update(&lease).await.unwrap();
            (number, body)
        }

        async fn stopped(mut self) {
            self.stop.cancel();
            while let Some(ended) = self.tasks.join_next().await {
                ended.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_node_whose_connection_ended_is_said_to_be_away_unless_it_has_another() {
        let fixture = fixture().await;
        let (first, old) = fixture.connected().await;
        let (second, new) = fixture.connected().await;
        assert_ne!(first, second);
        drop(old);
        mark_disconnected(&fixture.objects, "n", &first).await.unwrap();
        assert_eq!(connection(&fixture.lease().await.metadata), Some(second.as_str()));
        drop(new);
        let said = async {
            while !is_over(&fixture.lease().await.metadata) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), said).await.expect("it is said");
        fixture.stopped().await;
    }

    #[tokio::test]
    async fn a_member_that_stops_says_nothing_about_its_nodes() {
        let fixture = fixture().await;
        let (number, mut body) = fixture.connected().await;
        fixture.stop.cancel();
        assert!(body.frame().await.is_none());
        drop(body);
        assert_eq!(connection(&fixture.lease().await.metadata), Some(number.as_str()));
        fixture.stopped().await;
    }
}
