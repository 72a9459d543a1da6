//! The error of this crate.

use std::fmt::Display;

use isopod_kubelet_client::body::BoxError;

/// Why a backup was not written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation failed.
    #[error("cannot {action}")]
    Failed {
        /// The operation.
        action: String,
        /// The cause.
        #[source]
        source: BoxError,
    },
    /// The input or the settings cannot be used; the message names the remedy.
    #[error("{0}")]
    Invalid(String),
}

/// Names the operation that a result belongs to.
pub(crate) trait Cannot<T> {
    fn cannot(self, action: impl Display) -> Result<T, Error>;
}

impl<T, E: Into<BoxError>> Cannot<T> for Result<T, E> {
    fn cannot(self, action: impl Display) -> Result<T, Error> {
        self.map_err(|source| Error::Failed { action: action.to_string(), source: source.into() })
    }
}
