//! Records Kubernetes Events for the scheduler and the controllers.
//!
//! Recording is best effort and never blocks. One writer stores events in batches, after deduplication and rate
//! limiting (`correlate`).

mod correlate;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use isopod_spec::helpers;
use isopod_spec::resource::Resource;
use isopod_storage::objects::Objects;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::correlate::{Correlator, Decision};

/// Capacity of the event queue; events are dropped when it is full.
const QUEUE_CAPACITY: usize = 8192;
/// Maximum number of events written in one batch.
const BATCH_MAX: usize = 256;
/// How long the first event of a batch waits for more. A batch shares one disk sync, and the write that follows the
/// reported action, such as a scheduled pod's status, does not wait for that sync.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// An Event's `type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Level {
    /// Informational.
    Normal,
    /// May need a user's attention.
    Warning,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Level::Normal => "Normal",
            Level::Warning => "Warning",
        }
    }
}

/// One thing that happened to one object.
#[derive(Debug, Clone, PartialEq)]
pub struct Occurrence {
    /// The reporting component.
    pub component: &'static str,
    /// The object involved.
    pub about: ObjectReference,
    /// Normal or Warning.
    pub level: Level,
    /// A machine-readable reason in CamelCase.
    pub reason: &'static str,
    /// A human-readable description.
    pub message: String,
}

/// Queues occurrences for the [`Writer`]. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    waiting: mpsc::Sender<(Occurrence, Timestamp)>,
}

impl Recorder {
    /// A recorder, and the writer that has to run for its events to be stored.
    pub fn new(objects: Objects) -> (Recorder, Writer) {
        let (waiting, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Recorder { waiting }, Writer { objects, receiver, correlator: Correlator::default() })
    }

    /// Records an occurrence. Never blocks.
    pub fn record(&self, occurrence: Occurrence) {
        self.record_at(occurrence, Timestamp::now());
    }

    /// Records an occurrence with an earlier timestamp, so that it sorts before the events that it caused.
    pub fn record_at(&self, occurrence: Occurrence, at: Timestamp) {
        if self.waiting.try_send((occurrence, at)).is_err() {
            tracing::debug!("dropped an event: the queue is full");
        }
    }
}

/// A reference to an object, for use in events.
pub fn reference<T: Resource>(object: &T) -> ObjectReference {
    let meta = object.metadata();
    ObjectReference {
        api_version: Some(T::API_VERSION.to_owned()),
        kind: Some(T::KIND.to_owned()),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}

/// Stores the occurrences that a [`Recorder`] queues.
pub struct Writer {
    objects: Objects,
    receiver: mpsc::Receiver<(Occurrence, Timestamp)>,
    correlator: Correlator,
}

impl Writer {
    /// Runs until `shutdown`, or until no recorder is left.
    pub async fn run(mut self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(self.write_all()).await;
    }

    async fn write_all(&mut self) {
        let mut taken = Vec::with_capacity(BATCH_MAX);
        while self.receiver.recv_many(&mut taken, BATCH_MAX).await > 0 {
            let room = BATCH_MAX - taken.len();
            if room > 0 {
                tokio::time::sleep(BATCH_DELAY).await;
                taken.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()).take(room));
            }
            // An event that is incremented several times in one batch is written once.
            let mut writes: BTreeMap<String, (Decision, Event)> = BTreeMap::new();
            for (occurrence, at) in taken.drain(..) {
                let Some((decision, event)) = self.correlator.correlate(occurrence, at) else { continue };
                let key =
                    format!("{}/{}", helpers::namespace(&event.metadata), helpers::name(&event.metadata));
                writes.entry(key).and_modify(|(_, last)| *last = event.clone()).or_insert((decision, event));
            }
            join_all(writes.into_values().map(|(decision, event)| self.write(decision, event))).await;
        }
    }

    async fn write(&self, decision: Decision, event: Event) {
        let written = match decision {
            Decision::Create => self.objects.create(event).await,
            Decision::CountUp => match self.objects.update(&event).await {
                Err(status) if outcome::is_gone(&status) => self.objects.create(event).await,
                written => written,
            },
        };
        if let Err(status) = written {
            tracing::debug!(%status, "failed to store an event");
        }
    }
}

/// Builds the stored Event, with `count` occurrences.
fn event(occurrence: &Occurrence, name: String, first: Timestamp, last: Timestamp, count: i32) -> Event {
    let about = &occurrence.about;
    let namespace = about.namespace.clone().unwrap_or_else(|| "default".to_owned());
    Event {
        metadata: ObjectMeta { name: Some(name), namespace: Some(namespace), ..ObjectMeta::default() },
        involved_object: about.clone(),
        reason: Some(occurrence.reason.to_owned()),
        message: Some(occurrence.message.clone()),
        type_: Some(occurrence.level.name().to_owned()),
        source: Some(EventSource { component: Some(occurrence.component.to_owned()), host: None }),
        reporting_component: Some(occurrence.component.to_owned()),
        reporting_instance: Some(String::new()),
        first_timestamp: Some(helpers::stamp(first)),
        last_timestamp: Some(helpers::stamp(last)),
        count: Some(count),
        ..Event::default()
    }
}
