//! Errors that keep a node from starting, or that stop it.

use std::io;
use std::path::PathBuf;

use isopod_docker::DockerError;
use isopod_node_client::TlsError;
use isopod_proxy::JoinError;
use thiserror::Error;

use crate::server;

/// Why a node failed to start, or stopped.
#[derive(Debug, Error)]
pub enum Error {
    /// The API server's address is not a URL.
    #[error("invalid API server URL {text:?}: expected a form like https://127.0.0.1:6443")]
    Server {
        /// The configured value.
        text: String,
    },
    /// The pod CIDR is invalid.
    #[error("invalid pod range {text:?}: expected an IPv4 range with room for pods, like 127.42.0.0/16")]
    PodRange {
        /// The configured value.
        text: String,
    },
    /// A certificate or key is invalid.
    #[error("failed to load the node's certificates")]
    Tls(#[from] TlsError),
    /// The data directory is unusable.
    #[error("failed to open the node's data directory {path}")]
    Data {
        /// The affected path.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The proxy failed to start.
    #[error("failed to start the service proxy")]
    Proxy(#[from] isopod_proxy::Error),
    /// The Docker daemon is unusable.
    #[error(transparent)]
    Docker(#[from] DockerError),
    /// The node's server failed to start.
    #[error("failed to start the node's server")]
    NodeServer(#[from] server::Error),
    /// Registering the Node object failed.
    #[error("failed to register the node with the API")]
    Register(#[from] Box<kube::Error>),
    /// A task exited unexpectedly.
    #[error("the node's {part} exited unexpectedly")]
    Ended {
        /// The task's name.
        part: &'static str,
    },
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Self {
        Self::NodeServer(match error {
            JoinError::Tls(error) => server::Error::Tls(error),
            JoinError::Listen { address, source } => server::Error::Listen { address, source },
        })
    }
}

/// Why [`Node::start_with`](super::Node::start_with) failed. New causes go here, since callers match [`Error`](enum@Error)
/// exhaustively.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SetupError {
    /// A cause that [`Node::start`](super::Node::start) reports too.
    #[error(transparent)]
    Start(Error),
    /// A public listener could not be opened.
    #[error(transparent)]
    Public(#[from] isopod_ingress::ListenError),
}

impl<E: Into<Error>> From<E> for SetupError {
    fn from(error: E) -> Self {
        Self::Start(error.into())
    }
}
