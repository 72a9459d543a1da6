//! Serves `exec` and `attach`: connects clients to the standard streams of programs in containers.
//!
//! The member passes the client's connection through, so the node speaks the client's protocol, WebSocket or SPDY.
//! The runtime provides the program, and `session` copies bytes between the two.

mod session;
mod spdy;
mod web_socket;
mod wire;

use http::{Request, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use isopod_node_pod::console::StreamOptions;
use isopod_node_pod::consoles::{Console, Consoles};
use tokio_util::sync::CancellationToken;

use self::wire::Protocol;
use crate::response::{Body, text};
use crate::upgrade::{SPDY, UpgradeRequest, Upgrades, to_spdy, to_web_socket};

/// Maximum concurrent sessions on this node.
const SESSIONS_MAX: usize = 256;

/// The operation that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Run an additional command in the container.
    Exec,
    /// Connect to the container's main process.
    Attach,
}

/// Serves `exec` and `attach` sessions.
#[derive(Clone)]
pub struct Streams {
    consoles: Consoles,
    sessions: Upgrades,
}

impl Streams {
    /// Creates a server for the containers in `consoles`. Sessions end on `shutdown`.
    pub fn new(consoles: Consoles, shutdown: CancellationToken) -> Self {
        Self { consoles, sessions: Upgrades::new(SESSIONS_MAX, shutdown) }
    }

    /// Waits until all sessions have ended.
    pub async fn ended(&self) {
        self.sessions.ended().await;
    }

    /// Upgrades the connection of a request for `/exec/<namespace>/<pod>/<container>` or `/attach/…`.
    pub fn answer<B>(
        &self,
        verb: Verb,
        (namespace, pod, container): (&str, &str, &str),
        request: &mut Request<B>,
    ) -> Response<Body> {
        let Some(console) = self.consoles.find(namespace, pod, container) else {
            return text(StatusCode::NOT_FOUND, format!("container not found (\"{container}\")"));
        };
        let agreed =
            StreamOptions::from_query(request.uri().query().unwrap_or_default()).and_then(|options| {
                allowed(verb, &console, &options, container)?;
                Ok((options, agreed(&UpgradeRequest::of(request.headers()))?))
            });
        let (options, protocol) = match agreed {
            Ok(agreed) => agreed,
            Err(why) => return text(StatusCode::BAD_REQUEST, why),
        };
        let response = match protocol {
            Transport::WebSocket(protocol) => to_web_socket(request.headers(), protocol.name()),
            Transport::Spdy => to_spdy(spdy::PROTOCOL),
        };
        self.sessions.take(request, response, move |connection| async move {
            serve(verb, &console, options, protocol, connection).await;
        })
    }
}

/// Checks that the container supports the request. The error gives the reason and an alternative.
fn allowed(verb: Verb, console: &Console, options: &StreamOptions, container: &str) -> Result<(), String> {
    match (verb, &console.exec) {
        (Verb::Exec, None) => Err(format!(
            "container {container} is WebAssembly: it has no shell and no other programs to run. Use \
             kubectl logs to see its output, and kubectl port-forward to send it requests"
        )),
        (Verb::Exec, Some(_)) if options.command.is_empty() => {
            Err("you must specify at least one command for the container".to_owned())
        }
        _ => Ok(()),
    }
}

/// The protocol of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    WebSocket(Protocol),
    Spdy,
}

fn agreed(wanted: &UpgradeRequest<'_>) -> Result<Transport, String> {
    match wanted {
        UpgradeRequest::WebSocket(offered) => Protocol::agreed(offered).map(Transport::WebSocket),
        UpgradeRequest::Spdy(offered) if offered.contains(&spdy::PROTOCOL) => Ok(Transport::Spdy),
        UpgradeRequest::Spdy(_) => {
            Err(format!("the client does not offer {}, which is required over {SPDY}", spdy::PROTOCOL))
        }
        UpgradeRequest::Other => Err(format!("this request requires an upgrade to WebSocket or {SPDY}")),
    }
}

async fn serve(
    verb: Verb,
    console: &Console,
    options: StreamOptions,
    protocol: Transport,
    connection: TokioIo<Upgraded>,
) {
    let program = Box::pin(async {
        match (verb, &console.exec) {
            (Verb::Exec, Some(exec)) => exec.spawn(&options).await,
            _ => console.attach.attach(&options).await,
        }
    });
    let served = match protocol {
        Transport::WebSocket(protocol) => web_socket::serve(connection, protocol, &options, program).await,
        Transport::Spdy => spdy::serve(connection, &options, program).await,
    };
    if let Err(error) = served {
        tracing::debug!(error = &error as &dyn std::error::Error, "exec or attach session failed");
    }
}

#[cfg(test)]
mod tests;
