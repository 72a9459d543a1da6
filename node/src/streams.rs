//! `exec` and `attach`: clients that are connected to the standard streams of programs in this node's containers.
//!
//! The member hands the client's connection through, so the words are the client's (`wire`). What runs the container
//! gives the [`Program`]; this file brings the two together, and `session` carries bytes between them.

mod asked;
mod session;
mod spdy;
mod web_socket;
mod wire;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio_util::sync::CancellationToken;

pub(crate) use self::asked::Asked;
use self::wire::Protocol;
use crate::docker;
use crate::logs::{PodRef, Stream};
use crate::runtime;
use crate::server::{Body, text};
use crate::upgrade::{SPDY, Upgrades, Wanted, to_spdy, to_web_socket};

/// Clients' connections at once on this node.
const SESSIONS_MAX: usize = 256;

/// A program that a client is connected to.
pub(crate) struct Program {
    /// What it says, up to its end.
    pub(crate) output: BoxStream<'static, Result<(Stream, Bytes), String>>,
    /// Where it hears.
    pub(crate) input: Box<dyn Input>,
    /// The rest.
    pub(crate) control: Box<dyn Control>,
}

/// Where a client speaks to a program.
pub(crate) trait Input: Send {
    /// Passes it on once the program takes it. What a program does not want any more is dropped.
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, ()>;

    /// Tells the program that nothing more will come.
    fn end(&mut self) -> BoxFuture<'_, ()>;
}

/// What is done with a program beside speaking to it.
pub(crate) trait Control: Send + Sync {
    /// Tells its terminal how large the client's is.
    fn resize(&self, size: Size) -> BoxFuture<'_, ()>;

    /// How it ended; asked once its output has.
    fn end(&self) -> BoxFuture<'_, Outcome>;
}

/// Of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Size {
    pub(crate) width: u16,
    pub(crate) height: u16,
}

/// How a session ended, as the client is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Well: the command returned 0, or nobody wants to know what it returned.
    Done,
    /// The command returned something else.
    Exited(i64),
    /// It could not be run, or was lost.
    Failed(String),
}

/// A container that runs, as clients may connect to it.
#[derive(Clone, Debug)]
pub(crate) enum Console {
    /// WebAssembly.
    Wasm(runtime::Console),
    /// In the Docker daemon.
    Docker(docker::Exec),
}

/// The containers that run on this node. A cheap handle.
#[derive(Clone, Default)]
pub struct Consoles {
    open: Arc<Mutex<HashMap<String, Arc<Console>>>>,
}

/// While this lives, clients may connect to the container.
pub(crate) struct Open {
    consoles: Consoles,
    name: String,
    console: Arc<Console>,
}

impl Consoles {
    /// Lets clients connect to a container; to this run of it, where there was another.
    pub(crate) fn open(&self, pod: &PodRef, container: &str, console: Console) -> Open {
        let (name, console) = (name(&pod.namespace, &pod.name, container), Arc::new(console));
        self.lock().insert(name.clone(), console.clone());
        Open { consoles: self.clone(), name, console }
    }

    fn find(&self, namespace: &str, pod: &str, container: &str) -> Option<Arc<Console>> {
        self.lock().get(&name(namespace, pod, container)).cloned()
    }

    /// The lock is never held while anything can panic.
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Console>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let mut open = self.consoles.lock();
        if open.get(&self.name).is_some_and(|known| Arc::ptr_eq(known, &self.console)) {
            open.remove(&self.name);
        }
    }
}

/// No part of it can hold a slash.
fn name(namespace: &str, pod: &str, container: &str) -> String {
    format!("{namespace}/{pod}/{container}")
}

/// What a client wants of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// To run a command beside its own.
    Exec,
    /// To be connected to its own.
    Attach,
}

/// Takes clients' connections to programs.
#[derive(Clone)]
pub(crate) struct Streams {
    consoles: Consoles,
    sessions: Upgrades,
}

impl Streams {
    /// To these containers; sessions end with `shutdown`.
    pub(crate) fn new(consoles: Consoles, shutdown: CancellationToken) -> Self {
        Self { consoles, sessions: Upgrades::new(SESSIONS_MAX, shutdown) }
    }

    /// Waits until all sessions have ended.
    pub(crate) async fn ended(&self) {
        self.sessions.ended().await;
    }

    /// Takes over the connection of a request for `/exec/<namespace>/<pod>/<container>` or `/attach/…`.
    pub(crate) fn answer(
        &self,
        verb: Verb,
        (namespace, pod, container): (&str, &str, &str),
        request: &mut Request<Incoming>,
    ) -> Response<Body> {
        let Some(console) = self.consoles.find(namespace, pod, container) else {
            return text(StatusCode::NOT_FOUND, format!("container not found (\"{container}\")"));
        };
        let agreed = Asked::from_query(request.uri().query().unwrap_or_default()).and_then(|asked| {
            allowed(verb, &console, &asked, container)?;
            Ok((asked, agreed(&Wanted::of(request.headers()))?))
        });
        let (asked, protocol) = match agreed {
            Ok(agreed) => agreed,
            Err(why) => return text(StatusCode::BAD_REQUEST, why),
        };
        let response = match protocol {
            Spoken::WebSocket(protocol) => to_web_socket(request.headers(), protocol.name()),
            Spoken::Spdy => to_spdy(spdy::PROTOCOL),
        };
        self.sessions.take(request, response, move |connection| async move {
            serve(verb, &console, asked, protocol, connection).await;
        })
    }
}

/// Whether the container can do what is asked; else why not, and what to do instead.
fn allowed(verb: Verb, console: &Console, asked: &Asked, container: &str) -> Result<(), String> {
    match (verb, console) {
        (Verb::Exec, Console::Wasm(_)) => Err(format!(
            "container {container} is WebAssembly: it has no shell and no other programs that could be run in it. \
             See what it says with kubectl logs, and what it answers with kubectl port-forward"
        )),
        (Verb::Exec, Console::Docker(_)) if asked.command.is_empty() => {
            Err("you must specify at least one command for the container".to_owned())
        }
        _ => Ok(()),
    }
}

/// What a client's connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spoken {
    WebSocket(Protocol),
    Spdy,
}

fn agreed(wanted: &Wanted<'_>) -> Result<Spoken, String> {
    match wanted {
        Wanted::WebSocket(offered) => Protocol::agreed(offered).map(Spoken::WebSocket),
        Wanted::Spdy(offered) if offered.contains(&spdy::PROTOCOL) => Ok(Spoken::Spdy),
        Wanted::Spdy(_) => {
            Err(format!("the client does not offer {}, which is spoken over {SPDY}", spdy::PROTOCOL))
        }
        Wanted::Other => Err(format!("this needs a connection that is upgraded to WebSocket or {SPDY}")),
    }
}

async fn serve(verb: Verb, console: &Console, asked: Asked, protocol: Spoken, connection: TokioIo<Upgraded>) {
    let program = Box::pin(async {
        match (console, verb) {
            (Console::Docker(container), Verb::Exec) => container.begin(&asked).await,
            (Console::Docker(container), Verb::Attach) => container.attach(&asked).await,
            (Console::Wasm(container), _) => Ok(container.attach(&asked)),
        }
    });
    let served = match protocol {
        Spoken::WebSocket(protocol) => web_socket::serve(connection, protocol, &asked, program).await,
        Spoken::Spdy => spdy::serve(connection, &asked, program).await,
    };
    if let Err(error) = served {
        tracing::debug!(error = &error as &dyn std::error::Error, "a session broke off");
    }
}

#[cfg(test)]
mod tests;
