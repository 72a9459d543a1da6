//! The manifest types, limits and errors that both registry clients share.

use std::io;

use crate::manifest::{
    IMAGE_MANIFEST_LIST_MEDIA_TYPE, IMAGE_MANIFEST_MEDIA_TYPE, OCI_IMAGE_INDEX_MEDIA_TYPE,
    OCI_IMAGE_MEDIA_TYPE,
};

/// The accepted media types of manifests.
pub(crate) const MANIFEST_TYPES: &[&str] = &[
    OCI_IMAGE_MEDIA_TYPE,
    OCI_IMAGE_INDEX_MEDIA_TYPE,
    IMAGE_MANIFEST_MEDIA_TYPE,
    IMAGE_MANIFEST_LIST_MEDIA_TYPE,
];
/// Size limit for manifests and configs, the same that registries use.
pub(crate) const MANIFEST_BYTES: usize = 4 * 1024 * 1024;

/// Why a request to a registry failed.
pub(crate) enum RegistryError {
    NotFound,
    Denied,
    /// The registry is temporarily unavailable.
    Unavailable(Box<dyn std::error::Error + Send + Sync>),
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl From<io::Error> for RegistryError {
    /// Converts the error of an interrupted transfer. A registry that stalls or is too slow counts as unavailable.
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut {
            return Self::Unavailable(Box::new(error));
        }
        Self::Other(Box::new(error))
    }
}
