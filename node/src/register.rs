//! The Node object and its Lease: says that this node is there, what it is and has, and that it still lives.
//!
//! The object is written at the start, when something in it changes, and every five minutes; between, only the small
//! Lease is renewed, and a connection kept whose end tells at once that this process has ended. The object is also
//! watched: if the cluster has given the node up meanwhile, because it was held or cut off for a while, it hears at once
//! that the node is there. Nothing is taken back at a graceful stop: a node that restarts at once was never away.

mod connection;
mod lease;
mod object;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use http::{Request, header};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerImage, Node};
use kube::Api;
use kube::api::PostParams;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watcher};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::agent::events::{Events, Kind};
use crate::docker::Docker;
use crate::health;
use crate::images::Images;
use crate::machine::Machine;

/// The Lease is renewed this often, a quarter of the time it lasts.
const RENEW: Duration = Duration::from_secs(10);
/// A renewal that failed is tried again after this: a new cluster has no namespace for Leases in its first moments.
const RENEW_RETRY: Duration = Duration::from_secs(1);
/// The object is written this often though nothing changed.
const REPORT: Duration = Duration::from_secs(300);
/// Looks whether something changed: images come and go.
const LOOK: Duration = Duration::from_secs(10);

/// How long the API may take to be ready when the node starts.
const API_PATIENCE: Duration = Duration::from_secs(60);
const API_RETRY: Duration = Duration::from_millis(100);

/// What this node says of itself.
#[derive(Clone, Debug)]
pub struct Facts {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    /// Where its server listens.
    pub server: SocketAddr,
    /// Addresses of its pods.
    pub pod_cidr: String,
    /// Pods it takes at most.
    pub pods: u32,
    /// Instances of components that can live at once.
    pub instances: u32,
    /// Where it makes volumes.
    pub volumes: PathBuf,
    /// The machine.
    pub machine: Machine,
    /// It runs containers, too.
    pub has_docker: bool,
    /// What its Docker daemon had when it last told.
    pub docker_images: Vec<ContainerImage>,
}

/// A registered node, to be kept alive.
pub struct Registration {
    facts: Facts,
    client: kube::Client,
    images: Images,
    docker: Option<Docker>,
    events: Events,
    health: health::Shared,
    uid: String,
    /// The status as last written, without conditions.
    reported: Value,
}

impl Registration {
    /// Makes the Node object what it should be, creating it if there is none. Waits for an API that is not ready yet: nodes
    /// and members may start in any order.
    pub async fn register(
        facts: Facts,
        client: &kube::Client,
        images: Images,
        docker: Option<Docker>,
        events: Events,
        health: &health::Shared,
    ) -> Result<Self, Box<kube::Error>> {
        let (client, health) = (client.clone(), health.clone());
        let (uid, reported) = (String::new(), Value::Null);
        let mut registration = Self { facts, client, images, docker, events, health, uid, reported };
        registration.look_at_docker().await;
        let give_up = Instant::now() + API_PATIENCE;
        while let Err(error) = registration.introduce().await {
            if !may_pass(&error) || Instant::now() >= give_up {
                return Err(Box::new(error));
            }
            tracing::debug!(%error, "the API does not take the node yet");
            tokio::time::sleep(API_RETRY).await;
        }
        Ok(registration)
    }

    async fn introduce(&mut self) -> Result<(), kube::Error> {
        let Self { facts, client, .. } = &*self;
        let api: Api<Node> = Api::all(client.clone());
        let known = match api.get_opt(&facts.name).await? {
            Some(known) => {
                patch(client, &facts.name, "", "application/merge-patch+json", &object::labels(facts))
                    .await?;
                known
            }
            None => api.create(&PostParams::default(), &object::node(facts)).await?,
        };
        let starting = "Starting the node agent of isopod.".to_owned();
        self.events.node(&facts.name, Kind::Normal, "Starting", starting);
        if object::was_rebooted(&known, &facts.machine) {
            let message =
                format!("Node {} has been rebooted, boot id: {}", facts.name, facts.machine.boot_id);
            self.events.node(&facts.name, Kind::Warning, "Rebooted", message);
        }
        self.uid = known.metadata.uid.clone().unwrap_or_default();
        self.report(&known).await
    }

    /// Keeps Lease and object up to date, and a connection, until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let (told, connection) = watch::channel(None);
        let connected =
            connection::keep(self.client.clone(), self.facts.name.clone(), told, shutdown.clone());
        // What is being told is cut off: the member may be gone already.
        tokio::join!(connected, shutdown.run_until_cancelled(self.keep(connection)));
    }

    async fn keep(mut self, mut connection: watch::Receiver<Option<String>>) {
        let (mut renew_at, mut reported_at) = (Instant::now(), Instant::now());
        let mut look = tokio::time::interval(LOOK);
        let mut health = self.health.changes();
        let own = watcher::Config::default().fields(&format!("metadata.name={}", self.facts.name));
        let mut changes = watcher(Api::all(self.client.clone()), own).default_backoff().boxed();
        loop {
            // The next renewal is kept here, ticks and changes by their streams.
            let reported = tokio::select! {
                () = tokio::time::sleep_until(renew_at) => {
                    let number = connection.borrow_and_update().clone();
                    renew_at = Instant::now() + self.renew(number.as_deref()).await;
                    continue;
                }
                // A new connection is told at once; the sender lives as long as this loop.
                Ok(()) = connection.changed() => {
                    renew_at = Instant::now();
                    continue;
                }
                Some(change) = changes.next() => match given_up(change) {
                    // A node that leaves is not ready, by its own word.
                    Some(known) if !self.health.now().leaving => self.report(&known).await,
                    _ => continue,
                },
                // The sender is in `self`.
                Ok(()) = health.changed() => self.report_again().await,
                _ = look.tick() => match self.changed().await || reported_at.elapsed() >= REPORT {
                    true => self.report_again().await,
                    false => continue,
                },
            };
            match reported {
                Ok(()) => reported_at = Instant::now(),
                Err(error) => {
                    tracing::warn!(%error, "the node's status is not written");
                    // So that the next look tries again.
                    self.reported = Value::Null;
                }
            }
        }
    }

    /// Renews the Lease; returns how long it is until the next time.
    async fn renew(&self, connection: Option<&str>) -> Duration {
        match lease::renew(&self.client, &self.facts.name, &self.uid, connection).await {
            Ok(()) => RENEW,
            Err(error) => {
                tracing::warn!(%error, "the node's lease is not renewed");
                RENEW_RETRY
            }
        }
    }

    async fn changed(&mut self) -> bool {
        self.look_at_docker().await;
        object::status(&self.facts, &self.images.all()) != self.reported
    }

    async fn look_at_docker(&mut self) {
        let Some(docker) = &self.docker else { return };
        let (answers, images) = tokio::join!(docker.answers(), docker.images());
        self.facts.has_docker = answers;
        // A daemon that is slow to tell still has them.
        if let Some(images) = images {
            self.facts.docker_images = images;
        }
    }

    async fn report_again(&mut self) -> Result<(), kube::Error> {
        let api: Api<Node> = Api::all(self.client.clone());
        let known = api.get(&self.facts.name).await?;
        self.report(&known).await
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

/// Whether another try may go better: not when the API understood and refused.
fn may_pass(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => status.code >= 500 || status.code == 429,
        _ => true,
    }
}

/// The node, if the cluster does not hold it for ready.
fn given_up(change: Result<Event<Node>, watcher::Error>) -> Option<Node> {
    match change {
        Ok(Event::Apply(node) | Event::InitApply(node)) => Some(node).filter(|node| !object::is_ready(node)),
        Ok(Event::Init | Event::InitDone | Event::Delete(_)) => None,
        Err(error) => {
            tracing::debug!(%error, "watching the node's own object is interrupted");
            None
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
