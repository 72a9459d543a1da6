//! Records core/v1 Events for pods and the node, with the kubelet's reasons.
//!
//! Recording never blocks: [`Events`] queues an event, and [`EventWriter`] writes it at a limited rate, so that
//! events do not slow down a mass start. Warnings are written at once; normal events are dropped when the queue is
//! full. A repeated event updates the count and time of the earlier one.

mod write;

use isopod_node_pod::state::Role;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use tokio::sync::mpsc;

pub use write::EventWriter;

/// Capacity of each event queue. When many pods start, their events are written up to ten seconds late, or dropped.
const QUEUE: usize = 1024;

/// Queues events for writing. A cheap handle.
#[derive(Clone)]
pub struct Events {
    normal: mpsc::Sender<PendingEvent>,
    warning: mpsc::Sender<PendingEvent>,
}

/// The event's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Routine information.
    Normal,
    /// A possible problem.
    Warning,
}

impl Kind {
    fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// An event that is waiting to be written.
#[derive(Clone, Debug)]
struct PendingEvent {
    about: ObjectReference,
    kind: Kind,
    reason: &'static str,
    message: String,
    at: Timestamp,
}

impl Events {
    /// Returns the handle, and the task that writes its events as the node `node_name`.
    pub fn new(client: kube::Client, node_name: &str) -> (Self, EventWriter) {
        let (normal, normal_notes) = mpsc::channel(QUEUE);
        let (warning, warning_notes) = mpsc::channel(QUEUE);
        (Self { normal, warning }, EventWriter::new(client, node_name, normal_notes, warning_notes))
    }

    /// Records an event for a pod, or for one of its containers.
    pub fn pod(
        &self,
        pod: &Pod,
        container: Option<(&str, Role)>,
        kind: Kind,
        reason: &'static str,
        message: String,
    ) {
        self.tell(Self::about(pod, container), kind, reason, message);
    }

    /// The object reference of a pod, or of one of its containers.
    pub fn about(pod: &Pod, container: Option<(&str, Role)>) -> ObjectReference {
        let field_path = container.map(|(name, role)| match role {
            Role::Main => format!("spec.containers{{{name}}}"),
            Role::Ephemeral => format!("spec.ephemeralContainers{{{name}}}"),
            Role::Init | Role::Sidecar => format!("spec.initContainers{{{name}}}"),
        });
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: pod.metadata.name.clone(),
            namespace: pod.metadata.namespace.clone(),
            uid: pod.metadata.uid.clone(),
            resource_version: pod.metadata.resource_version.clone(),
            field_path,
        }
    }

    /// Records an event for the node. The reference has the node's name as its uid, which is how `kubectl describe
    /// node` finds it.
    pub fn node(&self, name: &str, kind: Kind, reason: &'static str, message: String) {
        let about = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(name.to_owned()),
            uid: Some(name.to_owned()),
            ..ObjectReference::default()
        };
        self.tell(about, kind, reason, message);
    }

    /// Records an event for any object.
    pub fn tell(&self, about: ObjectReference, kind: Kind, reason: &'static str, message: String) {
        let note = PendingEvent { about, kind, reason, message, at: Timestamp::now() };
        let queue = match kind {
            Kind::Normal => &self.normal,
            Kind::Warning => &self.warning,
        };
        if let Err(error) = queue.try_send(note) {
            tracing::debug!(reason, %error, "event dropped");
        }
    }
}
