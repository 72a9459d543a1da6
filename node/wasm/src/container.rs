//! The specification of a container, and the handle by which the agent observes and stops it.

use std::sync::Arc;
use std::time::Duration;

use isopod_capabilities::Bindings;
use isopod_node_net::local::{DatagramPort, HttpHandler, PodIdentity, Port};
use isopod_node_pod::env::Variable;
use isopod_node_pod::logs::LogSink;
use isopod_node_pod::mount::Mount;
use isopod_node_pod::runtime::{Reason, State};
use isopod_node_pod::stats::Traps;
use isopod_spec::core::pod::annotations::Instances;
use jiff::Timestamp;
use tokio::sync::watch;

use crate::artifact::Artifact;
use crate::command::Command;
use crate::http::{Handler, HttpContainer};
use crate::resources::meter::Meter;
use crate::wasi::console::{Console, StdioOptions};
use crate::wasi::guest::Grants;

/// The `SIGKILL` exit code, used when the grace period expires.
const KILLED: i32 = 137;
/// How often a stopping [`Group`] checks whether it is idle.
const IDLE_POLL: Duration = Duration::from_millis(10);

/// The specification of a container to start.
pub struct ContainerSpec {
    /// The pod it belongs to.
    pub pod: PodIdentity,
    /// The container's name in the pod, and a command's `argv[0]`.
    pub name: String,
    /// The artifact to run.
    pub artifact: Arc<Artifact>,
    /// Arguments after the program's name.
    pub args: Vec<String>,
    /// The complete environment; the runtime adds nothing.
    pub env: Vec<(String, String)>,
    /// Additional variables that are shared with other containers. Their names do not occur in `env`.
    pub shared_env: Vec<Variable>,
    /// The only directories that it can access.
    pub mounts: Vec<Mount>,
    /// The limit on linear memory and tables: one instance's initial size, plus what all instances grow by or write.
    pub memory_limit_bytes: Option<u64>,
    /// The CPU limit of all its instances together, in millicores.
    pub cpu_limit_millis: Option<u32>,
    /// The CPU request in millicores, which sets its share under contention.
    pub cpu_request_millis: Option<u32>,
    /// The values that it reads through `wasi:config`.
    pub config: Vec<(String, String)>,
    /// The TCP ports on which a command may listen.
    pub ports: Vec<Port>,
    /// The UDP ports on which a command may receive.
    pub datagram_ports: Vec<DatagramPort>,
    /// Whether and how an HTTP container reuses instances.
    pub instances: Instances,
    /// The destination of standard output and error. Closed when the container exits.
    pub logs: LogSink,
    /// A command's standard input, and whether it has a terminal.
    pub standard: StdioOptions,
}

/// Optional settings of a container.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ContainerOptions {
    /// The deadline of each request, including its response body. `None` limits only the wait for the response head.
    pub request_timeout: Option<Duration>,
    /// The stores and databases that the component may reach. [`ContainerSpec::config`] is added to their configuration.
    pub bindings: Bindings,
}

/// A started container. Dropping it kills it.
pub struct Container {
    id: String,
    kind: Kind,
    meter: Arc<Meter>,
    state: watch::Sender<State>,
    traps: watch::Receiver<Traps>,
    console: Console,
    ports: Arc<[Port]>,
    /// Keeps them loaded, and marks them as in use.
    _artifacts: Box<[Arc<Artifact>]>,
}

/// The container's implementation.
pub(crate) enum Kind {
    Http(Arc<HttpContainer>),
    /// Several HTTP components, which may call each other.
    Group(Box<Group>),
    Command(Command),
}

pub(crate) struct Group {
    containers: Vec<Arc<HttpContainer>>,
    handlers: Vec<Arc<dyn HttpHandler>>,
}

impl Group {
    pub(crate) fn new(containers: Vec<Arc<HttpContainer>>) -> Self {
        Self {
            handlers: containers.iter().map(|it| Arc::new(Handler(it.clone())) as _).collect(),
            containers,
        }
    }

    /// All components accept requests until all are idle, because a request in flight may still call another.
    async fn drain(&self, grace: Duration) -> bool {
        let began = tokio::time::Instant::now();
        while began.elapsed() < grace && self.containers.iter().any(|container| container.is_busy()) {
            tokio::time::sleep(IDLE_POLL).await;
        }
        let left = grace.saturating_sub(began.elapsed());
        let drained =
            futures::future::join_all(self.containers.iter().map(|container| container.drain(left)));
        !drained.await.contains(&false)
    }
}

impl Container {
    pub(crate) fn new(
        kind: Kind,
        state: watch::Sender<State>,
        traps: watch::Receiver<Traps>,
        grants: &Grants,
        artifacts: Box<[Arc<Artifact>]>,
    ) -> Self {
        let console = Console { logs: grants.logs.clone(), input: grants.input.clone() };
        let (meter, ports) = (grants.meter.clone(), grants.ports.clone());
        Self { id: new_id(), kind, meter, state, traps, console, ports, _artifacts: artifacts }
    }

    /// `wasmtime://` and a random id that is new for every start.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The request handler of an HTTP container. It refuses requests once the container is stopped.
    pub fn handler(&self) -> Option<Arc<dyn HttpHandler>> {
        match &self.kind {
            Kind::Http(container) => Some(Arc::new(Handler(container.clone()))),
            Kind::Group(group) => group.handlers.first().cloned(),
            Kind::Command(_) => None,
        }
    }

    /// The handlers of its HTTP components in their order, if it was started from a list of them.
    pub fn component_handlers(&self) -> &[Arc<dyn HttpHandler>] {
        if let Kind::Group(group) = &self.kind { &group.handlers } else { &[] }
    }

    /// Subscribes to the container's state.
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Subscribes to guest failures: those of single requests, or the one that ended a command, which is also in its
    /// state.
    pub fn traps(&self) -> watch::Receiver<Traps> {
        self.traps.clone()
    }

    /// The console that clients attach to.
    pub fn console(&self) -> Console {
        self.console.clone()
    }

    /// Whether it listens on a port with its own socket.
    pub fn listens(&self) -> bool {
        self.ports.iter().any(Port::is_listening)
    }

    /// The container's usage counters.
    pub fn meter(&self) -> &Arc<Meter> {
        &self.meter
    }

    /// Stops the container and waits until it has exited.
    ///
    /// An HTTP container refuses new requests, and those in flight have `grace` to finish. A command cannot receive
    /// signals, so like a process without a `SIGTERM` handler it exits at once with code 143.
    pub async fn stop(&self, grace: Duration) {
        match &self.kind {
            Kind::Http(container) => {
                let drained = container.drain(grace).await;
                self.end(drained);
            }
            Kind::Group(group) => self.end(group.drain(grace).await),
            Kind::Command(command) => {
                command.cancel();
                let mut state = self.state.subscribe();
                // The sender is ours, so this cannot fail.
                let _ = state.wait_for(|state| matches!(state, State::Exited { .. })).await;
            }
        }
        self.console.logs.close();
    }

    fn end(&self, drained: bool) {
        self.state.send_if_modified(|state| {
            let State::Running { started_at } = *state else { return false };
            let (code, reason, message) = if drained {
                (0, Reason::Completed, String::new())
            } else {
                (
                    KILLED,
                    Reason::Error,
                    "in-flight requests were cancelled at the end of the grace period".into(),
                )
            };
            *state = State::Exited { code, reason, message, started_at, finished_at: Timestamp::now() };
            true
        });
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        match &self.kind {
            Kind::Http(container) => container.abandon(),
            Kind::Group(group) => group.containers.iter().for_each(|container| container.abandon()),
            Kind::Command(command) => command.cancel(),
        }
        self.console.logs.close();
    }
}

impl std::fmt::Debug for Container {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Container").field("id", &self.id).field("state", &*self.state.borrow()).finish()
    }
}

fn new_id() -> String {
    format!("wasmtime://{}", uuid::Uuid::new_v4().simple())
}
