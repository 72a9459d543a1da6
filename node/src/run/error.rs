//! Errors that keep a node from starting, or that stop it.

use std::io;
use std::path::PathBuf;

use isopod_docker::DockerError;
use isopod_node_client::TlsError;
use isopod_proxy::JoinError;
use thiserror::Error;

use crate::server;

/// Why a node does not start, or no longer runs.
#[derive(Debug, Error)]
pub enum Error {
    /// The API server is not given as a URL.
    #[error("{text:?} is not the URL of an API server like https://127.0.0.1:6443")]
    Server {
        /// As configured.
        text: String,
    },
    /// The range of pod addresses cannot be used.
    #[error("{text:?} is not a range of IPv4 addresses with room for pods, like 127.42.0.0/16")]
    PodRange {
        /// As configured.
        text: String,
    },
    /// Certificates.
    #[error("the node cannot use its certificates")]
    Tls(#[from] TlsError),
    /// The data folder.
    #[error("the node cannot use its data folder {path}")]
    Data {
        /// Where.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The proxy.
    #[error("the service proxy does not start")]
    Proxy(#[from] isopod_proxy::Error),
    /// The Docker daemon.
    #[error(transparent)]
    Docker(#[from] DockerError),
    /// The node's server.
    #[error("the node's server does not start")]
    NodeServer(#[from] server::Error),
    /// The API did not take the Node object.
    #[error("the node cannot register at the API")]
    Register(#[from] Box<kube::Error>),
    /// A part ended although nobody asked it to.
    #[error("the node's {part} ended by itself")]
    Ended {
        /// Which.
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
