//! Writes events to the API: creates new ones and increments the count of repeated ones.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use futures::future::{join, join_all};
use http::{Request, StatusCode, header};
use isopod_retry::TokenBucket;
use isopod_spec::core::event::Names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::client::Body;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::PendingEvent;

/// Maximum concurrent writes per kind. Small, so that events never crowd out status writes.
const BATCH_SIZE: usize = 16;
/// Normal events are written as they come up to a burst of this many, and then one per [`INTERVAL`].
const BURST: u32 = 1000;
const INTERVAL: Duration = Duration::from_millis(10);
/// How long the first normal event waits for others. They share one disk sync in the store, and the status write that
/// happens at the same time does not wait for it.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Timeout of a write, which blocks the writes after it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Events per kind that are cached so that their count can be incremented.
const CACHE_CAPACITY: usize = 4096;

/// The task behind [`super::Events`].
pub struct EventWriter {
    normal: Writer,
    warning: Writer,
}

/// Writes the events of one [`super::Kind`], so that warnings never wait for normal events.
struct Writer {
    client: kube::Client,
    node_name: String,
    notes: mpsc::Receiver<PendingEvent>,
    seen: EventCache,
}

/// Identifies repetitions of the same event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    uid: String,
    field_path: String,
    reason: &'static str,
    message: String,
}

/// Recently written events.
#[derive(Default)]
struct EventCache {
    events: HashMap<Key, Written>,
    order: VecDeque<Key>,
    names: Names,
}

#[derive(Clone, Debug)]
struct Written {
    name: String,
    count: i32,
    first: Timestamp,
    /// Whether it has not been sent to the API yet.
    is_new: bool,
}

impl EventWriter {
    pub(super) fn new(
        client: kube::Client,
        node_name: &str,
        normal: mpsc::Receiver<PendingEvent>,
        warning: mpsc::Receiver<PendingEvent>,
    ) -> Self {
        let lane = |client, notes| Writer {
            client,
            node_name: node_name.to_owned(),
            notes,
            seen: EventCache::default(),
        };
        Self { normal: lane(client.clone(), normal), warning: lane(client, warning) }
    }

    /// Runs until `shutdown`, then drops unwritten events.
    pub async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(join(self.warning.run_unthrottled(), self.normal.run_throttled())).await;
    }
}

impl Writer {
    async fn run_unthrottled(mut self) {
        while let Some(first) = self.notes.recv().await {
            self.write(first).await;
        }
    }

    async fn run_throttled(mut self) {
        let (bucket, start) = (TokenBucket::new(BURST * INTERVAL), Instant::now());
        while let Some(first) = self.notes.recv().await {
            let gather = if self.notes.len() < BATCH_SIZE { BATCH_DELAY } else { Duration::ZERO };
            tokio::time::sleep(gather.max(bucket.debt(start.elapsed()).unwrap_or_default())).await;
            let (now, written) = (start.elapsed(), self.write(first).await);
            bucket.charge(now, written as u32 * INTERVAL);
        }
    }

    /// Writes `first` together with some of the queued events. Returns the number of distinct events.
    async fn write(&mut self, first: PendingEvent) -> usize {
        let waiting = std::iter::from_fn(|| self.notes.try_recv().ok());
        // An event that is repeated within the batch is written once.
        let mut events: BTreeMap<_, (PendingEvent, Written)> = BTreeMap::new();
        for note in std::iter::once(first).chain(waiting).take(BATCH_SIZE) {
            let mut written = self.seen.note(&note);
            written.is_new |= events.get(&written.name).is_some_and(|(_, earlier)| earlier.is_new);
            events.insert(written.name.clone(), (note, written));
        }
        let (client, node_name) = (&self.client, &self.node_name);
        let writes = events.into_values().map(|(note, written)| async move {
            let namespace = note.about.namespace.as_deref().unwrap_or("default");
            let event = event(&note, &written, namespace, node_name);
            let sent = timeout(WRITE_TIMEOUT, send(client, namespace, &written, event)).await;
            if !matches!(sent, Ok(Ok(()))) {
                tracing::debug!(?sent, reason = note.reason, "failed to write event");
            }
        });
        join_all(writes).await.len()
    }
}

impl EventCache {
    fn note(&mut self, note: &PendingEvent) -> Written {
        let key = Key {
            uid: note.about.uid.clone().unwrap_or_default(),
            field_path: note.about.field_path.clone().unwrap_or_default(),
            reason: note.reason,
            message: note.message.clone(),
        };
        if let Some(written) = self.events.get_mut(&key) {
            written.count += 1;
            return Written { is_new: false, ..written.clone() };
        }
        if self.order.len() >= CACHE_CAPACITY
            && let Some(oldest) = self.order.pop_front()
        {
            self.events.remove(&oldest);
        }
        let about = note.about.name.as_deref().unwrap_or_default();
        let name = self.names.next(about, note.at);
        let written = Written { name, count: 1, first: note.at, is_new: true };
        self.order.push_back(key.clone());
        self.events.insert(key, written.clone());
        written
    }
}

fn event(note: &PendingEvent, written: &Written, namespace: &str, node_name: &str) -> Event {
    Event {
        metadata: ObjectMeta {
            name: Some(written.name.clone()),
            namespace: Some(namespace.to_owned()),
            ..ObjectMeta::default()
        },
        involved_object: note.about.clone(),
        type_: Some(note.kind.as_str().to_owned()),
        reason: Some(note.reason.to_owned()),
        message: Some(note.message.clone()),
        source: Some(EventSource { component: Some("kubelet".to_owned()), host: Some(node_name.to_owned()) }),
        reporting_component: Some("kubelet".to_owned()),
        reporting_instance: Some(node_name.to_owned()),
        count: Some(written.count),
        first_timestamp: Some(Time(written.first)),
        last_timestamp: Some(Time(note.at)),
        ..Event::default()
    }
}

/// Updates the count of an existing event. Creates the event if it is new or has expired.
async fn send(
    client: &kube::Client,
    namespace: &str,
    written: &Written,
    event: Event,
) -> Result<(), kube::Error> {
    let collection = format!("/api/v1/namespaces/{namespace}/events");
    if !written.is_new {
        let patch = json!({"count": event.count, "lastTimestamp": event.last_timestamp});
        let path = format!("{collection}/{}", written.name);
        let request = Request::patch(path).header(header::CONTENT_TYPE, "application/merge-patch+json");
        if send_request(client, request, patch.to_string().into_bytes()).await? != StatusCode::NOT_FOUND {
            return Ok(());
        }
    }
    let body = serde_json::to_vec(&event).map_err(kube::Error::SerdeError)?;
    let request = Request::post(collection).header(header::CONTENT_TYPE, "application/json");
    send_request(client, request, body).await.map(|_| ())
}

async fn send_request(
    client: &kube::Client,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<StatusCode, kube::Error> {
    let request = request.body(Body::from(body)).map_err(kube::Error::HttpError)?;
    Ok(client.send(request).await?.status())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;
    use crate::events::Kind;

    fn note(message: &str) -> PendingEvent {
        let about = ObjectReference { name: Some("p".into()), uid: Some("u".into()), ..Default::default() };
        let at = "2026-01-01T00:00:00Z".parse().unwrap();
        PendingEvent { about, kind: Kind::Normal, reason: "Started", message: message.into(), at }
    }

    #[test]
    fn a_repeated_event_is_one_event_with_a_count() {
        let mut seen = EventCache::default();
        let first = seen.note(&note("a"));
        let other = seen.note(&note("b"));
        let again = seen.note(&note("a"));
        assert_eq!((first.count, again.count, other.count), (1, 2, 1));
        assert_eq!(first.name, again.name);
        assert!(first.name < other.name, "in their order, though the clock stands");
        assert!(first.name.starts_with("p."));
    }

    #[test]
    fn only_so_many_events_are_remembered() {
        let mut seen = EventCache::default();
        for n in 0..CACHE_CAPACITY + 10 {
            seen.note(&note(&n.to_string()));
        }
        assert_eq!(seen.events.len(), CACHE_CAPACITY);
        assert_eq!(seen.note(&note("0")).count, 1, "forgotten");
    }
}
