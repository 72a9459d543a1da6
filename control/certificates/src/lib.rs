//! The life cycle of a member's certificates: rotation of the CA, the administrator's kubeconfig, and expiry.

mod expiry;
mod keeper;
pub mod kubeconfig;
pub mod rotation;
mod routes;

pub use expiry::client_warning;
pub use keeper::Keeper;
pub use routes::{CA, CaStatus, FINISH, ROTATE, router};
