//! The manifest types, limits and errors that both registry clients share.

use std::io;

use oci_client::manifest::{
    IMAGE_MANIFEST_LIST_MEDIA_TYPE, IMAGE_MANIFEST_MEDIA_TYPE, OCI_IMAGE_INDEX_MEDIA_TYPE,
    OCI_IMAGE_MEDIA_TYPE,
};

/// What a manifest may be.
pub(crate) const MANIFEST_TYPES: &[&str] = &[
    OCI_IMAGE_MEDIA_TYPE,
    OCI_IMAGE_INDEX_MEDIA_TYPE,
    IMAGE_MANIFEST_MEDIA_TYPE,
    IMAGE_MANIFEST_LIST_MEDIA_TYPE,
];
/// Manifests and configs are small; registries agree on this bound.
pub(crate) const MANIFEST_BYTES: usize = 4 * 1024 * 1024;

/// What a registry said instead of an answer.
pub(crate) enum RegistryError {
    NotFound,
    Denied,
    /// It cannot be asked now.
    Unavailable(Box<dyn std::error::Error + Send + Sync>),
    Other(Box<dyn std::error::Error + Send + Sync>),
}

impl From<io::Error> for RegistryError {
    /// Of a transfer that ended early. A registry that says nothing more, or hardly anything, is as good as gone.
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut {
            return Self::Unavailable(Box::new(error));
        }
        Self::Other(Box::new(error))
    }
}
