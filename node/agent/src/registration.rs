//! Registers the Node object, keeps its status current, and renews its Lease.
//!
//! The status is written at start, on a change, and every five minutes. Between writes only the Lease is renewed, and
//! an open request lets the control plane notice at once when this process exits. The node also watches its own
//! object, and corrects a not-ready condition or a wrong address immediately. A graceful stop changes nothing, so a
//! quick restart causes no disruption.

mod connection;
mod duplicate;
mod lease;
mod object;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use http::{Request, header};
use isopod_docker::Docker;
use isopod_images::Images;
use isopod_node_client::events::{Events, Kind};
use isopod_node_client::retry::Retry;
use isopod_node_client::watches;
use isopod_node_pod::machine::Machine;
use isopod_retry::chain;
use isopod_spec::node::{INGRESS_ADDRESS_ANNOTATION, VOLUMES_ID_ANNOTATION};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerImage, Node, NodeCondition, Taint};
use kube::Api;
use kube::api::PostParams;
use kube::runtime::watcher::{self, Event};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::health;

/// The Lease renewal interval, a quarter of the Lease's duration.
const RENEW: Duration = Duration::from_secs(10);
/// How often the Node object is checked when nothing has changed locally.
const REPORT: Duration = Duration::from_secs(300);
/// How often to poll for local changes, such as added or removed images.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of the last Lease write before a restart.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The operator's settings for the Node object.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Settings {
    /// Set at each start.
    pub labels: BTreeMap<String, String>,
    /// Set when the object is created; a node may not change them later.
    pub taints: Vec<Taint>,
    /// The node's directory lacks the volumes that an existing Node of its name may have.
    #[doc(hidden)]
    pub has_new_directory: bool,
}

/// The facts that the node reports about itself.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    /// The address of the node's server.
    pub server: SocketAddr,
    /// The range of its pod addresses.
    pub pod_cidr: String,
    /// The maximum number of pods.
    pub pods: u32,
    /// The maximum number of concurrent component instances.
    pub instances: u32,
    /// The directory for volumes.
    pub volumes: PathBuf,
    /// The machine.
    pub machine: Machine,
    /// Whether it can run Docker containers.
    pub has_docker: bool,
    /// The images that the Docker daemon last reported.
    pub docker_images: Vec<ContainerImage>,
}

/// Registers a node and maintains its Node object and Lease.
pub struct Registration {
    facts: NodeInfo,
    client: kube::Client,
    images: Images,
    docker: Option<Docker>,
    events: Events,
    health: health::Shared,
    uid: String,
    link_port: Option<u16>,
    ingress: Option<SocketAddr>,
    annotations: Vec<(&'static str, Option<String>)>,
    settings: Settings,
    is_registered: bool,
    /// The status as last written, without conditions.
    reported: Value,
}

impl Registration {
    /// Creates or updates the Node object. Waits until the API is ready, since nodes and members may start in any
    /// order.
    pub async fn register(
        facts: NodeInfo,
        client: &kube::Client,
        images: Images,
        docker: Option<Docker>,
        events: Events,
        health: &health::Shared,
    ) -> Result<Self, Box<kube::Error>> {
        let mut registration = Self::new(facts, client, images, docker, events, health);
        registration.complete().await?;
        Ok(registration)
    }

    /// A registration that has not contacted the API yet.
    pub fn new(
        facts: NodeInfo,
        client: &kube::Client,
        images: Images,
        docker: Option<Docker>,
        events: Events,
        health: &health::Shared,
    ) -> Self {
        let (client, health) = (client.clone(), health.clone());
        Self {
            facts,
            client,
            images,
            docker,
            events,
            health,
            uid: String::new(),
            link_port: None,
            ingress: None,
            annotations: Vec::new(),
            settings: Settings::default(),
            is_registered: false,
            reported: Value::Null,
        }
    }

    /// Registers with these labels and taints.
    pub fn with_settings(self, settings: Settings) -> Self {
        Self { settings, ..self }
    }

    /// Publishes the port of the link between nodes.
    pub fn with_link_port(self, link_port: Option<u16>) -> Self {
        Self { link_port, ..self }
    }

    /// Sets these annotations of the Node, and removes those without a value.
    pub fn with_annotations(self, annotations: Vec<(&'static str, Option<String>)>) -> Self {
        Self { annotations, ..self }
    }

    /// Publishes the ingress address, from which `isopod run` derives a Service's URL.
    pub fn with_ingress(self, ingress: Option<SocketAddr>) -> Self {
        Self { ingress, ..self }
    }

    /// Whether the API has accepted the Node object.
    pub fn is_registered(&self) -> bool {
        self.is_registered
    }

    /// Registers unless that is done, waiting for the API without limit. Fails if the API refuses. Cancel-safe.
    pub async fn complete(&mut self) -> Result<(), Box<kube::Error>> {
        if self.is_registered {
            return Ok(());
        }
        self.poll_docker().await;
        let mut retry = Retry::default();
        while let Err(error) = self.create_or_update().await {
            if !is_transient(&error) {
                return Err(Box::new(error));
            }
            if retry.should_log() {
                tracing::warn!(error = chain(&error), "waiting for the API to register the node");
            }
            retry.wait().await;
        }
        self.is_registered = true;
        Ok(())
    }

    /// The patch that gives an existing Node this process's labels and annotations.
    fn metadata(&self) -> Value {
        let mut patch = object::labels(&self.facts, self.link_port);
        for (key, value) in &self.settings.labels {
            patch["metadata"]["labels"][key] = value.as_str().into();
        }
        // Null removes the address of an earlier start.
        let ingress = self.ingress.map(|address| address.to_string());
        patch["metadata"]["annotations"][INGRESS_ADDRESS_ANNOTATION] = ingress.into();
        for (key, value) in &self.annotations {
            patch["metadata"]["annotations"][*key] = value.clone().into();
        }
        patch
    }

    fn endpoint(&self) -> (IpAddr, u16) {
        (self.facts.address, self.facts.server.port())
    }

    async fn create_or_update(&mut self) -> Result<(), kube::Error> {
        let Self { facts, client, .. } = &*self;
        let api: Api<Node> = Api::all(client.clone());
        let known = match api.get_opt(&facts.name).await? {
            Some(known) => {
                Box::pin(duplicate::check(client, facts, &known)).await?;
                report_missing_taints(&known, &self.settings.taints);
                let mut metadata = self.metadata();
                if self.settings.has_new_directory {
                    metadata["metadata"]["annotations"][VOLUMES_ID_ANNOTATION] =
                        Timestamp::now().to_string().into();
                }
                patch(client, &facts.name, "", "application/merge-patch+json", &metadata).await?;
                known
            }
            None => {
                let mut node = object::node(facts, self.link_port);
                let ingress = self.ingress.map(|at| (INGRESS_ADDRESS_ANNOTATION.to_owned(), at.to_string()));
                let more = self
                    .annotations
                    .iter()
                    .filter_map(|(key, value)| Some(((*key).to_owned(), value.clone()?)));
                node.metadata.annotations.get_or_insert_default().extend(more.chain(ingress));
                node.metadata.labels.get_or_insert_default().extend(self.settings.labels.clone());
                node.spec.get_or_insert_default().taints =
                    Some(self.settings.taints.clone()).filter(|all| !all.is_empty());
                api.create(&PostParams::default(), &node).await?
            }
        };
        let starting = "Starting the Isopod node agent.".to_owned();
        self.events.node(&facts.name, Kind::Normal, "Starting", starting);
        if object::was_rebooted(&known, &facts.machine) {
            let message =
                format!("Node {} has been rebooted, boot id: {}", facts.name, facts.machine.boot_id);
            self.events.node(&facts.name, Kind::Warning, "Rebooted", message);
        }
        self.uid = known.metadata.uid.clone().unwrap_or_default();
        self.report(&known).await
    }

    /// Maintains the Lease, the Node object and the presence connection until `shutdown`. Returns at once if another
    /// process runs as this Node.
    pub async fn run(mut self, shutdown: CancellationToken) {
        while let Some(Err(error)) = shutdown.run_until_cancelled(Box::pin(self.complete())).await {
            if duplicate::is_found(&error) {
                return tracing::error!(error = chain(&*error), "cannot register the node");
            }
            tracing::error!(error = chain(&*error), "the API rejected the node's registration; retrying");
            shutdown.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await;
        }
        let (client, name, uid) = (self.client.clone(), self.facts.name.clone(), self.uid.clone());
        let (number_sender, connection) = watch::channel(None);
        let not_ready = Notify::new();
        // Separate loops: a slow status write or Docker daemon delays neither the Lease nor the watch.
        let all = futures::future::join4(
            connection::maintain(client.clone(), name.clone(), number_sender, shutdown.clone()),
            maintain_lease(&client, &name, &uid, connection),
            watch_readiness(&client, &name, self.endpoint(), &not_ready),
            self.maintain_status(&not_ready),
        );
        shutdown.run_until_cancelled(Box::pin(all)).await;
        if isopod_node_net::handover::is_leaving() {
            // A Lease that names no connection gives the next process the whole heartbeat timeout.
            let released =
                tokio::time::timeout(RELEASE_TIMEOUT, Box::pin(lease::renew(&client, &name, &uid, None)))
                    .await;
            if !matches!(released, Ok(Ok(()))) {
                tracing::warn!(
                    "failed to announce the restart; a slow start may get this node's pods evicted"
                );
            }
        }
    }

    async fn maintain_status(mut self, not_ready: &Notify) {
        let mut reported_at = Instant::now();
        let mut health = self.health.changes();
        loop {
            // Cancel-safe: a notification or change stays pending if another branch wins.
            let is_due = tokio::select! {
                // A node that is shutting down has marked itself not ready.
                () = not_ready.notified() => !self.health.now().leaving,
                Ok(()) = health.changed() => true,
                () = tokio::time::sleep(POLL_INTERVAL) => reported_at.elapsed() >= REPORT,
            };
            if !is_due && !self.changed().await {
                continue;
            }
            let mut retry = Retry::default();
            while let Err(error) = self.report_again().await {
                if retry.should_log() {
                    tracing::warn!(error = chain(&error), "failed to update node status; retrying");
                }
                retry.wait().await;
            }
            reported_at = Instant::now();
        }
    }

    async fn changed(&mut self) -> bool {
        self.poll_docker().await;
        object::status(&self.facts, &self.images.all()) != self.reported
    }

    async fn poll_docker(&mut self) {
        let Some(docker) = &self.docker else { return };
        let (answers, images) = tokio::join!(docker.answers(), docker.images());
        self.facts.has_docker = answers;
        // If the daemon is slow to respond, retain the previous list.
        if let Some(images) = images {
            self.facts.docker_images = images;
        }
    }

    async fn report_again(&mut self) -> Result<(), kube::Error> {
        let api: Api<Node> = Api::all(self.client.clone());
        let known = api.get(&self.facts.name).await?;
        if object::has_other_endpoint(&known, self.endpoint()) {
            let message = "Another process or client changed this Node's address; the node has restored it.";
            tracing::error!(found = ?object::address(&known), "restoring this Node's address, which something else changed");
            patch(&self.client, &self.facts.name, "", "application/merge-patch+json", &self.metadata())
                .await?;
            self.report(&known).await?;
            self.events.node(&self.facts.name, Kind::Warning, "AddressRestored", message.to_owned());
            // Two live processes would otherwise overwrite each other without pause.
            tokio::time::sleep(POLL_INTERVAL).await;
            return Ok(());
        }
        // Every node watches every Node, so a write that only renews the heartbeat would cost the square of their number.
        if self.is_current(&known) { Ok(()) } else { self.report(&known).await }
    }

    /// Whether the Node already has this node's status and conditions.
    fn is_current(&self, known: &Node) -> bool {
        let stored = known.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_stored = |own: &NodeCondition| {
            stored.clone().any(|other| {
                (&other.type_, &other.status, &other.reason) == (&own.type_, &own.status, &own.reason)
            })
        };
        known.status.as_ref().is_some_and(|status| status.capacity.is_some())
            && object::status(&self.facts, &self.images.all()) == self.reported
            && object::conditions(known, self.health.now(), Timestamp::now()).iter().all(is_stored)
    }

    async fn report(&mut self, known: &Node) -> Result<(), kube::Error> {
        let status = object::status(&self.facts, &self.images.all());
        let mut written = status.clone();
        let conditions = object::conditions(known, self.health.now(), Timestamp::now());
        let changed = object::changed(known, &conditions);
        written["conditions"] = json!(conditions);
        let body = json!({"status": written});
        let kind = "application/strategic-merge-patch+json";
        patch(&self.client, &self.facts.name, "/status", kind, &body).await?;
        self.reported = status;
        for reason in changed {
            let name = &self.facts.name;
            self.events.node(name, Kind::Normal, reason, format!("Node {name} status is now: {reason}"));
        }
        Ok(())
    }
}

fn report_missing_taints(node: &Node, wanted: &[Taint]) {
    let present = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let is_present = |taint: &Taint| {
        present.iter().any(|it| (&it.key, &it.value, &it.effect) == (&taint.key, &taint.value, &taint.effect))
    };
    for taint in wanted.iter().filter(|taint| !is_present(taint)) {
        tracing::warn!(
            key = taint.key,
            "--node-taint has no effect on an existing Node: use `kubectl taint node`"
        );
    }
}

/// Whether the error may be transient, as opposed to a rejection by the API.
fn is_transient(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code >= 500 || status.code == 429,
        _ => true,
    }
}

/// Renews the Lease periodically, and at once for a new connection.
async fn maintain_lease(
    client: &kube::Client,
    name: &str,
    uid: &str,
    mut connection: watch::Receiver<Option<String>>,
) {
    let mut retry = Retry::default();
    loop {
        let number = connection.borrow_and_update().clone();
        let renewed = lease::renew(client, name, uid, number.as_deref()).await;
        match &renewed {
            Ok(()) => retry = Retry::default(),
            Err(error) if retry.should_log() => {
                tracing::warn!(error = chain(error), "failed to renew node lease; retrying")
            }
            Err(_) => {}
        }
        // Cancel-safe: the branches only wait.
        tokio::select! {
            () = tokio::time::sleep(RENEW) => {}
            () = retry.wait(), if renewed.is_err() => {}
            Ok(()) = connection.changed() => {}
        }
    }
}

/// Notifies whenever the cluster considers the node not ready, or has another address for it.
async fn watch_readiness(client: &kube::Client, name: &str, endpoint: (IpAddr, u16), not_ready: &Notify) {
    let own = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let mut changes = watches::watch(Api::<Node>::all(client.clone()), own);
    while let Some(change) = changes.next().await {
        if matches!(change, Event::Delete(_)) {
            tracing::error!(
                "this node's Node object was deleted, so it gets no pods; restart it to register again"
            );
        }
        if matches!(change, Event::Apply(node) | Event::InitApply(node) if !object::is_ready(&node) || object::has_other_endpoint(&node, endpoint))
        {
            not_ready.notify_one();
        }
    }
}

async fn patch(
    client: &kube::Client,
    name: &str,
    subresource: &str,
    kind: &str,
    body: &Value,
) -> Result<(), kube::Error> {
    let request = Request::patch(format!("/api/v1/nodes/{name}{subresource}"))
        .header(header::CONTENT_TYPE, kind)
        .body(body.to_string().into_bytes())
        .map_err(kube::Error::HttpError)?;
    client.request_text(request).await.map(|_| ())
}

#[cfg(test)]
mod tests;
