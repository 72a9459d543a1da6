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

/// Remarks that wait to be written: what is told when many pods start is written ten seconds later, or dropped.
const QUEUE: usize = 1024;

/// Takes events. A cheap handle.
#[derive(Clone)]
pub struct Events {
    normal: mpsc::Sender<PendingEvent>,
    warning: mpsc::Sender<PendingEvent>,
}

/// How an event is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// As it should be.
    Normal,
    /// Somebody may want to know.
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

/// Something that happened.
#[derive(Clone, Debug)]
struct PendingEvent {
    about: ObjectReference,
    kind: Kind,
    reason: &'static str,
    message: String,
    at: Timestamp,
}

impl Events {
    /// The handle, and the task that writes for it as the node `node_name`.
    pub fn new(client: kube::Client, node_name: &str) -> (Self, EventWriter) {
        let (normal, normal_notes) = mpsc::channel(QUEUE);
        let (warning, warning_notes) = mpsc::channel(QUEUE);
        (Self { normal, warning }, EventWriter::new(client, node_name, normal_notes, warning_notes))
    }

    /// Tells of a pod, or of a container in it.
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

    /// A pod, or a container in it, as events name it.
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

    /// Tells of the node. Its uid is its name here, by which `kubectl describe node` finds it.
    pub fn node(&self, name: &str, kind: Kind, reason: &'static str, message: String) {
        let about = ObjectReference {
            kind: Some("Node".to_owned()),
            name: Some(name.to_owned()),
            uid: Some(name.to_owned()),
            ..ObjectReference::default()
        };
        self.tell(about, kind, reason, message);
    }

    /// Tells of any object.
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
